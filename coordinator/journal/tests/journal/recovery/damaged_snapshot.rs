//! Recovery test cases for corrupt, truncated, renamed and missing snapshots. Each has a name, a
//! disk and the expected outcome.

use convoy_journal::Disk;

use super::scenarios::{
    Case, case, compacted_log, edit, flip_bit, resize, with_snapshots, without_files,
};
use crate::fixture::{snapshot_file, write_snapshot};

pub(super) const CASES: &[Case] = &[
    case(
        "the newest of two snapshots is damaged and the log reaches back to the other",
        || flip_bit(with_snapshots(), &snapshot_file(6, 1), 100),
        "entries 1 to 8, commit 6, snapshot 3, set aside snapshot-00000000000000000006-00000000000000000001.bin",
    ),
    case(
        "both snapshots are damaged",
        || {
            let disk = flip_bit(with_snapshots(), &snapshot_file(6, 1), 100);
            flip_bit(disk, &snapshot_file(3, 1), 100)
        },
        "snapshot-00000000000000000006-00000000000000000001.bin is damaged at byte 80: checksum mismatch in a chunk",
    ),
    case(
        "the newest snapshot is damaged and the log begins after the other",
        || flip_bit(compacted_log(), &snapshot_file(6, 1), 100),
        "snapshot-00000000000000000006-00000000000000000001.bin is damaged at byte 80: checksum mismatch in a chunk",
    ),
    case(
        "the only snapshot is damaged",
        || {
            let disk = flip_bit(with_snapshots(), &snapshot_file(6, 1), 100);
            without_files(disk, &[snapshot_file(3, 1)])
        },
        "snapshot-00000000000000000006-00000000000000000001.bin is damaged at byte 80: checksum mismatch in a chunk",
    ),
    case(
        "the snapshot's header is damaged",
        || flip_bit(compacted_log(), &snapshot_file(6, 1), 60),
        "snapshot-00000000000000000006-00000000000000000001.bin is damaged at byte 0: checksum mismatch in the snapshot's \
         header",
    ),
    case(
        "the length in the snapshot's header is damaged",
        || edit(compacted_log(), &snapshot_file(6, 1), |bytes| bytes[19] = 1),
        "snapshot-00000000000000000006-00000000000000000001.bin is damaged at byte 16: the header must be 56 to 8248 bytes \
         long (got 16777296)",
    ),
    case(
        "the snapshot's trailer is damaged",
        || flip_bit(compacted_log(), &snapshot_file(6, 1), 120),
        "snapshot-00000000000000000006-00000000000000000001.bin is damaged at byte 112: the trailer is missing: the file is \
         truncated, or its end is damaged",
    ),
    case(
        "the snapshot was cut",
        || resize(compacted_log(), &snapshot_file(6, 1), 130),
        "snapshot-00000000000000000006-00000000000000000001.bin is damaged at byte 106: the trailer is missing: the file is \
         truncated, or its end is damaged",
    ),
    case(
        "the snapshot was cut in its header",
        || resize(compacted_log(), &snapshot_file(6, 1), 79),
        "snapshot-00000000000000000006-00000000000000000001.bin was truncated or extended: it is 79 bytes long and should \
         be 80",
    ),
    case(
        "the snapshot is empty",
        || resize(compacted_log(), &snapshot_file(6, 1), 0),
        "snapshot-00000000000000000006-00000000000000000001.bin was truncated or extended: it is 0 bytes long and should be \
         80",
    ),
    case(
        "bytes were taken out of the snapshot's middle",
        || {
            edit(compacted_log(), &snapshot_file(6, 1), |bytes| {
                drop(bytes.drain(90..98))
            })
        },
        "snapshot-00000000000000000006-00000000000000000001.bin was truncated or extended: it is 128 bytes long and should \
         be 136",
    ),
    case(
        "the snapshot is no snapshot",
        || {
            edit(compacted_log(), &snapshot_file(6, 1), |bytes| {
                bytes[..8].fill(0)
            })
        },
        "snapshot-00000000000000000006-00000000000000000001.bin is damaged or is not a Convoy snapshot: it begins with [00, \
         00, 00, 00, 00, 00, 00, 00] instead of [43, 4f, 4e, 56, 4f, 59, 53, 4e]",
    ),
    case(
        "the snapshot is of a later release, and an older one is no replacement",
        || edit(with_snapshots(), &snapshot_file(6, 1), |bytes| bytes[8] = 2),
        "snapshot-00000000000000000006-00000000000000000001.bin has format version 2, but this release reads version 1",
    ),
    case(
        "the snapshot was renamed",
        || {
            let disk = compacted_log();
            disk.rename(&snapshot_file(6, 1), &snapshot_file(7, 1))
                .unwrap();
            disk
        },
        "snapshot-00000000000000000007-00000000000000000001.bin is damaged at byte 24: the file was renamed: its header is \
         for entry 6 of term 1",
    ),
    case(
        "all snapshots are missing and the log was compacted",
        || without_files(compacted_log(), &[snapshot_file(3, 1), snapshot_file(6, 1)]),
        "no readable snapshot covers the Raft log up to entry 6 (there is none at all)",
    ),
    case(
        "the newest snapshot is missing and the log was compacted",
        || without_files(compacted_log(), &[snapshot_file(6, 1)]),
        "no readable snapshot covers the Raft log up to entry 6 (the newest is \
         snapshot-00000000000000000003-00000000000000000001.bin)",
    ),
    case(
        "the newest snapshot is missing and the log reaches back",
        || without_files(with_snapshots(), &[snapshot_file(6, 1)]),
        "entries 1 to 8, commit 6, snapshot 3",
    ),
    case(
        "a snapshot contradicts committed entries",
        || {
            let disk = without_files(with_snapshots(), &[snapshot_file(6, 1)]);
            write_snapshot(&disk, 5, 4);
            disk
        },
        "snapshot-00000000000000000005-00000000000000000004.bin is damaged at byte 0: it ends with entry 5 of term 4, which \
         conflicts with the committed entry in the log",
    ),
];
