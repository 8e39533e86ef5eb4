//! Golden-file samples of commands, outcomes and cluster states.

use convoy_common::bucket::{UploadNote, UploadedCheckpoint};
use convoy_common::goodput::{ReferenceRate, TimeAccount, TimeSpent};
use convoy_common::ids::{Generation, JobId, ReplicaId, SlotIndex, StepIndex, WorkerId};

use super::super::fixtures::*;
use crate::Cluster;
use crate::command::{Command, Envelope, Formation, Outcome, PlannedFormation};
use crate::curve::{CurvePoint, JobCurves, ValuePoint};
use crate::node::{NodeOffer, WithheldSlots};
use crate::records::{
    ClassResult, ClassResults, CopyReport, Evaluation, EvaluationCounts, Metric, Progress,
};
use crate::replica::Replica;
use crate::version::ClusterVersion;

fn replica() -> Replica {
    Replica {
        raft_address: "c1:7000".to_owned(),
        api_address: "c1:7001".to_owned(),
        build: "convoy test".to_owned(),
        supports: ClusterVersion(1),
    }
}

fn submission() -> Command {
    Command::SubmitJob {
        request: Default::default(),
        spec: spec(),
        workers: 2,
    }
}

fn full_disk(job: JobId) -> Command {
    Command::FailJob {
        job,
        reason: "disk full".to_owned(),
        diagnostic: None,
    }
}

/// One sample of each command of cluster version 1.
pub(super) fn commands() -> Vec<Command> {
    let id = job("digits-1");
    let by = || worker0_fence(&id, 1);
    let mut with_skipped_steps = progress(12);
    with_skipped_steps.skipped_steps = vec![StepIndex(3), StepIndex(300)];
    with_skipped_steps.coordinator_waits = 5;
    vec![
        submission(),
        Command::CancelJob {
            job: id.clone(),
            reason: "no more".to_owned(),
        },
        annotate(&id, "best", Some("yes")),
        register("a", 1, 2),
        node_lost("a", 1),
        place_workers(&id, &[("a", 0), ("a", 1)]),
        worker_started(worker(&id, 0, 1)),
        worker_exited(worker(&id, 0, 1)),
        Command::FormGeneration(formation(Scenario::placed().job(), 1, 0)),
        Command::GenerationStarted {
            by: by(),
            start: None,
        },
        Command::RecordProgress {
            by: by(),
            progress: with_skipped_steps,
        },
        Command::RecordEvaluation {
            by: by(),
            evaluation: evaluation(30, 91),
        },
        Command::CommitCheckpoint {
            worker: worker(&id, 1, 2),
            key: checkpoint(30, true),
            slices: vec![slice(0, 5), slice(1, 5)],
        },
        Command::ManifestWritten {
            by: by(),
            step: StepIndex(30),
        },
        Command::FinishJob {
            job: id.clone(),
            generation: Generation(1),
            evaluation: Some(StepIndex(30)),
            checkpoint: StepIndex(30),
        },
        full_disk(id),
        Command::SetClusterVersion {
            version: ClusterVersion(1),
        },
        Command::SetCoordinator {
            replica: ReplicaId(1),
            description: replica(),
        },
        Command::RemoveCoordinator {
            replica: ReplicaId(1),
        },
    ]
}

fn copy(name: &str) -> CopyReport {
    CopyReport {
        node: node(name),
        folder: format!("/{name}/digits-1/step-00000030"),
        report: slice(0, 5),
    }
}

pub(super) fn register_with_withheld_slots() -> Command {
    let reason = "GPU 1: it fell off the bus".to_owned();
    let offer = NodeOffer {
        withheld: WithheldSlots::new(1, reason),
        ..offer(2)
    };
    let agent = agent("a", 1);
    Command::RegisterNode { agent, offer }
}

/// The commands added or extended in [`ClusterVersion::ELASTIC`].
#[expect(clippy::too_many_lines, reason = "one sample of each command")]
pub(super) fn elastic_commands() -> Vec<Command> {
    let id = job("digits-1");
    vec![
        Command::EvictWorker {
            worker: worker(&id, 1, 2),
            reason: "silent".to_owned(),
        },
        Command::ExcludeNode {
            worker: worker(&id, 1, 2),
            reason: "other bits".to_owned(),
            numerics: None,
            has_changed_code: false,
        },
        Command::AttemptFailed {
            job: id.clone(),
            attempt: attempt(2),
            suspected: vec![WorkerId(1)],
        },
        Command::RecordVerified {
            by: worker0_fence(&id, 1),
            step: StepIndex(30),
        },
        Command::ReplaceWorkers {
            job: id.clone(),
            placements: vec![(WorkerId(1), node("a"), SlotIndex(1))],
        },
        Command::RestoreFrom {
            job: id,
            current: Generation(1),
            attempt: attempt(2),
            checkpoint: Some(StepIndex(30)),
            reason: "nobody is left".to_owned(),
        },
        Command::ReleaseCheckpoint {
            job: job("digits-1"),
            step: StepIndex(10),
        },
        Command::CheckpointDeleted {
            worker: worker(&job("digits-1"), 0, 1),
            generation: Generation(1),
            step: StepIndex(10),
        },
        Command::CommitCopies {
            worker: worker(&job("digits-1"), 1, 2),
            key: checkpoint(30, false),
            copies: vec![copy("a"), copy("b")],
        },
        Command::RecordEvaluation {
            by: worker0_fence(&job("digits-1"), 1),
            evaluation: Evaluation {
                epoch: Some(epoch_sums(640)),
                ..evaluation(30, 91)
            },
        },
        Command::PlanGeneration(PlannedFormation {
            job: job("digits-1"),
            current: Generation(1),
            attempt: attempt(5),
            members: formation(Scenario::placed().job(), 5, 0).members,
            numerics: Some(numerics_class(4)),
        }),
        Command::GenerationStarted {
            by: worker0_fence(&job("digits-1"), 2),
            start: Some(StepIndex(12)),
        },
        Command::AgentLeaves {
            agent: agent("a", 1),
            reason: "its agent received SIGTERM".to_owned(),
        },
        Command::DrainNode {
            node: node("a"),
            reason: Some("new disks".to_owned()),
        },
        Command::FormGeneration(Formation {
            parent: Generation(4),
            parent_start: Some(StepIndex(20)),
            current: Some(Generation(3)),
            numerics: Some(numerics_class(4)),
            ..formation(Scenario::placed().job(), 4, 30)
        }),
        Command::RecordProgress {
            by: worker0_fence(&job("digits-1"), 1),
            progress: Progress {
                time: Some(Box::new(time_account())),
                ..progress(12)
            },
        },
    ]
}

/// The commands added in [`ClusterVersion::OBSERVED`].
pub(super) fn observed_commands() -> Vec<Command> {
    vec![Command::LeaderElected {
        replica: ReplicaId(2),
        term: 7,
    }]
}

pub(super) fn record_curves() -> Command {
    let curves = JobCurves {
        points: vec![CurvePoint::from_progress(&progress(12), 1_000)],
        values: [("gain".to_owned(), vec![ValuePoint(StepIndex(11), 0.5)])].into(),
    };
    let job = job("digits-1");
    Command::RecordCurves { job, curves }
}

pub(super) fn record_upload() -> Command {
    let note = UploadNote {
        address: "s3://b/digits-1".to_owned(),
        newest: UploadedCheckpoint::new(Generation(3), StepIndex(120), false),
        missing_steps: vec![30],
    };
    let job = job("digits-1");
    Command::RecordUpload { job, note }
}

/// A client's command with a timestamp.
pub(super) fn with_timestamp() -> Envelope {
    Envelope {
        unix_ms: Some(1_800_000_000_123),
        ..with_origin()
    }
}

pub(super) fn with_origin() -> Envelope {
    annotate(&job("digits-1"), "best", None).from_client("cli", 7)
}

/// One sample of each variant.
pub(super) fn outcomes() -> Vec<Outcome> {
    let id = job("digits-1");
    vec![
        Outcome::Done,
        Outcome::Unchanged,
        Outcome::Submitted(id.clone()),
        Outcome::Placed(vec![worker(&id, 0, 1), worker(&id, 1, 2)]),
        Outcome::Formed(Generation(1)),
        Outcome::Planned(Generation(2)),
    ]
}

/// A state with every job phase, process state and node state, and both an accepted and a rejected
/// client command.
pub(super) fn state() -> Cluster {
    let mut scenario = Scenario::submitted();
    // The first job trains, reports results and finishes.
    for command in commands() {
        let is_end = matches!(command, Command::CancelJob { .. } | Command::FailJob { .. });
        let is_early = matches!(
            command,
            Command::SubmitJob { .. } | Command::NodeLost { .. }
        );
        let is_removal = matches!(
            command,
            Command::WorkerEnded { .. } | Command::RemoveCoordinator { .. }
        );
        if !is_end && !is_early && !is_removal {
            scenario.apply_ok(command);
        }
    }
    scenario.apply_ok(worker_exited(worker(&scenario.id, 0, 1)));
    // Five more jobs: training, forming, cancelled, failed and waiting.
    scenario.apply_ok(register("b", 1, 4));
    scenario.apply_ok(register("c", 7, 1));
    scenario.apply_ok(register("c", 8, 1));
    scenario.apply_ok(node_lost("c", 8));
    for sequence in 2..=6 {
        scenario.apply_ok(submit(sequence, 2));
    }
    scenario.apply_ok(place_workers(&job("digits-2"), &[("b", 0), ("b", 1)]));
    let second = formation(scenario.cluster.job(&job("digits-2")).unwrap(), 1, 0);
    scenario.apply_ok(Command::FormGeneration(second));
    scenario.apply_ok(place_workers(&job("digits-3"), &[("b", 2), ("b", 3)]));
    scenario.apply_ok(Command::CancelJob {
        job: job("digits-4"),
        reason: "no more".to_owned(),
    });
    scenario.apply_ok(full_disk(job("digits-5")));
    scenario.apply_ok(with_origin());
    let invalid = annotate(&job("other-9"), "a", None).from_client("tool", 3);
    scenario.cluster.apply(invalid).unwrap_err();
    scenario.cluster
}

/// A job that rolled back once and lost workers in every way: by a crash, by eviction, and with a
/// lost node.
pub(super) fn elastic_state() -> Cluster {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::ELASTIC;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(Command::RecordVerified {
        by: worker0_fence(&scenario.id, 1),
        step: StepIndex(5),
    });
    let restore = Command::RestoreFrom {
        job: scenario.id.clone(),
        current: Generation(1),
        attempt: attempt(2),
        checkpoint: None,
        reason: "nobody is left".to_owned(),
    };
    scenario.apply_ok(restore);
    scenario.apply_ok(Command::FormGeneration(Formation {
        numerics: Some(numerics_class(4)),
        ..formation(scenario.job(), 3, 0)
    }));
    let mut crash = sigkill_report();
    crash.description = "exit code 101".to_owned();
    scenario.apply_ok(Command::WorkerEnded {
        agent: agent("a", 1),
        worker: worker(&scenario.id, 0, 1),
        exit_report: crash,
    });
    scenario.apply_ok(register("b", 1, 2));
    scenario.apply_ok(node_lost("a", 1));
    let evict = |worker| Command::EvictWorker {
        worker,
        reason: "silent".to_owned(),
    };
    scenario.apply_ok(evict(worker(&scenario.id, 1, 2)));
    let placement = |worker, slot| (WorkerId(worker), node("b"), SlotIndex(slot));
    scenario.apply_ok(Command::ReplaceWorkers {
        job: scenario.id.clone(),
        placements: vec![placement(0, 0), placement(1, 1)],
    });
    scenario.apply_ok(evict(worker(&scenario.id, 0, 3)));
    scenario.apply_ok(Command::ExcludeNode {
        worker: worker(&scenario.id, 1, 4),
        reason: "other bits".to_owned(),
        numerics: None,
        has_changed_code: false,
    });
    scenario.apply_ok(Command::AttemptFailed {
        job: scenario.id.clone(),
        attempt: attempt(4),
        suspected: vec![WorkerId(0), WorkerId(9)],
    });
    scenario.cluster
}

/// A job with timestamps, a training curve and events of each shape.
pub(super) fn observed_state() -> Cluster {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::OBSERVED;
    scenario.apply_ok(Command::SetClusterVersion { version });
    let progress = Command::RecordProgress {
        by: worker0_fence(&scenario.id, 1),
        progress: progress(12),
    };
    let commands = [
        submit(2, 1),
        progress.into(),
        worker_exited(worker(&scenario.id, 0, 1)).into(),
        observed_commands().remove(0).into(),
        Command::CancelJob {
            job: scenario.id.clone(),
            reason: "no more".to_owned(),
        }
        .into(),
    ];
    for (unix_ms, command) in (1_800_000_000_000..).zip(commands) {
        scenario.apply_ok(Envelope {
            unix_ms: Some(unix_ms),
            ..command
        });
    }
    scenario.cluster
}

/// A job with a planned generation on a draining node, and a second node whose agent is shutting
/// down.
pub(super) fn planned_state() -> Cluster {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::ELASTIC;
    scenario.apply_ok(Command::SetClusterVersion { version });
    let next = formation(scenario.job(), 2, 0).members;
    scenario.apply_ok(Command::PlanGeneration(PlannedFormation {
        job: scenario.id.clone(),
        current: Generation(1),
        attempt: attempt(2),
        members: next,
        numerics: None,
    }));
    scenario.apply_ok(Command::DrainNode {
        node: node("a"),
        reason: Some("new disks".to_owned()),
    });
    scenario.apply_ok(Command::EvictWorker {
        worker: worker(&scenario.id, 1, 2),
        reason: "node a drains: new disks".to_owned(),
    });
    scenario.apply_ok(register("b", 1, 2));
    scenario.apply_ok(Command::AgentLeaves {
        agent: agent("b", 1),
        reason: "its agent received SIGTERM".to_owned(),
    });
    scenario.cluster
}

/// The commands added or extended in [`ClusterVersion::RESUMABLE`].
pub(super) fn resumable_commands() -> Vec<Command> {
    let (id, checkpoint_id) = (job("digits-1"), (Generation(1), StepIndex(10)));
    let resume = |from_start| Command::ResumeJob {
        job: id.clone(),
        from_start,
        may_move: false,
    };
    vec![
        Command::PauseJob {
            job: id.clone(),
            reason: "the GPUs are needed".to_owned(),
        },
        resume(None),
        resume(Some(attempt(3))),
        Command::CopyKept {
            agent: agent("b", 2),
            job: id.clone(),
            generation: checkpoint_id.0,
            step: checkpoint_id.1,
            folder: "/b/digits-1/step-00000010".to_owned(),
            is_shared: false,
        },
        Command::CopyDeleted {
            agent: agent("b", 2),
            job: id.clone(),
            generation: checkpoint_id.0,
            step: checkpoint_id.1,
        },
        Command::RemoveNode { node: node("a") },
        Command::RecordEvaluation {
            by: worker0_fence(&id, 1),
            evaluation: Evaluation {
                validation: Some(EvaluationCounts {
                    samples: 50,
                    correct: 44,
                    loss: 0.5,
                }),
                metrics: vec![Metric {
                    name: "f1".to_owned(),
                    value: 0.75,
                    validation: Some(0.5),
                }],
                score: Some(1 << 63),
                without_accuracy: false,
                ..evaluation(30, 91)
            },
        },
        Command::RecordClasses {
            by: worker0_fence(&id, 1),
            results: ClassResults {
                step: StepIndex(30),
                classes: vec![
                    class_result("rose", 40, Some("tulip")),
                    class_result("tulip", 60, None),
                ],
            },
        },
    ]
}

fn class_result(name: &str, samples: u64, confused_with: Option<&str>) -> ClassResult {
    ClassResult {
        name: name.to_owned(),
        samples,
        correct: samples - 9 * u64::from(confused_with.is_some()),
        confused: confused_with.map(|other| (other.to_owned(), 9)),
    }
}

/// A paused job whose only checkpoint was written on one node and copied to another.
pub(super) fn resumable_state() -> Cluster {
    let mut scenario = Scenario::saved_on_one_node();
    scenario.apply_ok(Command::CopyKept {
        agent: agent("b", 2),
        job: scenario.id.clone(),
        generation: Generation(1),
        step: StepIndex(4),
        folder: "/b/digits-1/step-00000004".to_owned(),
        is_shared: false,
    });
    scenario.apply_ok(Command::PauseJob {
        job: scenario.id.clone(),
        reason: "the GPUs are needed".to_owned(),
    });
    scenario.cluster
}

/// A cluster that has counted one cancelled job.
pub(super) fn counted_state() -> Cluster {
    let mut scenario = Scenario::submitted();
    let version = ClusterVersion::RESUMABLE;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(Command::CancelJob {
        job: scenario.id.clone(),
        reason: "no more".to_owned(),
    });
    scenario.cluster
}

fn time_account() -> TimeAccount {
    TimeAccount {
        spent: TimeSpent {
            steps_us: 8,
            evaluation_us: 7,
            checkpoints_us: 6,
            recovery_us: 5,
            waiting_us: 4,
            rework_us: 3,
        },
        pace: ReferenceRate {
            members: 2,
            samples: 1,
            steps_us: 1_000,
        },
        ..TimeAccount::starting_at(9)
    }
}
