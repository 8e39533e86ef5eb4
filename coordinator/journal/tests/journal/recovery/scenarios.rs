//! Builds the disks for the recovery test cases: sample logs, and functions that corrupt their
//! files.

use convoy_journal::{Disk, Identity, SimulatedDisk};

use crate::fixture::{
    append_range, entry, hard_state, new_log, open, segment_file, write_snapshot,
};

/// A disk and the expected outcome of recovering it: a summary of the log, or the error message
/// without its advice.
pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) disk: fn() -> SimulatedDisk,
    pub(super) expected: &'static str,
}

pub(super) const fn case(
    name: &'static str,
    disk: fn() -> SimulatedDisk,
    expected: &'static str,
) -> Case {
    Case {
        name,
        disk,
        expected,
    }
}

pub(super) fn standard_log() -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    log.append(Some(hard_state(1, 2, 0)), &[entry(1, 1)], true)
        .unwrap();
    append_range(&mut log, 2, 8, 1);
    disk
}

/// One segment: a hard state at 128 and entry 1 at 176, synced; entries 2 and 3 at 416 and 656, in
/// a write each, not synced.
pub(super) fn unsynced_log() -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    let mut log = new_log(&disk);
    log.append(Some(hard_state(1, 2, 0)), &[entry(1, 1)], true)
        .unwrap();
    for index in 2..=3 {
        log.append(None, &[entry(index, 1)], false).unwrap();
    }
    disk
}

/// The standard log, with commit index 6 and snapshots at entries 3 and 6.
pub(super) fn with_snapshots() -> SimulatedDisk {
    let disk = standard_log();
    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(hard_state(1, 2, 6)), &[], true).unwrap();
    write_snapshot(&disk, 3, 1);
    write_snapshot(&disk, 6, 1);
    disk
}

/// Like `with_snapshots`, but compacted to start at entry 7.
pub(super) fn compacted_log() -> SimulatedDisk {
    let disk = with_snapshots();
    let (mut log, _) = open(&disk).unwrap();
    log.compact(7).unwrap();
    disk
}

pub(super) fn flip_bit(disk: SimulatedDisk, name: &str, byte: u64) -> SimulatedDisk {
    disk.flip_bit(name, byte * 8);
    disk
}

pub(super) fn edit(
    disk: SimulatedDisk,
    name: &str,
    change: impl Fn(&mut Vec<u8>),
) -> SimulatedDisk {
    let mut bytes = disk.contents(name).unwrap();
    change(&mut bytes);
    disk.put(name, &bytes);
    disk
}

pub(super) fn zero_range(disk: SimulatedDisk, name: &str, from: usize, to: usize) -> SimulatedDisk {
    edit(disk, name, |bytes| bytes[from..to].fill(0))
}

pub(super) fn resize(disk: SimulatedDisk, name: &str, length: usize) -> SimulatedDisk {
    edit(disk, name, |bytes| bytes.resize(length, 0))
}

pub(super) fn without_files(disk: SimulatedDisk, names: &[String]) -> SimulatedDisk {
    names.iter().for_each(|name| disk.remove(name).unwrap());
    disk.sync_folder().unwrap();
    disk
}

/// Copies the file `name` from another disk.
pub(super) fn with_file_from(
    disk: SimulatedDisk,
    from: &SimulatedDisk,
    name: &str,
) -> SimulatedDisk {
    disk.put(name, &from.contents(name).unwrap());
    disk
}

/// The standard log just after its third segment was created and before the second was sealed.
pub(super) fn mid_rollover() -> SimulatedDisk {
    let disk = standard_log();
    let disk = zero_range(disk, &segment_file(2), 848, 1024);
    zero_range(disk, &segment_file(3), 128, 1024)
}

pub(super) fn other_replica_log() -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let identity = Identity {
        cluster: 77,
        replica: 9,
    };
    log.initialise(identity).unwrap();
    log.append(Some(hard_state(1, 2, 0)), &[entry(1, 1)], true)
        .unwrap();
    append_range(&mut log, 2, 8, 1);
    disk
}
