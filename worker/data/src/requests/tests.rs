use std::collections::BTreeMap;

use convoy_common::ids::Rank;
use convoy_common::partition::owned_shards;
use proptest::prelude::*;

use super::*;

/// How often each `(epoch, position)` is requested.
fn position_counts(requests: impl Iterator<Item = BatchRequest>) -> BTreeMap<(u32, u64), u32> {
    let mut counts = BTreeMap::new();
    for request in requests {
        for position in request.positions {
            *counts.entry((request.epoch.0, position)).or_insert(0) += 1;
        }
    }
    counts
}

fn all_workers_requests<R: Iterator<Item = BatchRequest>>(
    data_shards: u32,
    world: u32,
    requests: impl Fn(&[ShardIndex]) -> R,
) -> Vec<BatchRequest> {
    (0..world)
        .flat_map(|rank| requests(&owned_shards(data_shards, world, Rank(rank))))
        .collect()
}

fn each_once(epochs: Range<u32>, samples: u64) -> BTreeMap<(u32, u64), u32> {
    epochs
        .flat_map(|epoch| (0..samples).map(move |position| ((epoch, position), 1)))
        .collect()
}

proptest! {
    #[test]
    fn all_workers_together_train_on_each_sample_once_per_epoch(
        data_shards in 1u32..10, batch_per_shard in 4u64..12, extra in 0u64..50, steps in 1u64..8, world in 1u32..10,
    ) {
        let world = world.min(data_shards);
        let batch = batch_per_shard * u64::from(data_shards);
        let samples = batch * steps + extra;
        let plan = EpochPlan::new(samples, batch, data_shards).unwrap();
        let epochs = EpochIndex(1)..EpochIndex(3);
        let all = all_workers_requests(data_shards, world, |owned| {
            training_requests(&plan, epochs.clone(), owned, StepIndex(0))
        });
        prop_assert_eq!(position_counts(all.iter().cloned()), each_once(1..3, samples));
        for request in &all {
            prop_assert_eq!(request.step.0 / plan.steps(), u64::from(request.epoch.0));
        }
    }

    #[test]
    fn resumed_training_requests_only_the_remaining_steps(start in 0u64..40, world in 1u32..4) {
        let plan = EpochPlan::new(100, 10, 3).unwrap();
        let epochs = EpochIndex(0)..EpochIndex(3);
        for rank in 0..world.min(3) {
            let owned = owned_shards(3, world.min(3), Rank(rank));
            let all = training_requests(&plan, epochs.clone(), &owned, StepIndex(0));
            let rest: Vec<_> = all.filter(|request| request.step.0 >= start).collect();
            let resumed: Vec<_> = training_requests(&plan, epochs.clone(), &owned, StepIndex(start)).collect();
            prop_assert_eq!(resumed, rest);
        }
    }

    #[test]
    fn all_workers_together_evaluate_each_test_sample_once(
        samples in 0u64..500, data_shards in 1u32..20, world in 1u32..20, micro_batch in 1u64..60,
    ) {
        let world = world.min(data_shards);
        let all = all_workers_requests(data_shards, world, |owned| {
            evaluation_requests(samples, data_shards, owned, micro_batch)
        });
        prop_assert!(all.iter().all(|request| (1..=micro_batch).contains(&(request.positions.end - request.positions.start))));
        prop_assert_eq!(position_counts(all.into_iter()), each_once(0..1, samples));
    }

    #[test]
    fn evaluation_batches_do_not_depend_on_the_number_of_workers(
        samples in 0u64..500, data_shards in 1u32..20, world in 1u32..20, micro_batch in 1u64..60,
    ) {
        let batches = |world| all_workers_requests(data_shards, world, |owned| {
            evaluation_requests(samples, data_shards, owned, micro_batch)
        });
        prop_assert_eq!(batches(world.min(data_shards)), batches(1));
    }
}

proptest! {
    /// From any starting point, a job requests the remaining training steps and one evaluation per
    /// epoch.
    #[test]
    fn job_requests_training_and_an_evaluation_after_each_epoch(
        start in 0u64..40, ends_epoch in any::<bool>(), rank in 0u32..2, test_samples in 0u64..30,
    ) {
        let plan = EpochPlan::new(100, 10, 3).unwrap();
        let epochs = EpochIndex(0)..EpochIndex(3);
        let owned = owned_shards(3, 2, Rank(rank));
        let validation_samples = 7;
        let evaluation = EvaluationSizes { samples: test_samples, validation_samples, micro_batch: 4 };
        let (start, phase) = if ends_epoch {
            (StepIndex(start.next_multiple_of(plan.steps()).max(plan.steps())), Phase::Evaluate)
        } else {
            (StepIndex(start), Phase::Train)
        };
        let job: Vec<_> = job_requests(&SamplePlan::from_passes(plan, 3), &owned, start, phase, evaluation).collect();
        let in_split = |split| job.iter().filter(move |request| request.split == split).cloned();
        let training: Vec<_> = training_requests(&plan, epochs, &owned, start).collect();
        prop_assert_eq!(in_split(Split::Train).collect::<Vec<_>>(), training);
        let batches: Vec<_> = evaluation_requests(test_samples, 3, &owned, 4).map(|request| request.positions).collect();
        prop_assert_eq!(evaluation.batches(&plan, &owned, Split::Test), batches.len());
        let validation = evaluation.batches(&plan, &owned, Split::Validation);
        let epochs_left = (0..3u32).filter(|epoch| {
            let end = StepIndex(u64::from(epoch + 1) * plan.steps());
            start < end || (start == end && phase == Phase::Evaluate)
        });
        prop_assert_eq!(in_split(Split::Validation).count(), validation * epochs_left.count());
        for epoch in 0..3u32 {
            let end = StepIndex(u64::from(epoch + 1) * plan.steps());
            let evaluated: Vec<_> = in_split(Split::Test).filter(|request| request.epoch == EpochIndex(epoch)).collect();
            let positions: Vec<_> = evaluated.iter().map(|request| request.positions.clone()).collect();
            prop_assert!(evaluated.iter().all(|request| request.step == end));
            let is_pending = start < end || (start == end && phase == Phase::Evaluate);
            prop_assert_eq!(positions, if is_pending { batches.clone() } else { Vec::new() });
        }
        // Each evaluation comes after all of its epoch and before the next epoch.
        prop_assert!(job.is_sorted_by_key(|request| (request.step, request.split == Split::Train)));
    }
}

#[test]
fn shards_of_a_step_are_sorted_and_deduplicated() {
    let plan = EpochPlan::new(24, 12, 3).unwrap();
    let owned = [ShardIndex(2), ShardIndex(0), ShardIndex(2)];
    let order: Vec<_> =
        training_requests(&plan, EpochIndex(0)..EpochIndex(1), &owned, StepIndex(0))
            .map(|request| (request.step.0, request.shard.0, request.positions))
            .collect();
    assert_eq!(
        order,
        [(0, 0, 0..4), (0, 2, 8..12), (1, 0, 12..16), (1, 2, 20..24)]
    );
}

#[test]
fn steps_before_the_epochs_are_left_out() {
    let plan = EpochPlan::new(24, 12, 1).unwrap();
    let steps = |start| -> Vec<u64> {
        training_requests(
            &plan,
            EpochIndex(2)..EpochIndex(4),
            &[ShardIndex(0)],
            StepIndex(start),
        )
        .map(|request| request.step.0)
        .collect()
    };
    assert_eq!(steps(0), [4, 5, 6, 7]);
    assert_eq!(steps(6), [6, 7]);
    assert!(steps(8).is_empty());
}

#[test]
fn a_job_that_only_has_to_finish_computes_nothing() {
    let plan = EpochPlan::new(24, 12, 1).unwrap();
    let evaluation = EvaluationSizes {
        samples: 10,
        validation_samples: 0,
        micro_batch: 4,
    };
    let plan = SamplePlan::from_passes(plan, 2);
    let (owned, end) = ([ShardIndex(0)], StepIndex(4));
    let mut remaining = job_requests(&plan, &owned, end, Phase::Finish, evaluation);
    assert_eq!(remaining.next(), None);
}

#[test]
fn spare_has_no_requests_however_long_the_job_is() {
    let plan = EpochPlan::new(1 << 30, 8, 2).unwrap();
    let sizes = EvaluationSizes {
        samples: 10,
        validation_samples: 10,
        micro_batch: 4,
    };
    let plan = SamplePlan::from_passes(plan, u32::MAX);
    let mut requests = job_requests(&plan, &[], StepIndex(0), Phase::Train, sizes);
    assert_eq!(requests.next(), None);
}

#[test]
fn job_by_steps_is_evaluated_within_passes_and_after_its_last_step() {
    let batching = convoy_common::sample_plan::Batching::BySteps {
        steps: 5,
        steps_per_epoch: 3,
    };
    let plan = SamplePlan::new(9, 4, 1, 0, batching).unwrap();
    let sizes = EvaluationSizes {
        samples: 1,
        validation_samples: 0,
        micro_batch: 4,
    };
    let listed = |start, phase| {
        let requests = job_requests(&plan, &[ShardIndex(0)], StepIndex(start), phase, sizes);
        let describe = |request: BatchRequest| match request.split {
            Split::Train => format!("pass {} {:?}", request.epoch, request.positions),
            Split::Test | Split::Validation => format!("evaluation after {}", request.step),
        };
        Vec::from_iter(requests.map(describe)).join(", ")
    };
    assert_eq!(
        listed(1, Phase::Train),
        "pass 0 4..8, pass 1 0..4, evaluation after 3, pass 1 4..8, pass 2 0..4, evaluation after 5"
    );
    assert_eq!(listed(5, Phase::Evaluate), "evaluation after 5");
}
