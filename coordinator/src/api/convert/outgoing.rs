//! Converts errors, directives and job views to the protobuf messages sent to agents, workers and
//! clients. Worker tokens and ring keys are left empty here; `session::secrets` fills them in.

mod errors;

use std::cell::LazyCell;

use convoy_common::bucket::UploadProblem;
use convoy_common::goodput::Goodput;
use convoy_common::ids::NodeId;
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive as ToAgent;
use convoy_proto::v1::worker_directive::Directive as ToWorker;
use convoy_state_machine::job::{JobTimes, PhaseName};
use convoy_state_machine::records::{ClassResult, Evaluation};
use convoy_state_machine::retention::{best_checkpoint, best_step};
use convoy_state_machine::view::{DataWait, RecoveryPoint, RingView, StallView, WorkerView};
use convoy_wire as common_wire;
use convoy_wire::diagnostic::diagnostic;
use convoy_wire::uploads::upload_note;

use super::copies::manifest;
use super::groups::{prepare, prepare_next};
use super::progress::progress;
use super::{chaos, copies, inputs, load, logs, numerics, recovery, slices};
use crate::api::removals;
use crate::leader::{AgentDirective, DesiredWorker, NumberedView, WorkerDirective};

pub(in crate::api) use errors::status;

pub(in crate::api) fn agent_directive(directive: AgentDirective) -> v1::AgentDirective {
    let directive = match directive {
        AgentDirective::FindCheckpoint(query) => ToAgent::FindCheckpoint(recovery::query(&query)),
        AgentDirective::Welcome {
            term,
            members,
            slowdown,
        } => ToAgent::Welcome(v1::Welcome {
            slowdown,
            ..agent_welcome(term, &members)
        }),
        AgentDirective::Desired {
            workers,
            departing,
            may_leave,
        } => ToAgent::Desired(v1::DesiredWorkers {
            workers: workers.into_iter().map(assignment).collect(),
            departing: departing.iter().map(common_wire::worker_ref).collect(),
            may_go: may_leave,
        }),
        AgentDirective::Shutdown { reason } => ToAgent::Shutdown(v1::Shutdown { reason }),
        AgentDirective::ReadLog {
            request,
            query: log_query,
            owner,
        } => ToAgent::ReadLog(v1::ReadLog {
            request,
            what: Some(logs::read_request(&log_query)),
            owner: Some(common_wire::owner::job_owner(owner)),
            ..Default::default()
        }),
        AgentDirective::ReadSlice { request, file } => {
            ToAgent::ReadLog(slices::read_slice(request, file))
        }
        AgentDirective::ReadFolder(read) => ToAgent::ReadLog(slices::read_folder(*read)),
        AgentDirective::InjectFault { request, fault } => ToAgent::Disturb(v1::Disturb {
            request,
            fault: Some(chaos::wire_fault(&fault)),
        }),
        AgentDirective::KeepCopy(order) => ToAgent::KeepCopy(copies::keep_copy(*order)),
        AgentDirective::SyncBucket(order) => ToAgent::SyncBucket(copies::sync_bucket(*order)),
        AgentDirective::Inputs(orders) => ToAgent::Inputs(common_wire::inputs::orders(&orders)),
        AgentDirective::CancelUpload => ToAgent::CancelUpload(v1::CancelUpload {}),
        AgentDirective::ClearFaults => ToAgent::ClearFaults(v1::ClearFaults {}),
        AgentDirective::ReportStacks(worker) => {
            ToAgent::ReportStacks(common_wire::worker_ref(&worker))
        }
        AgentDirective::Clean(clean) => ToAgent::Clean(removals::directive(clean)),
        AgentDirective::VerifyCopies(list) => ToAgent::VerifyCopies(copies::verify_copies(&list)),
        AgentDirective::DeleteAbandonedSlices(order) => {
            ToAgent::DeleteAbandonedSlices(copies::delete_abandoned_slices(*order))
        }
        AgentDirective::DeleteCopy(target) => ToAgent::DeleteCopy(copies::checkpoint_ref(&target)),
    };
    v1::AgentDirective {
        directive: Some(directive),
    }
}

fn agent_welcome(term: u64, members: &[String]) -> v1::Welcome {
    v1::Welcome {
        coordinators: members.to_vec(),
        term,
        ..Default::default()
    }
}

fn assignment(desired: DesiredWorker) -> v1::Assignment {
    v1::Assignment {
        worker: Some(common_wire::worker_ref(&desired.worker)),
        slot: desired.slot.0,
        spec_json: desired.spec_json.to_string(),
        owner: Some(common_wire::owner::job_owner(desired.owner)),
        is_confined: desired.is_confined,
        user: desired
            .user
            .map(|user| user.to_string())
            .unwrap_or_default(),
        token: String::new(),
        rendezvous: desired.rendezvous.map(common_wire::command::rendezvous),
    }
}

pub(in crate::api) fn worker_directive(directive: WorkerDirective) -> v1::WorkerDirective {
    let directive = match directive {
        WorkerDirective::Welcome { term, members } => ToWorker::Welcome(v1::Welcome {
            coordinators: members.to_vec(),
            term,
            slowdown: 1,
            ..Default::default()
        }),
        WorkerDirective::Stop { attempt } => ToWorker::Stop(v1::Stop {
            attempt: Some(common_wire::attempt(attempt)),
        }),
        WorkerDirective::Prepare {
            job,
            attempt,
            plan,
            peers_of,
            security,
        } => ToWorker::Prepare(prepare(&job, attempt, &plan, peers_of, &security)),
        WorkerDirective::PrepareNext {
            attempt,
            next_generation,
            peers_of,
            security,
        } => ToWorker::PrepareNext(prepare_next(attempt, &next_generation, peers_of, &security)),
        WorkerDirective::Go {
            attempt,
            generation,
        } => ToWorker::Go(v1::Go {
            attempt: Some(common_wire::attempt(attempt)),
            generation: generation.0,
        }),
        WorkerDirective::WriteManifest { job, checkpoint } => {
            ToWorker::WriteManifest(v1::WriteManifest {
                manifest: Some(manifest(&job, &checkpoint)),
            })
        }
        WorkerDirective::DeleteCheckpoint { job, checkpoint } => {
            ToWorker::DeleteCheckpoint(v1::DeleteCheckpoint {
                manifest: Some(manifest(&job, &checkpoint)),
            })
        }
        WorkerDirective::Finish { reason } => ToWorker::Finish(v1::Finish { reason }),
        WorkerDirective::SaveState { checkpoint } => ToWorker::SaveState(v1::SaveState {
            checkpoint_step: checkpoint.0,
        }),
        WorkerDirective::ReportStacks => ToWorker::ReportStacks(v1::ReportStacks {}),
        WorkerDirective::RecordProfile { profile, steps } => {
            ToWorker::RecordProfile(v1::RecordProfile { profile, steps })
        }
    };
    v1::WorkerDirective {
        directive: Some(directive),
    }
}

fn data_wait(wait: &DataWait) -> v1::DataWait {
    v1::DataWait {
        share: wait.share,
        advice: wait.advice().map(str::to_owned),
        reason: wait.reason.clone(),
    }
}

fn file_holder((node, output_folder): (&NodeId, &Option<String>)) -> v1::FileHolder {
    v1::FileHolder {
        node_id: node.to_string(),
        output_folder: output_folder.clone(),
    }
}

pub(in crate::api) fn job_view(numbered: &NumberedView) -> v1::JobView {
    let view = &numbered.view;
    // A script without a validation set evaluates no samples, so none of its checkpoints can be
    // marked as the best.
    let is_ranked = view.evaluations.iter().any(|entry| entry.samples > 0);
    let best = best_checkpoint(&view.checkpoints, &view.evaluations).filter(|_| is_ranked);
    v1::JobView {
        job_id: view.id.to_string(),
        name: view.name.clone(),
        owner: super::accounts::user(view.owner.as_ref()),
        state: job_state(view.state).into(),
        reason: view.reason.clone(),
        diagnostic: Some(Box::new(diagnostic(&view.diagnostic))),
        generation: view.generation.0,
        workers: view.workers.iter().map(worker_view).collect(),
        progress: view.progress.as_ref().map(progress),
        evaluations: evaluations(&view.evaluations, &view.spec_json),
        checkpoints: view
            .checkpoints
            .iter()
            .map(|checkpoint| v1::Manifest {
                best: best == Some(checkpoint.key.step),
                ..manifest(&view.id, checkpoint)
            })
            .collect(),
        revision: numbered.revision,
        term: numbered.term,
        annotations: view.annotations.clone(),
        time: view.time.as_ref().map(super::lost_time::job_time),
        goodput: view.goodput.as_ref().map(goodput),
        barred_nodes: numerics::excluded_nodes(view),
        repeated_breaks: view.repeated_breaks.clone(),
        rollback_reason: view.rollback_reason.clone(),
        comparable_until_step: view.comparable_until.map(|step| step.0),
        is_untrained_continuation: view.is_untrained_continuation,
        times: Some(times(view.times)),
        workers_wanted: view.max_workers,
        scheduling: Some(super::scheduling::scheduling(&view.scheduling)),
        command: view.command.map(super::scheduling::command),
        capacity: view.capacity.map(super::scheduling::capacity),
        ring: view.ring.as_ref().map(ring),
        data_wait: view.data_wait.as_ref().map(data_wait),
        gpus: view.gpus.as_ref().map(super::load::job_gpus),
        stall: view.stall.as_ref().map(stall),
        data_shards: view.data_shards,
        file_holders: view.file_holders.iter().map(file_holder).collect(),
        copied_node_ids: view.copied_nodes.iter().map(NodeId::to_string).collect(),
        warnings: view.warnings.clone(),
        upload_note: view.upload_note.as_deref().map(upload_note).map(Box::new),
        upload_problem: view.upload_problem.as_ref().map(upload_problem),
        cannot_save: view.cannot_save,
        recovery_point: view.recovery_point.map(recovery_point),
        lost_checkpoints: view
            .lost_checkpoints
            .iter()
            .map(|(step, lost)| (step.0, lost.clone()))
            .collect(),
        inputs: view.inputs.iter().map(inputs::view).collect(),
        best_step: best_step(&view.checkpoints, &view.evaluations).map(|step| step.0),
        staging: view.staging.as_ref().map(common_wire::inputs::staging),
        classes: view.classes.iter().map(class_result).collect(),
        not_finite_steps: numerics::not_finite_steps(&view.id, &view.not_finite_steps),
    }
}

fn ring(ring: &RingView) -> v1::RingView {
    v1::RingView {
        is_encrypted: ring.is_encrypted,
        reason: ring.reason.clone(),
    }
}

pub(super) fn recovery_point(point: RecoveryPoint) -> v1::RecoveryPoint {
    v1::RecoveryPoint {
        step: point.step.0,
        is_in_bucket: point.is_in_bucket,
    }
}

fn stall(stall: &StallView) -> v1::Stall {
    v1::Stall {
        reason: stall.reason.clone(),
        stacks: stall.stacks.clone(),
    }
}

fn class_result(class: &ClassResult) -> v1::ClassResult {
    let (confused_with, confused) = class.confused.clone().unwrap_or_default();
    v1::ClassResult {
        name: class.name.clone(),
        samples: class.samples,
        correct: class.correct,
        confused_with,
        confused,
    }
}

pub(super) fn times(times: JobTimes) -> v1::JobTimes {
    v1::JobTimes {
        submitted_unix_ms: times.submitted,
        started_unix_ms: times.started,
        ended_unix_ms: times.ended,
        paused_unix_ms: times.paused,
        idle_ms: times.idle_ms,
    }
}

fn upload_problem(problem: &UploadProblem) -> v1::UploadProblem {
    v1::UploadProblem {
        warning: problem.to_string(),
        has_failed: matches!(problem, UploadProblem::Failed(_)),
    }
}

fn goodput(goodput: &Goodput) -> v1::Goodput {
    v1::Goodput {
        share: goodput.share,
        wall_seconds: goodput.wall_seconds,
        steps_seconds: goodput.steps_seconds,
        evaluation_seconds: goodput.evaluation_seconds,
        checkpoints_seconds: goodput.checkpoints_seconds,
        recovery_seconds: goodput.recovery_seconds,
        waiting_seconds: goodput.waiting_seconds,
        rework_seconds: goodput.rework_seconds,
    }
}

pub(in crate::api) fn job_state(phase: PhaseName) -> v1::JobState {
    match phase {
        PhaseName::Waiting => v1::JobState::Waiting,
        PhaseName::Forming => v1::JobState::Forming,
        PhaseName::Running => v1::JobState::Running,
        PhaseName::Training => v1::JobState::Training,
        PhaseName::Finished => v1::JobState::Finished,
        PhaseName::Failed => v1::JobState::Failed,
        PhaseName::Cancelled => v1::JobState::Cancelled,
        PhaseName::Paused => v1::JobState::Paused,
    }
}

fn worker_view(worker: &WorkerView) -> v1::WorkerView {
    v1::WorkerView {
        worker_id: worker.worker.0,
        incarnation: worker.incarnation.0,
        node_id: worker.node.to_string(),
        slot: worker.slot.0,
        pid: worker.pid,
        gone: worker.exit_reason.clone(),
        is_lost: worker.is_lost,
        is_slow: worker.is_slow,
        released: worker.released.clone(),
        replaced: worker.replaced.iter().map(super::logs::replaced).collect(),
        log_path: worker.log_path.clone(),
        state: worker.stage.to_string(),
        rank: worker.rank.0,
        shard_us: worker.pace.shard_us,
        shards: worker.shards.iter().map(|shard| shard.0).collect(),
        step_times: worker.pace.step.map(load::wire_step_times),
    }
}

/// Converts evaluations of the job with this spec.
pub(super) fn evaluations<'a>(
    all: impl IntoIterator<Item = &'a Evaluation>,
    spec_json: &str,
) -> Vec<v1::Evaluation> {
    let is_validation_only =
        LazyCell::new(|| JobSpec::from_json(spec_json).is_ok_and(|spec| spec.is_validation_only()));
    let convert = |entry| evaluation(entry, *is_validation_only);
    all.into_iter().map(convert).collect()
}

fn evaluation(evaluation: &Evaluation, is_validation_only: bool) -> v1::Evaluation {
    let sums = evaluation.epoch.as_ref();
    let skipped = evaluation.skipped_samples.as_deref().copied();
    v1::Evaluation {
        step: evaluation.step.0,
        epoch: sums.map(|sums| common_wire::epoch(evaluation.step, sums)),
        is_validation_only,
        skipped_samples: skipped.map(common_wire::metrics::skipped_samples),
        ..common_wire::metrics::evaluation(evaluation.encoded())
    }
}
