//! Tests of the log on a disk that fills up. Client writes are rejected first, Raft's own writes
//! continue in the reserve segment, reads always work, and the log recovers once space is freed.

use convoy_journal::{Disk, JournalLimits, SimulatedDisk};

use crate::fixture::{
    all_files, append_range, entry, hard_state, new_log_with, open_with, write_snapshot,
};

const LIMITS: JournalLimits = JournalLimits {
    segment_bytes: 1024,
    reserve_bytes: 512,
    min_free_bytes: 1500,
};

/// Entries of 200 bytes that fit into the reserve.
const RESERVE_ENTRIES: u64 = 1;

#[test]
fn low_space_is_reported_while_the_reserve_is_still_unused() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log_with(&disk, LIMITS);
    assert!(log.disk_space().unwrap().is_enough());
    disk.set_capacity(Some(4096));
    let space = log.disk_space().unwrap();
    assert!(space.is_enough(), "{space}");

    append_range(&mut log, 1, 7, 1);
    let space = log.disk_space().unwrap();
    assert!(!space.is_enough());
    assert_eq!(space.reserve_bytes, 512);
    assert_eq!(
        space.to_string(),
        "only 512 bytes are free on the disk of the data folder; writes are refused below 1500 bytes"
    );
}

#[test]
fn full_disk_uses_the_reserve_then_fails_until_space_is_freed() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log_with(&disk, LIMITS);
    append_range(&mut log, 1, 3, 1);
    disk.set_capacity(Some(1024 + 512));
    assert!(!log.disk_space().unwrap().is_enough());

    // The next segment comes from the reserve.
    append_range(&mut log, 4, 3 + RESERVE_ENTRIES, 1);
    let space = log.disk_space().unwrap();
    assert_eq!((space.free_bytes, space.reserve_bytes), (0, 0));
    assert!(
        space
            .to_string()
            .contains("the 512 bytes reserved for emergencies are down to 0"),
        "{space}"
    );

    // The reserve is full too: appends fail, but change nothing and are not fatal.
    let before = all_files(&disk);
    let next = [entry(4 + RESERVE_ENTRIES, 1)];
    for _ in 0..2 {
        let error = log.append(None, &next, true).unwrap_err();
        assert!(error.is_full() && !error.is_fatal(), "{error}");
        assert!(
            error
                .to_string()
                .contains("1024 bytes are needed and 0 are free"),
            "{error}"
        );
        assert_eq!(all_files(&disk), before);
    }

    // The existing entries can still be recovered.
    let (_, recovered) = open_with(&disk, LIMITS).unwrap();
    assert_eq!(recovered.entries.len() as u64, 3 + RESERVE_ENTRIES);

    disk.set_capacity(Some(10_000));
    let space = log.disk_space().unwrap();
    assert!(space.is_enough(), "{space}");
    assert_eq!(space.reserve_bytes, 512);
    log.append(Some(hard_state(1, 0, 4)), &next, true).unwrap();
    let (_, recovered) = open_with(&disk.crash(), LIMITS).unwrap();
    assert_eq!(recovered.entries.len() as u64, 4 + RESERVE_ENTRIES);
}

#[test]
fn compaction_works_on_a_full_disk_and_frees_space() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log_with(&disk, LIMITS);
    append_range(&mut log, 1, 8, 1);
    log.append(Some(hard_state(1, 0, 8)), &[], true).unwrap();
    write_snapshot(&disk, 8, 1);
    let files = all_files(&disk);
    let used_bytes = files.iter().map(|(_, bytes)| bytes.len() as u64).sum();
    disk.set_capacity(Some(used_bytes));
    assert_eq!(log.disk_space().unwrap().free_bytes, 0);

    log.compact(9).unwrap();
    // The simulated disk frees a file only when its removal is durable.
    disk.sync_folder().unwrap();
    let space = log.disk_space().unwrap();
    assert_eq!(space.free_bytes, 2 * LIMITS.segment_bytes);
    assert!(space.is_enough(), "{space}");

    // These entries need more than the reserve and the rest of the newest segment.
    append_range(&mut log, 9, 14, 1);
    let space = log.disk_space().unwrap();
    assert_eq!(space.reserve_bytes, LIMITS.reserve_bytes);
    let (_, recovered) = open_with(&disk.crash(), LIMITS).unwrap();
    assert_eq!((recovered.start.index, recovered.last().index), (8, 14));
}

#[test]
fn log_opens_on_a_full_disk() {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log_with(&disk, LIMITS);
    log.append(None, &[entry(1, 1)], false).unwrap();
    drop(log);
    let disk = disk.crash();
    disk.set_capacity(Some(0));
    let (mut log, _) = open_with(&disk, LIMITS).unwrap();
    assert!(!log.disk_space().unwrap().is_enough());
}

#[test]
fn initialise_fails_on_a_full_disk_and_can_be_retried() {
    let disk = SimulatedDisk::new(1);
    disk.set_capacity(Some(1000));
    let (mut log, _) = open_with(&disk, LIMITS).unwrap();
    let error = log.initialise(crate::fixture::IDENTITY).unwrap_err();
    assert!(error.is_full(), "{error}");
    disk.set_capacity(Some(1024));
    log.initialise(crate::fixture::IDENTITY).unwrap();
    assert_eq!(log.disk_space().unwrap().reserve_bytes, 0);
    disk.set_capacity(None);
    assert!(log.disk_space().unwrap().is_enough());
    append_range(&mut log, 1, 4, 1);
}
