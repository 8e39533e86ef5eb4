//! Fuzz targets for write-ahead log segments and snapshot files, on a simulated disk.

use std::io::{Read, Write};
use std::sync::Arc;

use convoy_journal::{
    Disk, Entry, EntryKind, HardState, Identity, Journal, JournalError, JournalLimits,
    RecoveredLog, SimulatedDisk, SnapshotMeta, Snapshots,
};

/// Uses the smallest allowed segment size.
const LIMITS: JournalLimits = JournalLimits {
    segment_bytes: JournalLimits::MIN_SEGMENT_BYTES,
    reserve_bytes: 0,
    min_free_bytes: 0,
};

const SEGMENT: &str = "log-00000000000000000001.wal";

const SEGMENT_HEADER_BYTES: usize = 128;
const RECORD_HEADER_BYTES: usize = 24;

/// No real log reaches this index.
const MAX_INDEX: u64 = u64::MAX >> 2;

fn open(disk: &SimulatedDisk) -> Result<(Journal<SimulatedDisk>, RecoveredLog), JournalError> {
    Journal::open(Arc::new(disk.clone()), LIMITS)
}

/// Tries the input unchanged, and with corrected checksums, as a buggy writer would produce it.
pub(crate) fn fuzz_segment(bytes: &[u8]) {
    for content in [bytes.to_vec(), with_segment_checksums(bytes)] {
        let disk = SimulatedDisk::new(1);
        disk.put(SEGMENT, &content);
        write_snapshot(&disk);
        if let Ok((log, recovered)) = open(&disk) {
            assert_consistent(&recovered);
            assert_appendable(&disk, log, &recovered);
        }
    }
}

fn assert_consistent(recovered: &RecoveredLog) {
    let mut previous = recovered.start;
    for entry in &recovered.entries {
        let follows = entry.index == previous.index + 1 && entry.term >= previous.term;
        assert!(follows, "{} follows on {previous:?}", entry.index);
        (previous.index, previous.term) = (entry.index, entry.term);
    }
    let commit = recovered.hard_state.commit;
    let index_range = recovered.start.index..=recovered.last().index;
    assert!(
        index_range.contains(&commit),
        "{commit} is not in {index_range:?}"
    );
}

/// Appends an entry and reopens the log, which must then hold the recovered entries and the new
/// one.
fn assert_appendable(
    disk: &SimulatedDisk,
    mut log: Journal<SimulatedDisk>,
    recovered: &RecoveredLog,
) {
    let last = recovered.last();
    if recovered.identity.is_none() || last.index > MAX_INDEX {
        return;
    }
    let next = Entry {
        index: last.index + 1,
        term: last.term,
        kind: EntryKind::Command,
        data: b"next".to_vec(),
    };
    log.append(None, std::slice::from_ref(&next), true)
        .expect("a log that was opened can be written on");
    drop(log);
    let (_, reopened) = open(disk).expect("a log that was written can be opened");
    let (newest, previous) = reopened.entries.split_last().expect("it has an entry");
    assert_eq!((newest, previous), (&next, recovered.entries.as_slice()));
    assert_eq!(reopened.hard_state, recovered.hard_state);
}

/// Recomputes the header and record checksums. See `coordinator/journal/src/journal/segment.rs` for
/// the format.
fn with_segment_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let Some(header) = bytes.first_chunk_mut::<SEGMENT_HEADER_BYTES>() else {
        return bytes;
    };
    let seed = crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[16..]);
    header[12..16].copy_from_slice(&seed.to_le_bytes());
    let (mut offset, mut chain) = (SEGMENT_HEADER_BYTES, seed);
    while let Some((record_header, rest)) =
        bytes[offset..].split_at_mut_checked(RECORD_HEADER_BYTES)
    {
        let length = u32::from_le_bytes([
            record_header[0],
            record_header[1],
            record_header[2],
            record_header[3],
        ]) as usize;
        let Some(payload) = rest.get(..length).filter(|payload| !payload.is_empty()) else {
            break;
        };
        record_header[12..16].copy_from_slice(&chain.to_le_bytes());
        record_header[16..20].copy_from_slice(&crc32c::crc32c(payload).to_le_bytes());
        let seed_and_offset = [seed.to_le_bytes(), (offset as u32).to_le_bytes()].concat();
        chain = crc32c::crc32c_append(crc32c::crc32c(&seed_and_offset), &record_header[..20]);
        record_header[20..].copy_from_slice(&chain.to_le_bytes());
        offset = (offset + RECORD_HEADER_BYTES + length)
            .next_multiple_of(8)
            .min(bytes.len());
    }
    bytes
}

/// A single-segment log: empty, with entries, and restarted after a snapshot.
pub(crate) fn segment_seeds() -> Vec<Vec<u8>> {
    let disk = SimulatedDisk::new(1);
    let mut log = new_journal(&disk);
    let mut seeds = vec![disk.contents(SEGMENT)];
    let state = HardState {
        term: 1,
        vote: 1,
        commit: 0,
    };
    for index in 1..=5 {
        let state = (index == 1).then_some(state);
        log.append(state, &[entry(index, 1, 2)], true)
            .expect("there is room");
    }
    seeds.push(disk.contents(SEGMENT));
    write_snapshot(&disk);
    log.restart_after(meta().position())
        .expect("the snapshot is there");
    seeds.push(disk.contents(SEGMENT));
    seeds.into_iter().flatten().collect()
}

fn new_journal(disk: &SimulatedDisk) -> Journal<SimulatedDisk> {
    let (mut log, _) = open(disk).expect("an empty disk");
    log.initialise(Identity {
        cluster: 77,
        replica: 1,
    })
    .expect("an empty disk");
    log
}

fn write_snapshot(disk: &SimulatedDisk) {
    let snapshots = Snapshots::open(Arc::new(disk.clone())).expect("a folder");
    let mut writer = snapshots.writer(meta()).expect("there is room");
    writer.write_all(b"the state").expect("there is room");
    writer.finish().expect("there is room");
}

fn entry(index: u64, term: u64, bytes: usize) -> Entry {
    Entry {
        index,
        term,
        kind: if index.is_multiple_of(3) {
            EntryKind::Membership
        } else {
            EntryKind::Command
        },
        data: vec![index as u8; bytes],
    }
}

fn meta() -> SnapshotMeta {
    SnapshotMeta {
        index: 4,
        term: 1,
        voters: vec![1, 2, 3],
        learners: vec![4],
        voters_outgoing: vec![1, 2],
        learners_next: vec![2],
        auto_leave: true,
    }
}

/// Three segments with all kinds of records, compacted to begin after entry 3, and a snapshot.
fn populated_disk() -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    let mut log = new_journal(&disk);
    let state = |term, vote, commit| Some(HardState { term, vote, commit });
    for index in 1..=9 {
        log.append(state(1, 1, index - 1), &[entry(index, 1, 50)], true)
            .expect("there is room");
    }
    write_snapshot(&disk);
    log.compact(4).expect("a snapshot holds it");
    log.append(state(2, 3, 9), &[entry(10, 2, 30)], true)
        .expect("there is room");
    disk
}

/// Corrupts one file of a valid journal. The input is a file index, a 16-bit offset, and up to 4
/// bytes to XOR at that offset; without these bytes, the file is truncated there. The CRC detects
/// any error within 32 consecutive bits.
pub(crate) fn fuzz_corruption(bytes: &[u8]) {
    let Some((&[file, low, high], mask)) = bytes.split_first_chunk() else {
        return;
    };
    let disk = populated_disk();
    let (_, original) = open(&disk).expect("it was written whole");
    let names = disk.list().expect("names");
    let name = &names[usize::from(file) % names.len()];
    let mut content = disk.contents(name).expect("it is on the list");
    let offset = usize::from(u16::from_le_bytes([low, high])) % content.len();
    for (byte, mask) in content[offset..].iter_mut().zip(&mask[..mask.len().min(4)]) {
        *byte ^= mask;
    }
    if mask.is_empty() {
        content.truncate(offset);
    }
    disk.put(name, &content);
    if let Ok((_, recovered)) = open(&disk) {
        assert_consistent(&recovered);
        let is_prefix = original.entries.starts_with(&recovered.entries);
        assert!(
            is_prefix && recovered.start == original.start,
            "{name} at {offset}"
        );
        let is_torn = recovered.entries.len() < original.entries.len();
        assert!(!is_torn || recovered.torn_bytes > 0, "{name} at {offset}");
    }
}

pub(crate) fn corruption_seeds() -> Vec<Vec<u8>> {
    let files = 0..5u8;
    files
        .flat_map(|file| {
            [
                vec![file, 140, 0, 1],
                vec![file, 44, 1, 255, 255, 0, 1],
                vec![file, 200, 0],
            ]
        })
        .collect()
}

pub(crate) fn fuzz_snapshot(bytes: &[u8]) {
    let meta = meta();
    let name = format!("snapshot-{:020}-{:020}.bin", meta.index, meta.term);
    for content in [bytes.to_vec(), with_snapshot_checksums(bytes)] {
        let disk = SimulatedDisk::new(1);
        disk.put(&name, &content);
        let snapshots = Snapshots::open(Arc::new(disk)).expect("a folder");
        let is_valid = matches!(snapshots.newest(), Ok(Some(_)));
        let Ok(mut reader) = snapshots.reader(&meta) else {
            assert!(!is_valid, "what is whole can be read");
            continue;
        };
        let mut payload = Vec::new();
        let read = reader.read_to_end(&mut payload);
        assert_eq!(read.is_ok(), is_valid, "{read:?}");
        if is_valid {
            assert_eq!(payload.len() as u64, reader.payload_bytes());
        }
    }
}

/// Recomputes the header and trailer checksums. See `coordinator/journal/src/snapshots/format.rs`
/// for the format.
fn with_snapshot_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let length = bytes.len();
    let header = bytes.get(16..20).and_then(|length| length.try_into().ok());
    let header = header.map_or(0, |length| u32::from_le_bytes(length) as usize);
    if header < 56 || header + 24 > length {
        return bytes;
    }
    let seed = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..header]);
    bytes[12..16].copy_from_slice(&seed.to_le_bytes());
    let trailer = &mut bytes[length - 24..];
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&seed.to_le_bytes()), &trailer[8..]);
    trailer[..4].fill(0);
    trailer[4..8].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

pub(crate) fn snapshot_seeds() -> Vec<Vec<u8>> {
    let disk = populated_disk();
    let names = disk.list().expect("names");
    let snapshots = names.iter().filter(|name| name.starts_with("snapshot-"));
    snapshots.filter_map(|name| disk.contents(name)).collect()
}
