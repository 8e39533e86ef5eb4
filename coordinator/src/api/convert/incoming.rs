//! Parses the protobuf messages of agents, workers and clients. A missing or malformed field yields
//! an `InvalidArgument` status that names it.
//!
//! Protobuf names are frozen, so some differ from ours: `Pulse` is an `Activity`, for example.

use convoy_access::gate::Principal;
use convoy_common::ids::{ClusterEpoch, EpochIndex, Generation, JobId, NodeId, Rank, StepIndex};
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report as FromAgent;
use convoy_proto::v1::worker_report::Report as FromWorker;
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::membership::WorkerState;
use convoy_state_machine::node::{NodeOffer, WithheldSlots};
use convoy_state_machine::records::{
    CheckpointKey, ClassResult, DatasetFingerprint, Digest, Evaluation, Slice, SliceReport,
};
use convoy_wire::{self as common_wire};
use tonic::Status;

use super::progress::{parse_extremes, parse_progress};
use super::{chaos, copies, exits, inputs, load, logs, numerics, recovery, sizes, switch};
use crate::api::callers;
use crate::leader::{
    Activity, AgentHello, AgentReport, BreakReport, SliceWritten, Submission, WorkerHello,
    WorkerReport,
};

/// The length of a SHA-256 or BLAKE3 digest.
const DIGEST_BYTES: usize = 32;
/// The length of an xxh3-128 digest.
const STATE_DIGEST_BYTES: usize = 16;

pub(super) fn malformed(error: impl std::error::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn missing(field: &str) -> Status {
    common_wire::MalformedMessage::missing(field).into()
}

fn unknown_report() -> Status {
    missing("report of a type that this version of Convoy recognizes")
}

pub(in crate::api) fn job_id(text: &str) -> Result<JobId, Status> {
    common_wire::parse_job_id(text).map_err(malformed)
}

pub(in crate::api) fn submission(
    caller: &Principal,
    request: v1::SubmitRequest,
) -> Result<Submission, Status> {
    let mut job_request =
        common_wire::scheduling::parse_request(request.request).map_err(malformed)?;
    let spec = JobSpec::from_json(&request.spec_json);
    let mut spec = callers::validate_spec(caller, spec, request.workers, &mut job_request)?;
    // `continues` is the encoded record of an earlier job that this job continues from a bucket.
    if spec.has_bucket() && !request.continues.is_empty() {
        let record = convoy_state_machine::codec::decode_record(&request.continues);
        spec.continues = Some(Box::new(record.map_err(Status::invalid_argument)?));
    }
    let origin = callers::origin(caller, request.client_id, request.sequence);
    Ok(Submission {
        origin: origin.ok_or_else(|| missing("client_id"))?,
        spec,
        workers: request.workers,
        request: job_request,
    })
}

pub(in crate::api) fn node_id(text: String) -> Result<NodeId, Status> {
    NodeId::try_from(text).map_err(malformed)
}

pub(in crate::api) fn agent_hello(message: v1::AgentReport) -> Result<AgentHello, Status> {
    let Some(FromAgent::Hello(hello)) = message.report else {
        return Err(Status::invalid_argument(
            "protocol error: an agent's session must begin with a hello message",
        ));
    };
    Ok(AgentHello {
        agent: AgentRef {
            node: node_id(hello.node_id)?,
            incarnation: hello.incarnation,
        },
        offer: NodeOffer {
            slots: hello.slots,
            advertised_host: hello.advertised_host,
            labels: hello.labels,
            build: hello.build,
            protocol_version: hello.protocol_version,
            worker_memory_bytes: hello.worker_memory_bytes,
            copies_address: hello.copies_address,
            withheld: hello.withheld.and_then(withheld),
            // Set by the session from the caller's credentials.
            has_certificate: false,
        },
        allows_chaos: hello.allows_chaos,
        epoch: hello.epoch.map(ClusterEpoch),
        command_exits: super::exits::parse_command_exits(hello.command_exits)?,
    })
}

fn withheld(message: v1::Withheld) -> Option<WithheldSlots> {
    let v1::Withheld { slots, reason } = message;
    WithheldSlots::new(slots, reason)
}

pub(in crate::api) fn agent_report(message: v1::AgentReport) -> Result<AgentReport, Status> {
    Ok(match message.report.ok_or_else(unknown_report)? {
        FromAgent::Hello(_) => {
            return Err(Status::invalid_argument(
                "protocol error: received a second hello message in one session",
            ));
        }
        FromAgent::Heartbeat(heartbeat) => AgentReport::Heartbeat {
            load: heartbeat.load.map(load::parse),
            // `None` if the heartbeat doesn't report withheld slots, and `Some(None)` if it reports
            // that there are none.
            withheld: heartbeat.withheld.map(withheld),
        },
        FromAgent::WorkerStarted(started) => super::exits::parse_started(started)?,
        FromAgent::WorkerExited(exited) => super::exits::parse_exited(exited)?,
        FromAgent::Leaving(v1::AgentLeaving { reason }) => AgentReport::Leaving { reason },
        FromAgent::Disturbed(v1::Disturbed { request, outcome }) => AgentReport::FaultInjected {
            request,
            outcome: chaos::outcome(outcome.ok_or_else(|| missing("outcome of a fault"))?),
        },
        FromAgent::CheckpointFound(found) => recovery::parse_found(found)?,
        FromAgent::WorkerStacks(answer) => AgentReport::Stacks {
            worker: common_wire::parse_worker_ref(answer.worker.as_ref())?,
            stacks: common_wire::stacks::parse_process_stacks(answer.stacks.unwrap_or_default()),
        },
        FromAgent::Inputs(report) => inputs::report(report)?,
        FromAgent::Cleaned(cleaned) => AgentReport::Cleaned {
            request: cleaned.request,
            reply: cleaned.failure.map_or(Ok(cleaned.reply), Err),
        },
        FromAgent::Copied(copied) => AgentReport::Copied(copies::parse_copied(copied)?),
        FromAgent::BucketSynced(synced) => copies::parse_synced(synced),
        FromAgent::CopiesVerified(verified) => copies::parse_verified(verified),
        FromAgent::LogRead(v1::LogRead { request, outcome }) => AgentReport::LogRead {
            request,
            part: logs::outcome(outcome.ok_or_else(|| missing("outcome"))?)?,
        },
    })
}

pub(in crate::api) fn worker_hello(message: v1::WorkerReport) -> Result<WorkerHello, Status> {
    let Some(FromWorker::Hello(hello)) = sizes::checked(message)? else {
        return Err(Status::invalid_argument(
            "protocol error: a worker's session must begin with a hello message",
        ));
    };
    Ok(WorkerHello {
        // Set by the session from the caller's credentials.
        token_node: None,
        build: hello.build,
        worker: common_wire::parse_worker_ref(hello.worker.as_ref())?,
        pid: hello.pid,
        data_address: hello.data_address,
        supports_spares: hello.supports_spares,
    })
}

/// Parses a heartbeat, whose optional fields are reports of their own.
fn worker_heartbeat(heartbeat: v1::Heartbeat) -> WorkerReport {
    if let Some(step) = heartbeat.not_finite {
        let step = common_wire::not_finite::parse_not_finite_step(*step);
        WorkerReport::NotFinite(Box::new(step))
    } else if let Some(stacks) = heartbeat.stacks {
        WorkerReport::Stacks(common_wire::stacks::parse_process_stacks(stacks))
    } else if let Some(ms) = heartbeat.batch_wait_ms {
        WorkerReport::BatchWait { ms }
    } else if let Some(step) = heartbeat.saved_step {
        WorkerReport::StateSaved((step > 0).then_some(StepIndex(step)))
    } else if let Some(recording) = heartbeat.recording {
        WorkerReport::Recording(super::profiles::recording(*recording).into())
    } else if let Some(extremes) = heartbeat.extremes {
        WorkerReport::Extremes(parse_extremes(*extremes))
    } else if heartbeat.is_loading {
        WorkerReport::Loading
    } else if let Some(reason) = heartbeat.data_wait {
        WorkerReport::DataWait(reason)
    } else {
        let write_errors = heartbeat.unwritten.map(|errors| errors.sentences);
        WorkerReport::Heartbeat { write_errors }
    }
}

pub(in crate::api) fn worker_report(message: v1::WorkerReport) -> Result<WorkerReport, Status> {
    Ok(match sizes::checked(message)?.ok_or_else(unknown_report)? {
        FromWorker::Hello(_) => {
            return Err(Status::invalid_argument(
                "protocol error: received a second hello message in one session",
            ));
        }
        FromWorker::Heartbeat(heartbeat) => worker_heartbeat(heartbeat),
        FromWorker::Stopped(stopped) => WorkerReport::Stopped {
            attempt: common_wire::parse_attempt(stopped.attempt.as_ref())?,
            state: worker_state(stopped)?,
        },
        FromWorker::Ready(ready) => WorkerReport::Ready {
            attempt: common_wire::parse_attempt(ready.attempt.as_ref())?,
            state_digest: state_digest(ready.state_digest)?,
        },
        FromWorker::Broken(wire) => broken(wire)?,
        FromWorker::Loaded(loaded) => numerics::loaded(loaded)?,
        FromWorker::StateHeld(held) => numerics::state_held(held)?,
        FromWorker::ShardComputed(computed) => numerics::shard_computed(computed)?,
        FromWorker::RestoreFailed(failed) => WorkerReport::RestoreFailed {
            attempt: common_wire::parse_attempt(failed.attempt.as_ref())?,
            step: StepIndex(failed.step),
            reason: failed.reason,
        },
        FromWorker::Progress(wire) => WorkerReport::Progress(parse_progress(wire)?),
        FromWorker::Pulse(wire) => WorkerReport::Activity(activity(&wire)?),
        FromWorker::Evaluated(evaluated) => WorkerReport::Evaluated {
            generation: Generation(evaluated.generation),
            evaluation: evaluation(evaluated.evaluation.ok_or_else(|| missing("evaluation"))?),
            classes: evaluated.classes.into_iter().map(class_result).collect(),
        },
        FromWorker::SliceWritten(written) => slice_or_copy(written)?,
        FromWorker::ManifestWritten(written) => WorkerReport::ManifestWritten {
            generation: Generation(written.generation),
            step: StepIndex(written.step),
        },
        FromWorker::CheckpointDeleted(deleted) => WorkerReport::CheckpointDeleted {
            generation: Generation(deleted.generation),
            step: StepIndex(deleted.step),
        },
        FromWorker::Trained(trained) => WorkerReport::Trained {
            generation: Generation(trained.generation),
            position: common_wire::parse_position(trained.position.as_ref())?,
        },
        FromWorker::NextReady(ready) => WorkerReport::Switch(switch::next_ready(&ready)?),
        FromWorker::Entered(entered) => WorkerReport::Switch(switch::entered(&entered)?),
        FromWorker::Left(left) => WorkerReport::Switch(switch::left(&left)?),
        FromWorker::Failed(failed) => exits::worker_failed(failed)?,
    })
}

/// Parses a report about a written checkpoint file. With `copy_ranks`, it is about copies that
/// those ranks hold; otherwise it is about the worker's own slice (its part of the checkpoint).
fn slice_or_copy(mut written: v1::SliceWritten) -> Result<WorkerReport, Status> {
    let holders = std::mem::take(&mut written.copy_ranks);
    let is_whole = written.is_whole;
    let written = slice_written(written)?;
    if is_whole {
        return Ok(WorkerReport::WholeWritten(written));
    }
    if holders.is_empty() {
        return Ok(WorkerReport::SliceWritten(written));
    }
    let holders = holders.into_iter().map(Rank).collect();
    Ok(WorkerReport::CopyWritten {
        copy: written,
        holders,
    })
}

fn worker_state(stopped: v1::Stopped) -> Result<WorkerState, Status> {
    Ok(WorkerState {
        position: common_wire::parse_position(stopped.position.as_ref())?,
        dataset: dataset(stopped.dataset)?,
        state_digest: state_digest(stopped.state_digest)?,
        generation_start: StepIndex(stopped.generation_start),
    })
}

pub(super) fn dataset(wire: Option<v1::DatasetFingerprint>) -> Result<DatasetFingerprint, Status> {
    let wire = wire.ok_or_else(|| missing("dataset"))?;
    Ok(DatasetFingerprint {
        train_samples: wire.train_samples,
        test_samples: wire.test_samples,
        index_hash: digest(wire.index_hash)?,
    })
}

fn broken(broken: v1::CollectiveBroken) -> Result<WorkerReport, Status> {
    Ok(WorkerReport::Broken(BreakReport {
        generation: Generation(broken.generation),
        attempt: common_wire::parse_attempt(broken.attempt.as_ref())?,
        reason: broken.reason,
        unreachable: broken.unreachable_ranks.into_iter().map(Rank).collect(),
        is_peer_closed: broken.is_peer_closed,
    }))
}

fn activity(wire: &v1::Pulse) -> Result<Activity, Status> {
    Ok(Activity {
        position: common_wire::parse_position(wire.position.as_ref())?,
        waits_for_others: wire.waits_for_others,
        progress_count: wire.moves,
        reductions: wire.reductions,
        shard_us: wire.shard_us,
        loading_us: wire.loading_us,
        compute_us: wire.compute_us,
        computed_shards: wire.computed_shards,
        step_times: wire.step_times.as_ref().map(load::step_times),
        is_ring_encrypted: wire.is_ring_encrypted,
        waits_for_disk: wire.waits_for_disk,
        work: common_wire::hangs::parse_work(wire.work()),
        pauses: common_wire::hangs::parse_pauses(wire.pauses.unwrap_or_default()),
    })
}

fn evaluation(wire: v1::Evaluation) -> Evaluation {
    let (step, epoch) = (wire.step, wire.epoch.as_ref().map(common_wire::parse_epoch));
    let skipped = wire
        .skipped_samples
        .map(common_wire::metrics::parse_skipped_samples);
    let encoded = common_wire::metrics::parse_evaluation(wire);
    Evaluation {
        step: StepIndex(step),
        samples: encoded.test.samples,
        correct: encoded.test.correct,
        loss: encoded.test.loss,
        epoch,
        validation: encoded.validation,
        metrics: encoded.metrics,
        score: encoded.score,
        without_accuracy: encoded.without_accuracy,
        ranking: encoded.ranking,
        skipped_samples: skipped.map(Box::new),
        older_wins_tie: false,
    }
}

fn class_result(wire: v1::ClassResult) -> ClassResult {
    ClassResult {
        name: wire.name,
        samples: wire.samples,
        correct: wire.correct,
        // The class that this one was most often mistaken for, and how often.
        confused: (wire.confused > 0).then_some((wire.confused_with, wire.confused)),
    }
}

fn slice_written(wire: v1::SliceWritten) -> Result<SliceWritten, Status> {
    let slice = wire.slice.ok_or_else(|| missing("slice"))?;
    let key = CheckpointKey {
        generation: Generation(wire.generation),
        attempt: common_wire::parse_attempt(wire.attempt.as_ref())?,
        step: StepIndex(wire.step),
        epoch: EpochIndex(wire.epoch),
        folder: wire.folder,
        last: wire.r#final,
    };
    let slice = Slice {
        rank: Rank(slice.rank),
        file: slice.file,
        bytes: slice.bytes,
        blake3: digest(slice.blake3)?,
    };
    Ok(SliceWritten {
        key,
        report: SliceReport {
            slice,
            weights_sha256: digest(wire.weights_sha256)?,
        },
    })
}

fn digest(bytes: Vec<u8>) -> Result<Digest, Status> {
    digest_with_length(DIGEST_BYTES, bytes)
}

pub(super) fn state_digest(bytes: Vec<u8>) -> Result<Digest, Status> {
    digest_with_length(STATE_DIGEST_BYTES, bytes)
}

fn digest_with_length(length: usize, bytes: Vec<u8>) -> Result<Digest, Status> {
    if bytes.len() == length {
        return Ok(Digest(bytes));
    }
    Err(Status::invalid_argument(format!(
        "malformed message: a digest must be {length} bytes long (got {})",
        bytes.len()
    )))
}
