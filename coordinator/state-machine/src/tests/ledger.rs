//! Tests of what a long job retains once it exceeds the limits on evaluations and checkpoints.

use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_common::ledger::EpochSums;

use super::fixtures::*;
use crate::command::Command;
use crate::limits::{MAX_CHECKPOINTS, MAX_EVALUATIONS};
use crate::records::Evaluation;
use crate::retention::{best_checkpoint, best_step};
use crate::version::ClusterVersion;

const STEPS_PER_EPOCH: u64 = 10;

fn long_job(extra_epochs: u32, deviating_epoch: Option<u32>) -> Scenario {
    long_job_at_version(ClusterVersion::ELASTIC, extra_epochs, deviating_epoch)
}

/// A job with `extra_epochs` more evaluations than are retained. `deviating_epoch` has another
/// sample count. Earlier epochs score better. From cluster version 5, the epochs after the first
/// have checkpoints, one more than are retained.
fn long_job_at_version(
    version: ClusterVersion,
    extra_epochs: u32,
    deviating_epoch: Option<u32>,
) -> Scenario {
    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(Command::GenerationStarted {
        by: worker0_fence(&scenario.id, 1),
        start: None,
    });
    let retained = u32::try_from(MAX_EVALUATIONS).unwrap();
    for epoch in 0..retained + extra_epochs {
        let step = STEPS_PER_EPOCH * u64::from(epoch + 1);
        let sums = EpochSums {
            epoch: EpochIndex(epoch),
            samples: if deviating_epoch == Some(epoch) {
                641
            } else {
                640
            },
            hash_sum: 7,
        };
        scenario.apply_ok(Command::RecordEvaluation {
            by: worker0_fence(&scenario.id, 1),
            evaluation: Evaluation {
                epoch: Some(sums),
                ..evaluation(step, 99 - u64::from(epoch.min(8)))
            },
        });
        if version >= ClusterVersion::PORTABLE
            && (1..=MAX_CHECKPOINTS + 1).contains(&(epoch as usize))
        {
            scenario.apply_ok(Command::CommitCheckpoint {
                worker: worker0_fence(&scenario.id, 1).worker,
                key: checkpoint(step, false),
                slices: vec![slice(0, 5), slice(1, 5)],
            });
        }
    }
    scenario
}

#[test]
fn dropped_epochs_are_counted_if_their_sums_match() {
    let scenario = long_job(3, None);
    assert_eq!(scenario.job().evaluations.len(), MAX_EVALUATIONS);
    assert_eq!(scenario.job().forgotten_epochs, 3);
    let scenario = long_job(3, Some(1));
    assert_eq!(scenario.job().forgotten_epochs, 0, "the second is another");
}

#[test]
fn best_checkpoint_and_evaluation_are_remembered_however_old() {
    let scenario = long_job_at_version(ClusterVersion::PORTABLE, 50, None);
    let job = scenario.job();
    let best =
        [best_checkpoint, best_step].map(|find_best| find_best(&job.checkpoints, &job.evaluations));
    assert_eq!(best, [20, 10].map(|step| Some(StepIndex(step))));
    assert_eq!(job.checkpoints.len(), MAX_CHECKPOINTS);
    assert_eq!(job.evaluations.len(), MAX_EVALUATIONS + MAX_CHECKPOINTS + 1);
    let ledger = job.ledger();
    assert_eq!(
        (ledger.forgotten_epochs, ledger.ends.len()),
        (50, MAX_EVALUATIONS)
    );
}

#[test]
fn first_of_equal_checkpoints_is_the_best_unless_the_script_was_stored_with_edition_1() {
    for (edition, expected) in [(None, 30), (Some(2), 10)] {
        let mut scenario = Scenario::training();
        let mut json = serde_json::to_value(&scenario.cluster).unwrap();
        json["jobs"]["digits-1"]["spec"]["edition"] = edition.into();
        scenario.cluster = serde_json::from_value(json).unwrap();
        let by = worker0_fence(&scenario.id, 1);
        for (step, correct) in [(10, 90), (20, 70), (30, 90)] {
            scenario.apply_ok(Command::RecordEvaluation {
                by: by.clone(),
                evaluation: evaluation(step, correct),
            });
            scenario.apply_ok(Command::CommitCheckpoint {
                worker: by.worker.clone(),
                key: checkpoint(step, false),
                slices: vec![slice(0, 5), slice(1, 5)],
            });
        }
        let job = scenario.job();
        let expected = Some(StepIndex(expected));
        let best = best_checkpoint(&job.checkpoints, &job.evaluations);
        assert_eq!(best, expected);
        assert_eq!(best_step(&job.checkpoints, &job.evaluations), expected);
        assert_eq!(best_step(&[], &job.evaluations), expected);
    }
}

#[test]
fn rollback_to_step_zero_resets_the_count_of_dropped_epochs() {
    let mut scenario = long_job(3, None);
    let restore = |counter| Command::RestoreFrom {
        job: job("digits-1"),
        current: convoy_common::ids::Generation(1),
        attempt: attempt(counter),
        checkpoint: None,
        reason: "nobody is left".to_owned(),
    };
    scenario.apply_ok(restore(2));
    assert_eq!(scenario.job().forgotten_epochs, 0);
    assert_eq!(scenario.job().reached(), StepIndex(0));
}

#[test]
fn trainer_loop_may_have_unequal_epochs_that_measure_nothing() {
    let unmeasured = |epoch: u32| Evaluation {
        samples: 0,
        epoch: Some(EpochSums {
            epoch: EpochIndex(epoch),
            samples: 640 + u64::from(epoch % 2),
            hash_sum: 7,
        }),
        ..evaluation(STEPS_PER_EPOCH * u64::from(epoch + 1), 0)
    };
    let mut scenario = Scenario::training();
    let by = worker0_fence(&scenario.id, 1);
    let record = |epoch| Command::RecordEvaluation {
        by: by.clone(),
        evaluation: unmeasured(epoch),
    };
    assert!(scenario.cluster.apply(record(0)).is_err());

    let mut json = serde_json::to_value(spec()).unwrap();
    json["runs_trainer_loop"] = true.into();
    scenario = Scenario::submitted_with(serde_json::from_value(json).unwrap());
    scenario.apply_ok(place_workers(&job("digits-1"), &[("a", 0), ("a", 1)]));
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 1, 0)));
    let version = ClusterVersion::ELASTIC;
    scenario.apply_ok(Command::SetClusterVersion { version });
    let (by, start) = (by.clone(), None);
    scenario.apply_ok(Command::GenerationStarted { by, start });
    for epoch in 0..u32::try_from(MAX_EVALUATIONS).unwrap() + 3 {
        scenario.apply_ok(record(epoch));
    }
    assert_eq!(scenario.job().forgotten_epochs, 3);

    // Validation data without a length has more samples than the job could count in advance.
    let mut counted = unmeasured(u32::try_from(MAX_EVALUATIONS).unwrap() + 3);
    counted.samples = dataset().test_samples + 1;
    let (by, evaluation) = (worker0_fence(&scenario.id, 1), counted);
    scenario.apply_ok(Command::RecordEvaluation { by, evaluation });
}
