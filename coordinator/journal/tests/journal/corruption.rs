//! Exhaustive corruption tests: flips every bit, and resizes or removes every file. Recovery must
//! fail, or treat the change as a torn write; it must never return altered data.

use convoy_journal::{Disk, JournalError, JournalLimits, RecoveredLog, SimulatedDisk};

use crate::fixture::{
    hard_state, meta, new_log_with, open_with, segment_file, sized_entry, snapshot_file,
    write_snapshot,
};

const LIMITS: JournalLimits = JournalLimits {
    segment_bytes: 512,
    reserve_bytes: 0,
    min_free_bytes: 0,
};

/// Three segments with all kinds of records, compacted to begin with entry 2, and a snapshot.
fn sample_disk() -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log_with(&disk, LIMITS);
    for index in 1..=9 {
        let state = Some(hard_state(1, 1, index - 1));
        log.append(state, &[sized_entry(index, 1, 50)], true)
            .unwrap();
    }
    write_snapshot(&disk, 4, 1);
    log.compact(4).unwrap();
    log.append(Some(hard_state(2, 3, 8)), &[sized_entry(9, 2, 30)], true)
        .unwrap();
    disk
}

fn recover(disk: &SimulatedDisk) -> Result<RecoveredLog, JournalError> {
    open_with(disk, LIMITS).map(|(_, recovered)| recovered)
}

/// Copies the disk, so that recovery doesn't modify the original.
fn copy(disk: &SimulatedDisk) -> SimulatedDisk {
    let copy = SimulatedDisk::new(1);
    for name in disk.list().unwrap() {
        copy.put(&name, &disk.contents(&name).unwrap());
    }
    copy
}

#[test]
fn every_bit_flip_is_rejected_harmless_or_a_torn_tail() {
    let disk = sample_disk();
    let original = recover(&copy(&disk)).unwrap();
    assert_eq!(original.snapshot, Some(meta(4, 1)));
    let (mut rejected, mut torn, mut harmless) = (0, 0, 0);
    for name in disk.list().unwrap() {
        let bits = disk.contents(&name).unwrap().len() as u64 * 8;
        for bit in 0..bits {
            let damaged = copy(&disk);
            damaged.flip_bit(&name, bit);
            match recover(&damaged) {
                Err(_) => rejected += 1,
                Ok(recovered) if recovered.entries == original.entries => {
                    harmless += 1;
                    assert_eq!(
                        recovered.hard_state, original.hard_state,
                        "{name}, bit {bit}"
                    );
                }
                Ok(recovered) => {
                    // Only the last records of the last segment can look like a torn write.
                    torn += 1;
                    assert!(recovered.torn_bytes > 0, "{name}, bit {bit}");
                    assert_eq!(
                        recovered.entries[..5],
                        original.entries[..5],
                        "{name}, bit {bit}"
                    );
                    assert!(name > segment_file(3), "{name}, bit {bit}");
                }
            }
        }
    }
    assert!(
        rejected > 8_000 && torn > 100 && harmless > 500,
        "{rejected} {torn} {harmless}"
    );
}

#[test]
fn every_wrong_file_length_is_rejected() {
    let disk = sample_disk();
    for name in disk.list().unwrap() {
        let original = disk.contents(&name).unwrap();
        for length in (0..original.len() + 16).filter(|length| *length != original.len()) {
            let damaged = copy(&disk);
            let mut bytes = original.clone();
            bytes.resize(length, 0);
            damaged.put(&name, &bytes);
            assert!(recover(&damaged).is_err(), "{name} with {length} bytes");
        }
    }
}

#[test]
fn every_missing_file_is_refused() {
    let disk = sample_disk();
    let names = disk.list().unwrap();
    assert!(
        names.len() > 3 && names.contains(&snapshot_file(4, 1)),
        "{names:?}"
    );
    for name in names {
        let damaged = copy(&disk);
        damaged.remove(&name).unwrap();
        let error = recover(&damaged).unwrap_err().to_string();
        assert!(
            error.contains("missing") || error.contains("no readable snapshot"),
            "{name}: {error}"
        );
    }
}
