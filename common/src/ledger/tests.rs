use super::*;
use crate::order::sample_hash;

const SAMPLES: u64 = 100;

fn generation(number: u64, parent: u64, start: u64) -> LedgerGeneration {
    LedgerGeneration {
        number: Generation(number),
        parent: Generation(parent),
        start: StepIndex(start),
        restored: None,
        reached: None,
    }
}

fn end(epoch: u32, step: u64) -> LedgerEpoch {
    LedgerEpoch {
        step: StepIndex(step),
        sums: EpochSums {
            epoch: EpochIndex(epoch),
            samples: SAMPLES,
            hash_sum: dataset_hash_sum(SAMPLES),
        },
    }
}

/// Two epochs of ten steps, with a loss after 4 steps, and one step of which only the newest generation's doing counts.
fn ledger() -> Ledger {
    Ledger {
        fork: None,
        comparable_until: None,
        samples: SAMPLES,
        is_of_entries: false,
        may_end_early: false,
        global_batch: 10,
        data_shards: 2,
        epochs: 2,
        generations: vec![
            generation(1, 0, 0),
            generation(2, 1, 4),
            generation(3, 2, 15),
        ],
        forgotten_epochs: 0,
        ends: vec![end(0, 10), end(1, 20)],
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
fn job_may_be_finished_before_its_last_epoch_only_where_its_spec_lets_it() {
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
    let unasked = Ledger {
        may_end_early: false,
        ..early
    };
    for ledger in [within_an_epoch, unasked] {
        let found = findings(&ledger);
        assert!(found.contains("its 5 epochs have 50"), "{found}");
    }
}

#[test]
fn whole_history_is_proven_with_its_parts() {
    let audit = ledger().audit().unwrap();
    assert!(audit.is_clean(), "{:?}", audit.findings);
    assert_eq!(
        (audit.proven_epochs, audit.proven_samples),
        (2, 2 * SAMPLES)
    );
    let parts: Vec<_> = audit
        .history
        .iter()
        .map(|part| (part.generation.0, part.start.0, part.end.0))
        .collect();
    assert_eq!(parts, [(1, 0, 4), (2, 4, 15), (3, 15, 20)]);
    assert_eq!((audit.rework_steps, audit.restores), (0, 0));
}

#[test]
fn what_was_abandoned_is_rework_and_no_part_of_the_history() {
    let mut ledger = ledger();
    let mut point = generation(3, 1, 10);
    point.restored = Some("nobody is left".to_owned());
    point.reached = Some(StepIndex(17));
    ledger.generations = vec![
        generation(1, 0, 0),
        generation(2, 1, 12),
        point,
        generation(4, 3, 10),
    ];
    let audit = ledger.audit().unwrap();
    assert!(audit.is_clean(), "{:?}", audit.findings);
    assert_eq!(audit.abandoned, [Generation(2)]);
    assert_eq!((audit.rework_steps, audit.restores), (7, 1));
    let parts: Vec<_> = audit
        .history
        .iter()
        .map(|part| (part.generation.0, part.end.0))
        .collect();
    assert_eq!(parts, [(1, 10), (4, 20)]);
}

#[test]
fn sample_that_was_counted_twice_is_found() {
    let mut ledger = ledger();
    ledger.ends[1].sums.samples += 1;
    ledger.ends[1].sums.hash_sum = ledger.ends[1].sums.hash_sum.wrapping_add(sample_hash(7));
    assert_eq!(
        findings(&ledger),
        "epoch 1 took 101 samples of 100: some were counted more than once"
    );
}

#[test]
fn sample_that_was_left_out_is_found() {
    let mut ledger = ledger();
    ledger.ends[0].sums.samples -= 1;
    assert_eq!(
        findings(&ledger),
        "epoch 0 took 99 samples of 100: some were left out"
    );
}

#[test]
fn sample_that_took_the_place_of_another_is_found() {
    let mut ledger = ledger();
    let swapped = sample_hash(7).wrapping_sub(sample_hash(8));
    ledger.ends[0].sums.hash_sum = ledger.ends[0].sums.hash_sum.wrapping_add(swapped);
    assert!(
        findings(&ledger)
            .starts_with("epoch 0 took as many samples as there are, but not each once")
    );
}

#[test]
fn epoch_that_is_missing_or_there_twice_is_found() {
    let mut missing = ledger();
    missing.ends.remove(0);
    assert_eq!(
        findings(&missing),
        "the end of epoch 0 is recorded 0 times instead of once"
    );
    let mut twice = ledger();
    twice.ends.push(end(1, 20));
    assert_eq!(
        findings(&twice),
        "the end of epoch 1 is recorded 2 times instead of once"
    );
}

#[test]
fn history_that_does_not_begin_at_the_beginning_is_found() {
    let mut ledger = ledger();
    ledger.generations.remove(0);
    assert_eq!(
        findings(&ledger),
        "generation 2 continues generation 1, of which nothing is known"
    );
    ledger.generations = vec![generation(1, 0, 3)];
    assert!(findings(&ledger).contains("begins with generation 1 after 3 steps"));
}

#[test]
fn generation_that_begins_after_its_child_is_found() {
    let mut ledger = ledger();
    ledger.generations[1].start = StepIndex(16);
    assert!(
        findings(&ledger).contains("generation 2 begins after 16 steps"),
        "{}",
        findings(&ledger)
    );
}

#[test]
fn job_that_ended_early_is_found_and_one_that_goes_on_is_not() {
    let mut ledger = ledger();
    ledger.reached = StepIndex(18);
    ledger.ends.pop();
    assert_eq!(
        findings(&ledger),
        "the job is finished after 18 steps, its 2 epochs have 20"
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
fn job_that_did_not_begin_is_clean() {
    let mut ledger = ledger();
    ledger.generations.clear();
    ledger.ends.clear();
    ledger.reached = StepIndex(0);
    ledger.is_finished = false;
    let audit = ledger.audit().unwrap();
    assert!(audit.is_clean() && audit.history.is_empty());
}

#[test]
fn epochs_that_were_forgotten_count_as_the_oldest_that_is_known() {
    let mut long = ledger();
    (long.forgotten_epochs, long.ends) = (1, vec![end(1, 20)]);
    let audit = long.audit().unwrap();
    assert!(audit.is_clean(), "{:?}", audit.findings);
    assert_eq!(
        (audit.proven_epochs, audit.proven_samples),
        (2, 2 * SAMPLES)
    );
    long.forgotten_epochs = 0;
    assert!(findings(&long).contains("the end of epoch 0 is recorded 0 times"));
}

fn restored(number: u64, start: u64, reason: &str) -> LedgerGeneration {
    LedgerGeneration {
        restored: Some(reason.to_owned()),
        reached: Some(StepIndex(start)),
        ..generation(number, 1, start)
    }
}

/// A finished job that adopted the checkpoint after five epochs, with records of these epochs.
fn recovered(epochs: u32, recorded: impl IntoIterator<Item = u32>) -> Ledger {
    let record = |epoch| end(epoch, u64::from(epoch + 1) * 10);
    Ledger {
        epochs,
        generations: vec![generation(1, 0, 0), restored(1_003, 50, RECOVERY_REASON)],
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
    let ledger = recovered(6, [0, 1, 4, 5]);
    assert_eq!(losses_and_violations(&ledger), (2, false));
    assert_eq!(
        findings(&ledger),
        "the records of 2 epochs (from 2 to 3) were lost in a recovery of the cluster"
    );
    assert_eq!(findings(&recovered(6, 0..6)), "");
}

#[test]
fn recovery_excuses_no_other_missing_or_wrong_record() {
    let mut wrong = recovered(6, [0, 1, 4, 5]);
    wrong.ends[2].sums.samples += 1;
    let (before, after) = (recovered(6, [1, 4, 5]), recovered(6, [0, 1, 4]));
    for ledger in [wrong, before, after, recovered(6, [0, 1, 4, 4, 5])] {
        assert_eq!(losses_and_violations(&ledger), (2, true), "{ledger:?}");
    }
}

#[test]
fn lost_records_are_excused_until_their_epochs_are_repeated() {
    for (start, expected) in [(50, (2, false)), (35, (1, true)), (0, (0, true))] {
        let mut ledger = recovered(6, [0, 1, 4, 5]);
        ledger
            .generations
            .push(restored(1_004, start, "all workers were lost"));
        assert_eq!(losses_and_violations(&ledger), expected, "{start}");
    }
}

#[test]
fn each_recovery_loses_its_own_records() {
    let mut ledger = recovered(9, [0, 1, 4, 5, 8]);
    ledger
        .generations
        .push(restored(2_005, 85, RECOVERY_REASON));
    assert_eq!(losses_and_violations(&ledger), (4, false));
}

#[test]
fn records_that_expire_behind_lost_ones_are_no_violation() {
    let mut ledger = recovered(1_100, 100..1_100);
    ledger.forgotten_epochs = 1;
    assert_eq!(losses_and_violations(&ledger), (99, false));
    ledger.ends.remove(0);
    assert_eq!(losses_and_violations(&ledger), (99, true));
}
