//! One of everything that is kept or sent.

use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{Generation, ReplicaId, SlotIndex, StepIndex, WorkerId};

use super::super::fixtures::*;
use crate::Cluster;
use crate::command::{Command, Envelope, Formation, Outcome, PlannedFormation};
use crate::node::{NodeOffer, Withheld};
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

/// One command of each case.
pub(super) fn commands() -> Vec<Command> {
    let id = job("digits-1");
    let by = || by(&id, 1);
    let mut skipping = progress(12);
    skipping.skipped_steps = vec![StepIndex(3), StepIndex(300)];
    skipping.coordinator_waits = 5;
    vec![
        submission(),
        Command::CancelJob {
            job: id.clone(),
            reason: "no more".to_owned(),
        },
        annotate(&id, "best", Some("yes")),
        register("a", 1, 2),
        lose("a", 1),
        place(&id, &[("a", 0), ("a", 1)]),
        started(worker(&id, 0, 1)),
        ended(worker(&id, 0, 1)),
        Command::FormGeneration(formation(Story::placed().job(), 1, 0)),
        Command::GenerationStarted {
            by: by(),
            start: None,
        },
        Command::RecordProgress {
            by: by(),
            progress: skipping,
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
        Command::FailJob {
            job: id,
            reason: "disk full".to_owned(),
        },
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

/// Some slots of a node can't be used.
pub(super) fn withholding() -> Command {
    let reason = "GPU 1: it fell off the bus".to_owned();
    let offer = NodeOffer {
        withheld: Withheld::of(1, reason),
        ..offer(2)
    };
    let agent = agent("a", 1);
    Command::RegisterNode { agent, offer }
}

/// One command of each case that came with jobs that outlive their workers.
#[expect(clippy::too_many_lines, reason = "one sample of each command")]
pub(super) fn elastic_commands() -> Vec<Command> {
    let id = job("digits-1");
    vec![
        Command::EvictWorker {
            worker: worker(&id, 1, 2),
            reason: "silent".to_owned(),
        },
        Command::BarNode {
            worker: worker(&id, 1, 2),
            reason: "other bits".to_owned(),
            numerics: None,
        },
        Command::AttemptFailed {
            job: id.clone(),
            attempt: attempt(2),
            accused: vec![WorkerId(1)],
        },
        Command::RecordVerified {
            by: by(&id, 1),
            step: StepIndex(30),
        },
        Command::ReplaceWorkers {
            job: id.clone(),
            places: vec![(WorkerId(1), node("a"), SlotIndex(1))],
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
            by: by(&job("digits-1"), 1),
            evaluation: Evaluation {
                epoch: Some(epoch_sums(640)),
                ..evaluation(30, 91)
            },
        },
        Command::PlanGeneration(PlannedFormation {
            job: job("digits-1"),
            current: Generation(1),
            attempt: attempt(5),
            members: formation(Story::placed().job(), 5, 0).members,
            numerics: Some(class(4)),
        }),
        Command::GenerationStarted {
            by: by(&job("digits-1"), 2),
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
            numerics: Some(class(4)),
            ..formation(Story::placed().job(), 4, 30)
        }),
        Command::RecordProgress {
            by: by(&job("digits-1"), 1),
            progress: Progress {
                time: Some(Box::new(TimeAccount::from_array([
                    9, 8, 7, 6, 5, 4, 3, 2, 1, 1_000,
                ]))),
                ..progress(12)
            },
        },
    ]
}

/// One command of each case that came with events.
pub(super) fn observed_commands() -> Vec<Command> {
    vec![Command::LeaderElected {
        replica: ReplicaId(2),
        term: 7,
    }]
}

/// A command of a client, with its moment.
pub(super) fn of_a_moment() -> Envelope {
    Envelope {
        unix_ms: Some(1_800_000_000_123),
        ..of_a_client()
    }
}

pub(super) fn of_a_client() -> Envelope {
    annotate(&job("digits-1"), "best", None).from_client("cli", 7)
}

/// One outcome of each case.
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

/// A state in which everything has some value: each phase, each process, each kind of node, answers of both kinds.
pub(super) fn state() -> Cluster {
    let mut story = Story::submitted();
    // The first job trains, tells about it, and finishes.
    for command in commands() {
        let is_end = matches!(command, Command::CancelJob { .. } | Command::FailJob { .. });
        let is_early = matches!(
            command,
            Command::SubmitJob { .. } | Command::NodeLost { .. }
        );
        let is_death = matches!(
            command,
            Command::WorkerEnded { .. } | Command::RemoveCoordinator { .. }
        );
        if !is_end && !is_early && !is_death {
            story.ok(command);
        }
    }
    story.ok(ended(worker(&story.id, 0, 1)));
    // One trains, one waits for its workers, two are over by force, one waits.
    story.ok(register("b", 1, 4));
    story.ok(register("c", 7, 1));
    story.ok(register("c", 8, 1));
    story.ok(lose("c", 8));
    for sequence in 2..=6 {
        story.ok(submit(sequence, 2));
    }
    story.ok(place(&job("digits-2"), &[("b", 0), ("b", 1)]));
    let second = formation(story.cluster.job(&job("digits-2")).unwrap(), 1, 0);
    story.ok(Command::FormGeneration(second));
    story.ok(place(&job("digits-3"), &[("b", 2), ("b", 3)]));
    story.ok(Command::CancelJob {
        job: job("digits-4"),
        reason: "no more".to_owned(),
    });
    story.ok(Command::FailJob {
        job: job("digits-5"),
        reason: "disk full".to_owned(),
    });
    story.ok(of_a_client());
    let refused = annotate(&job("other-9"), "a", None).from_client("tool", 3);
    story.cluster.apply(refused).unwrap_err();
    story.cluster
}

/// A job that lost workers in every way: one crashed, one was evicted, one left its slot on a lost node; it went back once.
pub(super) fn elastic_state() -> Cluster {
    let mut story = Story::training();
    let version = ClusterVersion::ELASTIC;
    story.ok(Command::SetClusterVersion { version });
    story.ok(Command::RecordVerified {
        by: by(&story.id, 1),
        step: StepIndex(5),
    });
    let restore = Command::RestoreFrom {
        job: story.id.clone(),
        current: Generation(1),
        attempt: attempt(2),
        checkpoint: None,
        reason: "nobody is left".to_owned(),
    };
    story.ok(restore);
    story.ok(Command::FormGeneration(Formation {
        numerics: Some(class(4)),
        ..formation(story.job(), 3, 0)
    }));
    let mut crash = killed();
    crash.how = "exit code 101".to_owned();
    story.ok(Command::WorkerEnded {
        agent: agent("a", 1),
        worker: worker(&story.id, 0, 1),
        obituary: crash,
    });
    story.ok(register("b", 1, 2));
    story.ok(lose("a", 1));
    let evict = |worker| Command::EvictWorker {
        worker,
        reason: "silent".to_owned(),
    };
    story.ok(evict(worker(&story.id, 1, 2)));
    let place = |worker, slot| (WorkerId(worker), node("b"), SlotIndex(slot));
    story.ok(Command::ReplaceWorkers {
        job: story.id.clone(),
        places: vec![place(0, 0), place(1, 1)],
    });
    story.ok(evict(worker(&story.id, 0, 3)));
    story.ok(Command::BarNode {
        worker: worker(&story.id, 1, 4),
        reason: "other bits".to_owned(),
        numerics: None,
    });
    story.ok(Command::AttemptFailed {
        job: story.id.clone(),
        attempt: attempt(4),
        accused: vec![WorkerId(0), WorkerId(9)],
    });
    story.cluster
}

/// A job whose times, curve and events are kept, one event of each form.
pub(super) fn observed_state() -> Cluster {
    let mut story = Story::training();
    let version = ClusterVersion::OBSERVED;
    story.ok(Command::SetClusterVersion { version });
    let progress = Command::RecordProgress {
        by: by(&story.id, 1),
        progress: progress(12),
    };
    let commands = [
        submit(2, 1),
        progress.into(),
        ended(worker(&story.id, 0, 1)).into(),
        observed_commands().remove(0).into(),
        Command::CancelJob {
            job: story.id.clone(),
            reason: "no more".to_owned(),
        }
        .into(),
    ];
    for (unix_ms, command) in (1_800_000_000_000..).zip(commands) {
        story.ok(Envelope {
            unix_ms: Some(unix_ms),
            ..command
        });
    }
    story.cluster
}

/// A job whose next generation is planned, on a node that drains, as another does whose agent leaves.
pub(super) fn planned_state() -> Cluster {
    let mut story = Story::training();
    let version = ClusterVersion::ELASTIC;
    story.ok(Command::SetClusterVersion { version });
    let next = formation(story.job(), 2, 0).members;
    story.ok(Command::PlanGeneration(PlannedFormation {
        job: story.id.clone(),
        current: Generation(1),
        attempt: attempt(2),
        members: next,
        numerics: None,
    }));
    story.ok(Command::DrainNode {
        node: node("a"),
        reason: Some("new disks".to_owned()),
    });
    story.ok(Command::EvictWorker {
        worker: worker(&story.id, 1, 2),
        reason: "node a drains: new disks".to_owned(),
    });
    story.ok(register("b", 1, 2));
    story.ok(Command::AgentLeaves {
        agent: agent("b", 1),
        reason: "its agent received SIGTERM".to_owned(),
    });
    story.cluster
}

/// One command of each case that came with jobs that are paused and continued.
pub(super) fn resumable_commands() -> Vec<Command> {
    let (id, which) = (job("digits-1"), (Generation(1), StepIndex(10)));
    let resume = |anew| Command::ResumeJob {
        job: id.clone(),
        anew,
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
            generation: which.0,
            step: which.1,
            folder: "/b/digits-1/step-00000010".to_owned(),
            is_shared: false,
        },
        Command::CopyDeleted {
            agent: agent("b", 2),
            job: id.clone(),
            generation: which.0,
            step: which.1,
        },
        Command::RemoveNode { node: node("a") },
        Command::RecordEvaluation {
            by: by(&id, 1),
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
            by: by(&id, 1),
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

/// A paused job whose only checkpoint lies on two nodes, of which one copied it.
pub(super) fn resumable_state() -> Cluster {
    let mut story = Story::saved_on_one_node();
    story.ok(Command::CopyKept {
        agent: agent("b", 2),
        job: story.id.clone(),
        generation: Generation(1),
        step: StepIndex(4),
        folder: "/b/digits-1/step-00000004".to_owned(),
        is_shared: false,
    });
    story.ok(Command::PauseJob {
        job: story.id.clone(),
        reason: "the GPUs are needed".to_owned(),
    });
    story.cluster
}

/// A cluster that counts how jobs end, of which one was cancelled.
pub(super) fn counted_state() -> Cluster {
    let mut story = Story::submitted();
    let version = ClusterVersion::RESUMABLE;
    story.ok(Command::SetClusterVersion { version });
    story.ok(Command::CancelJob {
        job: story.id.clone(),
        reason: "no more".to_owned(),
    });
    story.cluster
}
