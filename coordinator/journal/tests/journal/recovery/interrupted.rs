//! Recovery test cases for operations interrupted by a crash. Each has a name, a disk and the
//! expected outcome. The parent module explains the byte offsets.

use convoy_journal::SimulatedDisk;

use super::scenarios::{
    Case, case, compacted_log, edit, flip_bit, mid_rollover, standard_log, with_file_from,
    with_snapshots, without_files, zero_range,
};
use crate::fixture::{segment_file, snapshot_file, write_snapshot};

pub(super) const CASES: &[Case] = &[
    case(
        "stopped before a new segment was renamed",
        || {
            let disk = standard_log();
            disk.put("log.tmp", &disk.contents(&segment_file(3)).unwrap());
            disk
        },
        "entries 1 to 8, commit 0",
    ),
    case(
        "stopped while a new segment was created",
        || {
            let disk = standard_log();
            disk.put("log.tmp", &[0; 300]);
            disk
        },
        "entries 1 to 8, commit 0",
    ),
    case(
        "stopped before a full segment was sealed",
        mid_rollover,
        "entries 1 to 6, commit 0",
    ),
    case(
        "stopped while a full segment was sealed",
        || {
            let disk = mid_rollover();
            edit(disk, &segment_file(2), |bytes| bytes[850] = 1)
        },
        "entries 1 to 6, commit 0, 3 bytes cut",
    ),
    case(
        "stopped before a full segment was sealed, its last record torn",
        || zero_range(mid_rollover(), &segment_file(2), 700, 848),
        "entries 1 to 5, commit 0, 92 bytes cut",
    ),
    case(
        "a segment has no seal and the next has a record",
        || zero_range(standard_log(), &segment_file(2), 848, 1024),
        "log-00000000000000000002.wal is damaged at byte 848: found zeroes instead of a record, in data that had already \
         been synced to disk",
    ),
    case(
        "stopped in initialise before the rename",
        || {
            let disk = SimulatedDisk::new(1);
            disk.put("log.tmp", &[0; 1024]);
            disk
        },
        "nothing was ever written",
    ),
    case(
        "compacted",
        compacted_log,
        "entries 7 to 8, commit 6, snapshot 6",
    ),
    case(
        "stopped in compaction before any segment was removed",
        || {
            let disk = with_snapshots();
            let compacted = compacted_log();
            with_file_from(disk, &compacted, &segment_file(3))
        },
        "entries 7 to 8, commit 6, snapshot 6",
    ),
    case(
        "stopped in compaction, a later segment was removed and an earlier one was not",
        || {
            let disk = compacted_log();
            with_file_from(disk, &standard_log(), &segment_file(1))
        },
        "entries 7 to 8, commit 6, snapshot 6",
    ),
    case(
        "a segment is missing that compaction would remove",
        || without_files(with_snapshots(), &[segment_file(1)]),
        "log-00000000000000000001.wal is missing (entries 1 to 3 are lost)",
    ),
    case(
        "the record of a compaction was damaged",
        || flip_bit(compacted_log(), &segment_file(3), 660),
        "log-00000000000000000002.wal is missing (entries 1 to 6 are lost)",
    ),
    case(
        "stopped before a snapshot was renamed",
        || {
            let disk = without_files(with_snapshots(), &[snapshot_file(6, 1)]);
            let whole = with_snapshots().contents(&snapshot_file(6, 1)).unwrap();
            disk.put(&format!("{}.0.tmp", snapshot_file(6, 1)), &whole);
            disk
        },
        "entries 1 to 8, commit 6, snapshot 3",
    ),
    case(
        "stopped while a snapshot was written",
        || {
            let disk = standard_log();
            disk.put(&format!("{}.0.tmp", snapshot_file(6, 1)), b"CONVOYSN");
            disk
        },
        "entries 1 to 8, commit 0",
    ),
    case(
        "stopped after a received snapshot was renamed, before the log was told",
        || {
            let disk = standard_log();
            write_snapshot(&disk, 20, 3);
            disk
        },
        "no entries after 20, commit 20, term 3, snapshot 20",
    ),
    case(
        "the same, and the snapshot ends within a log that contradicts it",
        || {
            let disk = standard_log();
            write_snapshot(&disk, 5, 2);
            disk
        },
        "no entries after 5, commit 5, term 2, snapshot 5",
    ),
    case(
        "stopped while the reserve was made",
        || {
            let disk = standard_log();
            disk.put("reserve.tmp", &[0; 100]);
            disk
        },
        "entries 1 to 8, commit 0",
    ),
    case(
        "the reserve has another length than is wanted",
        || {
            let disk = standard_log();
            disk.put("reserve.wal", &[0; 100]);
            disk
        },
        "entries 1 to 8, commit 0",
    ),
];
