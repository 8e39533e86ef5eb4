//! Recovery test cases for torn, corrupt, truncated, swapped and missing log segments. Each has a
//! name, a disk and the expected outcome. The parent module explains the byte offsets.

use convoy_journal::{JournalLimits, SimulatedDisk};

use super::scenarios::{
    Case, case, edit, flip_bit, mid_rollover, other_replica_log, resize, standard_log,
    unsynced_log, with_file_from, with_snapshots, without_files, zero_range,
};
use crate::fixture::{
    LIMITS, append_range, entry, hard_state, new_log, new_log_with, segment_file,
};

pub(super) const CASES: &[Case] = &[
    case("nothing happened", standard_log, "entries 1 to 8, commit 0"),
    case(
        "an empty folder",
        || SimulatedDisk::new(1),
        "nothing was ever written",
    ),
    case(
        "a bit of the last record's payload flipped: it could be torn",
        || flip_bit(standard_log(), &segment_file(3), 500),
        "entries 1 to 7, commit 0, 240 bytes cut",
    ),
    case(
        "a bit of the last record's header flipped",
        || flip_bit(standard_log(), &segment_file(3), 368),
        "entries 1 to 7, commit 0, 240 bytes cut",
    ),
    case(
        "the last record's length flipped beyond the segment",
        || flip_bit(standard_log(), &segment_file(3), 371),
        "entries 1 to 7, commit 0, 240 bytes cut",
    ),
    case(
        "the last record was torn in its middle",
        || zero_range(standard_log(), &segment_file(3), 450, 608),
        "entries 1 to 7, commit 0, 82 bytes cut",
    ),
    case(
        "only the second half of the last record was written",
        || zero_range(standard_log(), &segment_file(3), 368, 450),
        "entries 1 to 7, commit 0, 240 bytes cut",
    ),
    case(
        "the last record was not written at all",
        || zero_range(standard_log(), &segment_file(3), 368, 608),
        "entries 1 to 7, commit 0",
    ),
    case(
        "garbage lies behind the last record",
        || {
            edit(standard_log(), &segment_file(3), |bytes| {
                bytes[608..900].fill(7)
            })
        },
        "entries 1 to 8, commit 0, 292 bytes cut",
    ),
    case(
        "garbage lies at the very end, where no record fits",
        || {
            edit(standard_log(), &segment_file(3), |bytes| {
                bytes[1020..].fill(7)
            })
        },
        "entries 1 to 8, commit 0, 416 bytes cut",
    ),
    case(
        "a torn tail in the only segment",
        || zero_range(unsynced_log(), &segment_file(1), 500, 656),
        "entries 1 to 1, commit 0, 480 bytes cut",
    ),
    case(
        "of two writes that were not synced the first was lost",
        || zero_range(unsynced_log(), &segment_file(1), 416, 656),
        "entries 1 to 1, commit 0, 480 bytes cut",
    ),
    case(
        "the record before two that were not synced is damaged",
        || flip_bit(unsynced_log(), &segment_file(1), 300),
        "log-00000000000000000001.wal is damaged at byte 176: checksum mismatch in a record's payload, in data that had \
         already been synced to disk (entries 1 to 3 are lost)",
    ),
    case(
        "a record was damaged after a later one was synced",
        || flip_bit(standard_log(), &segment_file(3), 200),
        "log-00000000000000000003.wal is damaged at byte 128: checksum mismatch in a record's payload, in data that had \
         already been synced to disk (entries 7 to 8 are lost)",
    ),
    case(
        "a record's header was damaged after a later one was synced",
        || flip_bit(standard_log(), &segment_file(3), 140),
        "log-00000000000000000003.wal is damaged at byte 128: checksum mismatch in a record's header, in data that had \
         already been synced to disk (entries 7 to 8 are lost)",
    ),
    case(
        "a record was zeroed after a later one was synced",
        || zero_range(standard_log(), &segment_file(3), 128, 368),
        "log-00000000000000000003.wal is damaged at byte 128: found zeroes instead of a record, in data that had already \
         been synced to disk (entries 7 to 8 are lost)",
    ),
    case(
        "a record in a middle segment was damaged",
        || flip_bit(standard_log(), &segment_file(2), 400),
        "log-00000000000000000002.wal is damaged at byte 368: checksum mismatch in a record's payload, in data that had \
         already been synced to disk (entries 5 to 6 are lost)",
    ),
    case(
        "the last entry of a middle segment and its seal were zeroed",
        || zero_range(standard_log(), &segment_file(2), 608, 1024),
        "log-00000000000000000002.wal is damaged at byte 608: found zeroes instead of a record, in data that had already \
         been synced to disk (entry 6 is lost)",
    ),
    case(
        "the hard state in the first segment was damaged",
        || flip_bit(standard_log(), &segment_file(1), 160),
        "log-00000000000000000001.wal is damaged at byte 128: checksum mismatch in a record's payload, in data that had \
         already been synced to disk (entries 1 to 3 are lost)",
    ),
    case(
        "the seal of a middle segment was damaged",
        || flip_bit(standard_log(), &segment_file(2), 860),
        "log-00000000000000000002.wal is damaged at byte 848: checksum mismatch in a record's header, in data that had \
         already been synced to disk",
    ),
    case(
        "the padding behind a record was damaged: it means nothing",
        || flip_bit(standard_log(), &segment_file(1), 900 + 60),
        "entries 1 to 8, commit 0",
    ),
    case(
        "a segment's magic was damaged",
        || flip_bit(standard_log(), &segment_file(2), 0),
        "log-00000000000000000002.wal is damaged or is not a Convoy log segment: it begins with [42, 4f, 4e, 56, 4f, 59, \
         57, 4c] instead of [43, 4f, 4e, 56, 4f, 59, 57, 4c]",
    ),
    case(
        "a segment is of a later release",
        || edit(standard_log(), &segment_file(3), |bytes| bytes[8] = 2),
        "log-00000000000000000003.wal has format version 2, but this release reads version 1",
    ),
    case(
        "a segment's header was damaged",
        || flip_bit(standard_log(), &segment_file(2), 50),
        "log-00000000000000000002.wal is damaged at byte 0: checksum mismatch in the segment's header",
    ),
    case(
        "the newest segment's header was damaged",
        || flip_bit(standard_log(), &segment_file(3), 90),
        "log-00000000000000000003.wal is damaged at byte 0: checksum mismatch in the segment's header",
    ),
    case(
        "a segment was cut at its last record",
        || resize(standard_log(), &segment_file(3), 608),
        "log-00000000000000000003.wal was truncated or extended: it is 608 bytes long and should be 1024",
    ),
    case(
        "a segment was cut in its header",
        || resize(standard_log(), &segment_file(1), 100),
        "log-00000000000000000001.wal was truncated or extended: it is 100 bytes long and should be 128",
    ),
    case(
        "a segment is empty",
        || resize(standard_log(), &segment_file(3), 0),
        "log-00000000000000000003.wal was truncated or extended: it is 0 bytes long and should be 128",
    ),
    case(
        "a segment is one byte too long",
        || resize(standard_log(), &segment_file(2), 1025),
        "log-00000000000000000002.wal was truncated or extended: it is 1025 bytes long and should be 1024",
    ),
    case(
        "the first segment is missing",
        || without_files(standard_log(), &[segment_file(1)]),
        "log-00000000000000000001.wal is missing (entries 1 to 3 are lost)",
    ),
    case(
        "a middle segment is missing",
        || without_files(standard_log(), &[segment_file(2)]),
        "log-00000000000000000002.wal is missing (entries 1 to 6 are lost)",
    ),
    case(
        "the last segment is missing",
        || without_files(standard_log(), &[segment_file(3)]),
        "log-00000000000000000003.wal is missing",
    ),
    case(
        "all segments are missing and a snapshot is there",
        || {
            without_files(
                with_snapshots(),
                &[segment_file(1), segment_file(2), segment_file(3)],
            )
        },
        "the log (log-*.wal) is missing",
    ),
    case(
        "all segments are missing and the reserve is there",
        || {
            let disk = SimulatedDisk::new(1);
            let limits = JournalLimits {
                reserve_bytes: 512,
                ..LIMITS
            };
            new_log_with(&disk, limits);
            without_files(disk, &[segment_file(1)])
        },
        "the log (log-*.wal) is missing",
    ),
    case(
        "a segment was renamed",
        || {
            let disk = standard_log();
            disk.put(&segment_file(4), &disk.contents(&segment_file(1)).unwrap());
            without_files(disk, &[])
        },
        "log-00000000000000000004.wal is damaged at byte 16: the file was renamed: its header identifies it as \
         log-00000000000000000001.wal",
    ),
    case(
        "a segment was swapped with another replica's",
        || with_file_from(standard_log(), &other_replica_log(), &segment_file(2)),
        "log-00000000000000000002.wal is damaged at byte 32: it belongs to a different coordinator than the previous segment",
    ),
    case(
        "a segment was put back from an older copy",
        || with_file_from(standard_log(), &mid_rollover(), &segment_file(2)),
        "log-00000000000000000002.wal is damaged at byte 848: found zeroes instead of a record, in data that had already \
         been synced to disk",
    ),
    case(
        "a segment was put back from another history",
        || {
            let other = SimulatedDisk::new(1);
            let mut log = new_log(&other);
            log.append(Some(hard_state(1, 3, 0)), &[entry(1, 1)], true)
                .unwrap();
            append_range(&mut log, 2, 8, 1);
            with_file_from(standard_log(), &other, &segment_file(1))
        },
        "log-00000000000000000002.wal is damaged at byte 104: it does not link to the end of the previous segment",
    ),
    case(
        "files of others lie in the folder",
        || {
            let disk = standard_log();
            disk.put("notes.txt", b"");
            disk.put("log-3.wal", b"");
            disk
        },
        "entries 1 to 8, commit 0",
    ),
];
