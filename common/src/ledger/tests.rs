//! Tests of the audit of a job's ledger.

use super::*;
use crate::order::{SampleOrder, dataset_hash_sum, sample_hash};

const SAMPLES: u64 = 100;

fn generation(number: u64, parent: u64, start: u64) -> LedgerGeneration {
    LedgerGeneration {
        number: Generation(number),
        parent: Generation(parent),
        start: StepIndex(start),
        restored: None,
        is_recovery: false,
        reached: None,
        nodes: Vec::new(),
    }
}

fn epoch_end(epoch: u32, step: u64) -> LedgerEpoch {
    LedgerEpoch {
        step: StepIndex(step),
        sums: EpochSums {
            epoch: EpochIndex(epoch),
            samples: SAMPLES,
            hash_sum: dataset_hash_sum(SAMPLES),
        },
    }
}

/// A valid ledger of two epochs of ten steps, with new generations after steps 4 and 15.
fn ledger() -> Ledger {
    Ledger {
        fork: None,
        comparable_until: None,
        samples: SAMPLES,
        is_resampled: false,
        may_end_early: false,
        script_may_stop: false,
        seed: 7,
        global_batch: 10,
        data_shards: 2,
        epochs: 2,
        batching: Batching::EverySample,
        generations: vec![
            generation(1, 0, 0),
            generation(2, 1, 4),
            generation(3, 2, 15),
        ],
        forgotten_epochs: 0,
        ends: vec![epoch_end(0, 10), epoch_end(1, 20)],
        reached: StepIndex(20),
        is_finished: true,
        skipped_steps: Vec::new(),
        skipped_samples: None,
        skipped: 0,
    }
}

fn findings(ledger: &Ledger) -> String {
    ledger.audit().unwrap().findings.join("\n")
}

#[test]
fn finishing_early_requires_early_stopping_and_a_complete_epoch() {
    let early = Ledger {
        epochs: 5,
        may_end_early: true,
        ..ledger()
    };
    assert_eq!(findings(&early), "");
    let within_an_epoch = Ledger {
        reached: StepIndex(15),
        ..early.clone()
    };
    let without_early_stopping = Ledger {
        may_end_early: false,
        ..early
    };
    for ledger in [within_an_epoch, without_early_stopping] {
        let messages = findings(&ledger);
        assert!(messages.contains("its 5 epochs require 50"), "{messages}");
    }
}

#[test]
fn valid_ledger_passes_and_lists_contributions() {
    let audit = ledger().audit().unwrap();
    assert!(audit.is_clean(), "{:?}", audit.findings);
    assert_eq!(
        (audit.proven_epochs, audit.proven_samples),
        (2, 2 * SAMPLES)
    );
    let contributions: Vec<_> = audit
        .history
        .iter()
        .map(|contribution| {
            (
                contribution.generation.0,
                contribution.start.0,
                contribution.end.0,
            )
        })
        .collect();
    assert_eq!(contributions, [(1, 0, 4), (2, 4, 15), (3, 15, 20)]);
    assert_eq!((audit.rework_steps, audit.restores), (0, 0));
}

#[test]
fn rolled_back_steps_count_as_rework_not_history() {
    let mut ledger = ledger();
    let mut rollback = generation(3, 1, 10);
    rollback.restored = Some("nobody is left".to_owned());
    rollback.reached = Some(StepIndex(17));
    ledger.generations = vec![
        generation(1, 0, 0),
        generation(2, 1, 12),
        rollback,
        generation(4, 3, 10),
    ];
    let audit = ledger.audit().unwrap();
    assert!(audit.is_clean(), "{:?}", audit.findings);
    assert_eq!(audit.abandoned, [Generation(2)]);
    assert_eq!((audit.rework_steps, audit.restores), (7, 1));
    let contributions: Vec<_> = audit
        .history
        .iter()
        .map(|contribution| (contribution.generation.0, contribution.end.0))
        .collect();
    assert_eq!(contributions, [(1, 10), (4, 20)]);
}

#[test]
fn duplicated_sample_is_detected() {
    let mut ledger = ledger();
    ledger.ends[1].sums.samples += 1;
    ledger.ends[1].sums.hash_sum = ledger.ends[1].sums.hash_sum.wrapping_add(sample_hash(7));
    assert_eq!(
        findings(&ledger),
        "epoch 1 used 101 samples instead of 100: some were counted more than once"
    );
}

#[test]
fn missing_sample_is_detected() {
    let mut ledger = ledger();
    ledger.ends[0].sums.samples -= 1;
    assert_eq!(
        findings(&ledger),
        "epoch 0 used 99 samples instead of 100: some were left out"
    );
}

#[test]
fn substituted_sample_is_detected() {
    let mut ledger = ledger();
    let swapped = sample_hash(7).wrapping_sub(sample_hash(8));
    ledger.ends[0].sums.hash_sum = ledger.ends[0].sums.hash_sum.wrapping_add(swapped);
    assert!(
        findings(&ledger)
            .starts_with("epoch 0 used the right number of samples, but not each exactly once")
    );
}

#[test]
fn missing_or_duplicated_epoch_is_detected() {
    let mut missing = ledger();
    missing.ends.remove(0);
    assert_eq!(
        findings(&missing),
        "the end of epoch 0 is recorded 0 times instead of once"
    );
    let mut duplicated = ledger();
    duplicated.ends.push(epoch_end(1, 20));
    assert_eq!(
        findings(&duplicated),
        "the end of epoch 1 is recorded 2 times instead of once"
    );
}

#[test]
fn history_that_misses_the_first_step_is_detected() {
    let mut ledger = ledger();
    ledger.generations.remove(0);
    assert_eq!(
        findings(&ledger),
        "generation 2 continues from generation 1, which is not in the history"
    );
    ledger.generations = vec![generation(1, 0, 3)];
    assert!(findings(&ledger).contains("begins with generation 1 after 3 steps"));
}

#[test]
fn generation_that_starts_after_its_child_is_detected() {
    let mut ledger = ledger();
    ledger.generations[1].start = StepIndex(16);
    assert!(
        findings(&ledger).contains("generation 2 begins after 16 steps"),
        "{}",
        findings(&ledger)
    );
}

#[test]
fn missing_steps_are_reported_only_for_a_finished_job() {
    let mut ledger = ledger();
    ledger.reached = StepIndex(18);
    ledger.ends.pop();
    assert_eq!(
        findings(&ledger),
        "the job finished after 18 steps, but its 2 epochs require 20"
    );
    ledger.is_finished = false;
    assert_eq!(findings(&ledger), "");
    ledger.reached = StepIndex(20);
    assert_eq!(
        findings(&ledger),
        "",
        "the last epoch's end is reported a moment later"
    );
}

#[test]
fn unstarted_job_is_clean() {
    let mut ledger = ledger();
    ledger.generations.clear();
    ledger.ends.clear();
    ledger.reached = StepIndex(0);
    ledger.is_finished = false;
    let audit = ledger.audit().unwrap();
    assert!(audit.is_clean() && audit.history.is_empty());
}

#[test]
fn pruned_epochs_count_as_proven() {
    let mut pruned = ledger();
    (pruned.forgotten_epochs, pruned.ends) = (1, vec![epoch_end(1, 20)]);
    let audit = pruned.audit().unwrap();
    assert!(audit.is_clean(), "{:?}", audit.findings);
    assert_eq!(
        (audit.proven_epochs, audit.proven_samples),
        (2, 2 * SAMPLES)
    );
    pruned.forgotten_epochs = 0;
    assert!(findings(&pruned).contains("the end of epoch 0 is recorded 0 times"));
}

fn rollback_generation(number: u64, start: u64, is_recovery: bool) -> LedgerGeneration {
    LedgerGeneration {
        restored: Some("a reason".to_owned()),
        is_recovery,
        reached: Some(StepIndex(start)),
        ..generation(number, 1, start)
    }
}

/// A finished job that was recovered from its checkpoint after five epochs. Only the `recorded`
/// epochs have records.
fn recovered_ledger(epochs: u32, recorded: impl IntoIterator<Item = u32>) -> Ledger {
    let record = |epoch| epoch_end(epoch, u64::from(epoch + 1) * 10);
    Ledger {
        epochs,
        generations: vec![generation(1, 0, 0), rollback_generation(1_003, 50, true)],
        ends: recorded.into_iter().map(record).collect(),
        reached: StepIndex(u64::from(epochs) * 10),
        ..ledger()
    }
}

fn losses_and_violations(ledger: &Ledger) -> (u64, bool) {
    let audit = ledger.audit().unwrap();
    (audit.lost_epochs, audit.has_violations())
}

#[test]
fn records_lost_in_a_recovery_are_neither_proof_nor_violation() {
    let ledger = recovered_ledger(6, [0, 1, 4, 5]);
    assert_eq!(losses_and_violations(&ledger), (2, false));
    assert_eq!(
        findings(&ledger),
        "the records of 2 epochs (from 2 to 3) were lost in a recovery of the cluster"
    );
    assert_eq!(findings(&recovered_ledger(6, 0..6)), "");
}

#[test]
fn recovery_excuses_no_other_missing_or_wrong_record() {
    let mut wrong_sum = recovered_ledger(6, [0, 1, 4, 5]);
    wrong_sum.ends[2].sums.samples += 1;
    let (missing_before_gap, missing_after_gap) = (
        recovered_ledger(6, [1, 4, 5]),
        recovered_ledger(6, [0, 1, 4]),
    );
    for ledger in [
        wrong_sum,
        missing_before_gap,
        missing_after_gap,
        recovered_ledger(6, [0, 1, 4, 4, 5]),
    ] {
        assert_eq!(losses_and_violations(&ledger), (2, true), "{ledger:?}");
    }
}

#[test]
fn lost_records_are_excused_until_their_epochs_are_repeated() {
    for (start, expected) in [(50, (2, false)), (35, (1, true)), (0, (0, true))] {
        let mut ledger = recovered_ledger(6, [0, 1, 4, 5]);
        ledger
            .generations
            .push(rollback_generation(1_004, start, false));
        assert_eq!(losses_and_violations(&ledger), expected, "{start}");
    }
}

#[test]
fn each_recovery_loses_its_own_records() {
    let mut ledger = recovered_ledger(9, [0, 1, 4, 5, 8]);
    ledger
        .generations
        .push(rollback_generation(2_005, 85, true));
    assert_eq!(losses_and_violations(&ledger), (4, false));
}

#[test]
fn expired_records_after_a_recovery_gap_are_not_violations() {
    let mut ledger = recovered_ledger(1_100, 100..1_100);
    ledger.forgotten_epochs = 1;
    assert_eq!(losses_and_violations(&ledger), (99, false));
    ledger.ends.remove(0);
    assert_eq!(losses_and_violations(&ledger), (99, true));
}

#[test]
fn job_by_steps_is_proven_by_the_draws_of_each_epoch() {
    let end = |epoch, step, draws| LedgerEpoch {
        step: StepIndex(step),
        sums: EpochSums {
            epoch: EpochIndex(epoch),
            samples: draws,
            hash_sum: dataset_hash_sum(draws),
        },
    };
    let mut by_steps = Ledger {
        batching: Batching::BySteps {
            steps: 20,
            steps_per_epoch: 13,
        },
        ends: vec![end(0, 13, 130), end(1, 20, 70)],
        ..ledger()
    };
    let audit = by_steps.audit().unwrap();
    assert!(audit.is_clean(), "{:?}", audit.findings);
    assert_eq!(audit.proven_samples, 200);
    by_steps.ends[1] = end(1, 20, 60);
    assert!(findings(&by_steps).contains("used 60 samples instead of 70"));
}

#[test]
fn epoch_that_the_script_stopped_must_have_the_samples_of_its_steps() {
    let order = SampleOrder::new(7, EpochIndex(1), SAMPLES);
    let hashes = (0..60).map(|position| sample_hash(order.sample_at(position)));
    let mut cut = epoch_end(1, 16);
    cut.sums.samples = 60;
    cut.sums.hash_sum = hashes.fold(0, u64::wrapping_add);
    let mut stopped = Ledger {
        batching: Batching::ShortLastBatch { has_sampler: false },
        script_may_stop: true,
        ends: vec![epoch_end(0, 10), cut],
        reached: StepIndex(16),
        ..ledger()
    };
    let audit = stopped.audit().unwrap();
    assert!(audit.is_clean(), "{:?}", audit.findings);
    assert_eq!((audit.proven_epochs, audit.cut_epoch_samples), (1, 60));

    stopped.ends[1].sums.hash_sum ^= 1;
    assert!(stopped.audit().unwrap().findings[0].contains("not each exactly once"));
    stopped.ends.pop();
    assert!(stopped.audit().unwrap().findings[0].contains("is not recorded"));
}
