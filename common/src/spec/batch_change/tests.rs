use proptest::prelude::*;

use super::*;

fn plan(global_batch: u64, batching: Batching) -> SamplePlan {
    SamplePlan::new(600, global_batch, 2, 4, batching).unwrap()
}

/// The new step, and the repeated and omitted samples, when batches of 24 become batches of 100.
fn outcome(step: u64, is_reordered: bool) -> (u64, u64, u64) {
    let [old, new] = [24, 100].map(|batch| plan(batch, Batching::EverySample));
    let change = BatchChange::new("a-1".into(), StepIndex(step), &old, &new, is_reordered);
    let samples = (change.repeated_samples, change.omitted_samples);
    (change.new_step, samples.0, samples.1)
}

#[test]
fn change_between_epochs_is_exact_in_any_order() {
    assert_eq!(outcome(50, true), (12, 0, 0));
}

#[test]
fn same_order_repeats_only_the_start_of_one_batch() {
    assert_eq!(outcome(25 + 9, false), (6 + 2, 16, 0));
}

#[test]
fn other_order_may_exchange_the_shorter_part_of_the_pass() {
    assert_eq!(outcome(9, true), (2, 216, 200));
    assert_eq!(outcome(21, true), (5, 100, 96));
}

#[test]
fn other_full_batches_reorder_mixed_sources_even_on_one_data_shard() {
    let spec = |batch: u32, drop_last: bool| {
        let text = format!(
            "name = 'a'
python = {{ script = 'a.py', decode = true }}
training = {{ epochs = 2, global_batch = {batch}, data_shards = 1, drop_last = {drop_last} }}
checkpoints.folder = 'c'
data.format = 'raw'
data.sources = [
    {{ name = 'a', train = 'a.tar', weight = 1 }},
    {{ name = 'b', train = 'b.tar', weight = 3 }},
]"
        );
        JobSpec::parse(text.as_bytes(), "a.toml").unwrap()
    };
    assert!(spec(100, true).reorders(&spec(24, true)));
    assert!(!spec(24, true).reorders(&spec(24, true)));
    assert!(!spec(100, false).reorders(&spec(24, false)));
}

#[test]
fn job_by_steps_keeps_its_epochs_and_its_passes() {
    let text = "global_batch = 24\nsteps = 230\nevaluate_every_steps = 100";
    let mut training: TrainingSpec = toml::from_str(text).unwrap();
    training.scale_steps(53_378, 13_344);
    assert_eq!(training.evaluate_every_steps, Some(25));
    assert_eq!(training.steps, Some(58));
}

#[test]
fn steps_of_all_ancestors_are_counted() {
    let change = |old_step, old_steps_per_epoch, new_step| BatchChange {
        job: "a-1".into(),
        old_step,
        old_steps_per_epoch,
        new_step,
        repeated_samples: 0,
        omitted_samples: 0,
    };
    // Two epochs of 40 steps, then one of 20, then epochs of 10.
    let fork = ForkSpec {
        job: "a-2".into(),
        step: 30,
        proven_epochs: 3,
        samples: 600,
        steps_per_epoch: 10,
        earlier_code: Vec::new(),
        batch_changes: vec![change(80, 40, 40), change(60, 20, 30)],
    };
    let extra = [0, 1, 2, 3, 4].map(|epoch| fork.extra_steps_since(EpochIndex(epoch)));
    assert_eq!(extra, [70, 40, 10, 0, 0]);
}

proptest! {
    #[test]
    fn fork_in_the_same_order_keeps_the_epoch_and_omits_nothing(
        old_batch in 4u64..600, new_batch in 4u64..600, step in 1u64..400, kind in 0usize..3,
    ) {
        let short = Batching::ShortLastBatch { has_sampler: false };
        let batching = [Batching::EverySample, Batching::FullBatches, short][kind];
        let (old, new) = (plan(old_batch, batching), plan(new_batch, batching));
        let change = BatchChange::new("a-1".into(), StepIndex(step), &old, &new, false);
        prop_assert_eq!(new.pass_of(StepIndex(change.new_step)), change.epoch());
        prop_assert_eq!(change.omitted_samples, 0);
        prop_assert!(change.repeated_samples < 2 * new_batch);
    }
}
