//! Golden-file samples for cluster version 5: ranking metrics, typed exit causes and hardware
//! moves.

use convoy_common::best::RankingMetric;
use convoy_common::exit::{ExitCause, MemoryLimit};
use convoy_common::ids::{Generation, SlotIndex, StepIndex, WorkerId};
use convoy_common::script::{FileFingerprint, ScriptFingerprint};
use convoy_common::skipped::SkippedSamples;
use convoy_common::spec::BestIs;

use super::super::fixtures::*;
use crate::Cluster;
use crate::command::{Command, Envelope};
use crate::job::ExitReport;
use crate::numerics::NumericsClass;
use crate::records::Evaluation;
use crate::version::ClusterVersion;

fn on_gpu(canary: u8) -> NumericsClass {
    NumericsClass {
        on_gpu: Some(true),
        ..numerics_class(canary)
    }
}

pub(super) fn commands() -> Vec<Command> {
    let id = job("digits-1");
    vec![
        Command::RecordEvaluation {
            by: worker0_fence(&id, 1),
            evaluation: Evaluation {
                score: Some(1 << 62),
                ranking: Some(RankingMetric {
                    metric: "loss".to_owned(),
                    direction: BestIs::Lowest,
                }),
                ..evaluation(10, 91)
            },
        },
        Command::WorkerEnded {
            agent: agent("a", 1),
            worker: worker(&id, 0, 1),
            exit_report: ExitReport {
                cause: Some(ExitCause::OutOfMemory(MemoryLimit::Kernel)),
                ..sigkill_report()
            },
        },
        Command::ResumeJob {
            job: id.clone(),
            from_start: None,
            may_move: true,
        },
        Command::ExcludeNode {
            worker: worker(&id, 0, 3),
            reason: "other bits".to_owned(),
            numerics: Some(on_gpu(3)),
            has_changed_code: false,
        },
        Command::CopyKept {
            agent: agent("b", 1),
            job: id.clone(),
            generation: Generation(1),
            step: StepIndex(10),
            folder: "/shared/digits-1/step-00000010".to_owned(),
            is_shared: true,
        },
        Command::MoveJob {
            job: id,
            current: Generation(1),
            numerics: on_gpu(2),
        },
    ]
}

/// Of cluster version 7.
pub(super) fn accepted_code() -> Command {
    let file = FileFingerprint {
        digest: 1,
        is_used: true,
    };
    let script = ScriptFingerprint {
        files: [("train.py".to_owned(), file)].into(),
        kernels: 2,
        cpu_model: 3,
        versions: [("torch".to_owned(), "2.11.0".to_owned())].into(),
        results: 4,
        max_shards: None,
    };
    Command::AcceptCode {
        job: job("digits-1"),
        current: Generation(1),
        numerics: NumericsClass {
            script: Some(script),
            ..numerics_class(2)
        },
    }
}

pub(super) fn skipping_evaluation() -> Command {
    Command::RecordEvaluation {
        by: worker0_fence(&job("digits-1"), 1),
        evaluation: Evaluation {
            skipped_samples: Some(Box::new(SkippedSamples {
                train: 3,
                train_samples: 1_000,
                test: 2,
                test_samples: 100,
                validation: 1,
                validation_samples: 50,
                is_lower_bound: true,
            })),
            ..evaluation(10, 91)
        },
    }
}

/// A job that ran out of memory, excluded a node of another hardware kind, and moved to a third
/// kind.
pub(super) fn moved_state() -> Cluster {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::PORTABLE;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(register("b", 1, 1));
    let mut commands = commands();
    let replacement = Command::ReplaceWorkers {
        job: scenario.id.clone(),
        placements: vec![(WorkerId(0), node("b"), SlotIndex(0))],
    };
    commands.insert(3, replacement);
    for command in commands {
        scenario.apply_ok(command);
    }
    scenario.cluster
}

/// A job that was paused for a minute and is paused again.
pub(super) fn idle_state() -> Cluster {
    let mut scenario = Scenario::training();
    let (id, version) = (scenario.id.clone(), ClusterVersion::PORTABLE);
    scenario.apply_ok(Command::SetClusterVersion { version });
    let pause = Command::PauseJob {
        job: id.clone(),
        reason: "the GPUs are needed".to_owned(),
    };
    let resume = Command::ResumeJob {
        job: id,
        from_start: None,
        may_move: false,
    };
    for (unix_ms, command) in [(1_000, &pause), (61_000, &resume), (62_000, &pause)] {
        scenario.apply_ok(Envelope {
            unix_ms: Some(unix_ms),
            ..command.clone().into()
        });
    }
    scenario.cluster
}
