//! Tests of the log's API: append, compaction, snapshot installation, invalid calls and fatal
//! errors.

use std::sync::Arc;

use convoy_journal::{Disk, Entry, HardState, Journal, JournalError, Position, SimulatedDisk};

use crate::fixture::{
    IDENTITY, LIMITS, Log, append_range, at, entry, hard_state, new_log, open, segment_file,
    sized_entry, write_snapshot,
};

fn positions(entries: &[Entry]) -> Vec<(u64, u64)> {
    entries
        .iter()
        .map(|entry| (entry.index, entry.term))
        .collect()
}

#[test]
fn identity_and_synced_appends_are_recovered() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    let entries = [entry(1, 1), sized_entry(2, 1, 0), entry(3, 2)];
    log.append(Some(hard_state(2, 3, 1)), &entries, true)
        .unwrap();
    let (_, recovered) = open(&disk.crash()).unwrap();
    assert_eq!(recovered.identity, Some(IDENTITY));
    assert_eq!(recovered.hard_state, hard_state(2, 3, 1));
    assert_eq!(recovered.entries, entries);
    assert_eq!((recovered.start, recovered.last()), (at(0, 0), at(3, 2)));
    assert_eq!((recovered.snapshot, recovered.torn_bytes), (None, 0));
}

#[test]
fn batch_costs_one_write_and_one_sync_and_a_no_op_costs_none() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    let count = |disk: &SimulatedDisk| (disk.changes(), disk.syncs());
    let before = count(&disk);
    let batch: Vec<Entry> = (1..=8).map(|index| sized_entry(index, 1, 10)).collect();
    log.append(Some(hard_state(1, 1, 3)), &batch, true).unwrap();
    assert_eq!(count(&disk), (before.0 + 2, before.1 + 1));
    log.append(Some(hard_state(1, 1, 3)), &[], true).unwrap();
    assert_eq!(count(&disk), (before.0 + 2, before.1 + 1));
    log.append(None, &[sized_entry(9, 1, 10)], false).unwrap();
    log.append(None, &[sized_entry(10, 1, 10)], false).unwrap();
    assert_eq!(disk.syncs(), before.1 + 1);
    log.append(None, &[], true).unwrap();
    assert_eq!(disk.syncs(), before.1 + 2);
}

#[test]
fn conflicting_entry_truncates_the_log() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    append_range(&mut log, 1, 7, 1);
    log.append(Some(hard_state(2, 0, 1)), &[entry(3, 2), entry(4, 2)], true)
        .unwrap();
    let expected = [(1, 1), (2, 1), (3, 2), (4, 2)];
    let (mut log, recovered) = open(&disk.crash()).unwrap();
    assert_eq!(positions(&recovered.entries), expected);
    log.append(None, &[entry(2, 2)], true).unwrap();
    drop(log);
}

#[test]
fn batch_larger_than_a_segment_spans_several() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    let batch: Vec<Entry> = (1..=20).map(|index| entry(index, 1)).collect();
    log.append(Some(hard_state(1, 1, 20)), &batch, true)
        .unwrap();
    assert_eq!(disk.list().unwrap().len(), 7);
    let (_, recovered) = open(&disk.crash()).unwrap();
    assert_eq!(recovered.entries, batch);
    assert_eq!(recovered.hard_state.commit, 20);
}

#[test]
fn longest_entry_fits_and_one_byte_more_is_refused() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    let max_bytes = LIMITS.max_entry_bytes() as usize;
    for index in 1..=3 {
        log.append(None, &[sized_entry(index, 1, max_bytes)], true)
            .unwrap();
    }
    let error = log
        .append(None, &[sized_entry(4, 1, max_bytes + 1)], true)
        .unwrap_err();
    assert!(
        error
            .to_string()
            .contains("entry 4 is too large: 825 bytes (the limit is 824)"),
        "{error}"
    );
    let (_, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.entries.len(), 3);
}

#[test]
fn compaction_removes_whole_segments_and_keeps_later_entries() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    append_range(&mut log, 1, 8, 1);
    log.append(Some(hard_state(1, 0, 8)), &[], true).unwrap();
    write_snapshot(&disk, 8, 1);
    let before = log.bytes();
    log.compact(3).unwrap();
    assert_eq!(log.bytes(), before, "no segment could go");
    log.compact(6).unwrap();
    assert!(log.bytes() < before);
    assert!(disk.contents(&segment_file(1)).is_none() && disk.contents(&segment_file(2)).is_some());
    let (mut log, recovered) = open(&disk.crash()).unwrap();
    assert_eq!(recovered.start, at(5, 1));
    assert_eq!(positions(&recovered.entries), [(6, 1), (7, 1), (8, 1)]);
    log.compact(2).unwrap();
    append_range(&mut log, 9, 9, 1);
}

#[test]
fn log_restarts_after_an_installed_snapshot() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    append_range(&mut log, 1, 5, 1);
    write_snapshot(&disk, 30, 4);
    log.restart_after(at(30, 4)).unwrap();
    log.append(Some(hard_state(4, 0, 30)), &[entry(31, 4)], true)
        .unwrap();
    assert!(
        disk.contents(&segment_file(1)).is_none(),
        "it holds nothing more"
    );
    let (_, recovered) = open(&disk.crash()).unwrap();
    assert_eq!(recovered.start, at(30, 4));
    assert_eq!(positions(&recovered.entries), [(31, 4)]);
    assert_eq!(recovered.hard_state, hard_state(4, 0, 30));
}

#[test]
fn entries_after_a_matching_snapshot_are_kept() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    append_range(&mut log, 1, 5, 1);
    write_snapshot(&disk, 4, 1);
    log.restart_after(at(4, 1)).unwrap();
    let (mut log, recovered) = open(&disk.crash()).unwrap();
    assert_eq!((recovered.start, recovered.last()), (at(4, 1), at(5, 1)));
    log.restart_after(at(4, 1)).unwrap();
}

#[test]
fn interrupted_snapshot_install_is_completed_by_the_next_write() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    append_range(&mut log, 1, 5, 1);
    write_snapshot(&disk, 30, 4);
    drop(log);
    let (mut log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.last(), at(30, 4));
    assert_eq!(recovered.hard_state, hard_state(4, 0, 30));
    log.restart_after(at(30, 4)).unwrap();
    log.append(Some(hard_state(5, 1, 31)), &[entry(31, 5)], true)
        .unwrap();
    let (_, recovered) = open(&disk.crash()).unwrap();
    assert_eq!(positions(&recovered.entries), [(31, 5)]);
    assert_eq!(recovered.start, at(30, 4));
}

/// Rewriting a torn record at the same offset must not make the stale record after it valid again.
#[test]
fn record_after_a_torn_one_is_never_resurrected() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    log.append(None, &[sized_entry(1, 1, 40)], false).unwrap();
    log.append(None, &[sized_entry(2, 1, 40)], false).unwrap();
    drop(log);
    // The first of the two writes was lost, the second was not.
    let mut bytes = disk.contents(&segment_file(1)).unwrap();
    bytes[128..208].fill(0);
    disk.put(&segment_file(1), &bytes);
    let (mut log, recovered) = open(&disk).unwrap();
    assert_eq!((recovered.entries.len(), recovered.torn_bytes), (0, 160));
    log.append(None, &[sized_entry(1, 1, 40)], true).unwrap();
    let (_, recovered) = open(&disk.crash()).unwrap();
    assert_eq!(positions(&recovered.entries), [(1, 1)]);
}

/// This holds even if the record's own checksums are valid and the new predecessor has the same
/// length.
#[test]
fn record_chained_to_a_different_predecessor_is_discarded() {
    let write = |first: Entry| {
        let disk = SimulatedDisk::new(1);
        let mut log = new_log(&disk);
        log.append(None, &[first], false).unwrap();
        log.append(None, &[sized_entry(2, 1, 40)], false).unwrap();
        disk.contents(&segment_file(1)).unwrap()
    };
    let old = write(sized_entry(1, 1, 40));
    let mut bytes = write(Entry {
        data: vec![9; 40],
        ..sized_entry(1, 1, 40)
    });
    bytes[208..288].copy_from_slice(&old[208..288]);
    let disk = SimulatedDisk::new(1);
    disk.put(&segment_file(1), &bytes);
    let (_, recovered) = open(&disk).unwrap();
    assert_eq!(positions(&recovered.entries), [(1, 1)]);
    assert_eq!(recovered.entries[0].data, [9; 40]);
    assert_eq!(recovered.torn_bytes, 80);
}

/// The next process can read the unsynced writes of a killed one, so it must sync them before
/// reporting them.
#[test]
fn recovered_state_is_durable() {
    for seed in 0..100 {
        let disk = SimulatedDisk::new(seed);
        let mut log = new_log(&disk);
        log.append(Some(hard_state(1, 2, 0)), &[entry(1, 1)], false)
            .unwrap();
        drop(log);
        let (_, recovered) = open(&disk).unwrap();
        let (_, after_crash) = open(&disk.crash()).unwrap();
        assert_eq!(recovered, after_crash, "seed {seed}");
    }
}

#[test]
fn failed_sync_is_fatal_and_closes_the_log() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    log.append(None, &[entry(1, 1)], true).unwrap();
    disk.fail_sync_after(Some(0));
    let error = log.append(None, &[entry(2, 1)], true).unwrap_err();
    assert!(error.is_fatal() && !error.is_full(), "{error}");
    assert!(
        error
            .to_string()
            .starts_with(&format!("cannot sync {}", segment_file(1))),
        "{error}"
    );
    assert_poisoned(&mut log);
    let (_, recovered) = open(&disk.crash()).unwrap();
    assert_eq!(recovered.entries[0], entry(1, 1));
}

#[test]
fn failed_write_is_fatal_and_closes_the_log() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    disk.fail_write_after(Some(0));
    let error = log.append(None, &[entry(1, 1)], true).unwrap_err();
    assert!(error.is_fatal(), "{error}");
    assert_poisoned(&mut log);
}

#[test]
fn every_failed_sync_during_rollover_is_fatal() {
    for syncs in 0..3 {
        let disk = SimulatedDisk::new(syncs);
        let mut log = new_log(&disk);
        append_range(&mut log, 1, 3, 1);
        disk.fail_sync_after(Some(syncs));
        let error = log.append(None, &[entry(4, 1)], false).unwrap_err();
        assert!(error.is_fatal(), "{syncs}: {error}");
        assert_poisoned(&mut log);
        let (_, recovered) = open(&disk.crash()).unwrap();
        assert_eq!(recovered.entries.len(), 3);
    }
}

fn assert_poisoned(log: &mut Log) {
    let errors = [
        log.append(None, &[], false).unwrap_err(),
        log.compact(2).unwrap_err(),
        log.restart_after(at(9, 9)).unwrap_err(),
        log.initialise(IDENTITY).unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(error, JournalError::Poisoned { .. }) && error.is_fatal());
    }
    assert!(log.disk_space().is_err());
}

#[test]
fn log_must_be_initialised_exactly_once() {
    let disk = SimulatedDisk::new(1);
    let (mut log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.identity, None);
    assert!(log.append(None, &[entry(1, 1)], true).is_err());
    log.initialise(IDENTITY).unwrap();
    let error = log.initialise(IDENTITY).unwrap_err();
    assert!(
        matches!(error, JournalError::AlreadyInitialised { .. }),
        "{error}"
    );
    log.append(None, &[entry(1, 1)], true).unwrap();
}

type Operation = fn(&mut Log) -> Result<(), JournalError>;

/// Each case starts from entries 1 to 5 of term 2, commit index 3, a snapshot at 3, and a vote for
/// replica 1 in term 3.
#[test]
fn invalid_calls_are_rejected_and_change_nothing() {
    let cases: [(&str, Operation); 14] = [
        ("is out of sequence: expected an index from 1 to 6", |log| {
            log.append(None, &[entry(7, 3)], true)
        }),
        (
            "entry 3 is committed and cannot be replaced (the commit index is 3)",
            |log| log.append(None, &[entry(3, 3)], true),
        ),
        ("entry 6 has term 1, below its predecessor's 2", |log| {
            log.append(None, &[entry(6, 1)], true)
        }),
        ("cannot follow", |log| {
            log.append(None, &[entry(6, 3), entry(8, 3)], true)
        }),
        ("cannot follow", |log| {
            log.append(None, &[entry(6, 4), entry(7, 3)], true)
        }),
        ("in a log that ends with 5", |log| {
            log.append(Some(hard_state(3, 1, 6)), &[], true)
        }),
        ("in a log that ends with 4", |log| {
            log.append(Some(hard_state(3, 1, 5)), &[entry(4, 3)], true)
        }),
        ("cannot follow HardState", |log| {
            log.append(Some(hard_state(2, 1, 3)), &[], true)
        }),
        ("cannot follow HardState", |log| {
            log.append(Some(hard_state(3, 2, 3)), &[], true)
        }),
        ("cannot follow HardState", |log| {
            log.append(Some(hard_state(3, 1, 2)), &[], true)
        }),
        ("entries up to 3 are committed", |log| {
            log.restart_after(at(2, 2))
        }),
        ("entries up to 3 are committed", |log| {
            log.restart_after(at(3, 9))
        }),
        ("an entry that no snapshot contains", |log| {
            log.restart_after(at(9, 9))
        }),
        ("an entry that no snapshot contains", |log| log.compact(5)),
    ];
    for (expected, operation) in cases {
        let disk = SimulatedDisk::new(1);
        let mut log = new_log(&disk);
        append_range(&mut log, 1, 5, 2);
        let state: HardState = hard_state(3, 1, 3);
        log.append(Some(state), &[], true).unwrap();
        write_snapshot(&disk, 3, 2);
        let before = crate::fixture::all_files(&disk);
        let error = operation(&mut log).unwrap_err();
        assert!(matches!(error, JournalError::Misuse { .. }), "{error}");
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(crate::fixture::all_files(&disk), before, "{expected}");
        append_range(&mut log, 6, 6, 3);
    }
}

#[test]
fn invalid_limits_are_rejected() {
    for (segment_bytes, reserve_bytes) in [(511, 0), (1 << 31, 0), (1024, 100)] {
        let limits = convoy_journal::JournalLimits {
            segment_bytes,
            reserve_bytes,
            ..LIMITS
        };
        let opened = Journal::open(Arc::new(SimulatedDisk::new(1)), limits);
        assert!(matches!(opened, Err(JournalError::Misuse { .. })));
    }
    let position: Position = at(1, 1);
    assert_eq!(position.index, 1);
    assert!(SimulatedDisk::new(1).list().unwrap().is_empty());
}

/// Also covers the background preallocation of segments.
#[test]
fn log_of_several_segments_is_recovered_from_a_real_disk() {
    let folder = tempfile::tempdir().unwrap();
    let limits = convoy_journal::JournalLimits {
        segment_bytes: 1 << 20,
        reserve_bytes: 4096,
        min_free_bytes: 0,
    };
    let open = || {
        let disk = Arc::new(convoy_journal::RealDisk::open(folder.path()).unwrap());
        let (log, recovered) = Journal::open(Arc::clone(&disk), limits).unwrap();
        (disk, log, recovered)
    };
    let (disk, mut log, _) = open();
    log.initialise(IDENTITY).unwrap();
    let batch = |first: u64| -> Vec<Entry> {
        (first..first + 64)
            .map(|index| sized_entry(index, 1, 1000))
            .collect()
    };
    for first in (1..).step_by(64).take(50) {
        log.append(Some(hard_state(1, 1, first - 1)), &batch(first), true)
            .unwrap();
    }
    assert!(log.disk_space().unwrap().is_enough());
    drop((disk, log));
    let (disk, _, recovered) = open();
    assert_eq!(recovered.entries.len(), 3200);
    assert_eq!(recovered.entries[3100..3136], batch(3101)[..36]);
    let mut names = disk.list().unwrap();
    names.sort();
    assert_eq!(names.len(), 5, "{names:?}");
    assert_eq!(names[4], "reserve.wal");
}
