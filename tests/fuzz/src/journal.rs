//! Files of the write-ahead log and of snapshots, on a simulated disk.

use std::io::{Read, Write};
use std::sync::Arc;

use convoy_journal::{
    Disk, Entry, EntryKind, HardState, Identity, Journal, JournalError, JournalLimits,
    RecoveredLog, SimulatedDisk, SnapshotMeta, Snapshots,
};

/// A segment as small as it may be.
const LIMITS: JournalLimits = JournalLimits {
    segment_bytes: JournalLimits::MIN_SEGMENT_BYTES,
    reserve_bytes: 0,
    min_free_bytes: 0,
};

const SEGMENT: &str = "log-00000000000000000001.wal";

/// Of the header of a segment, and of one of its records.
const HEADER_BYTES: usize = 128;
const RECORD_HEADER_BYTES: usize = 24;

/// No log gets so long.
const MOST_INDEX: u64 = u64::MAX >> 2;

fn open(disk: &SimulatedDisk) -> Result<(Journal<SimulatedDisk>, RecoveredLog), JournalError> {
    Journal::open(Arc::new(disk.clone()), LIMITS)
}

/// As it is, and with checksums that are right: those of whoever wrote nonsense.
pub(crate) fn segment(bytes: &[u8]) {
    for content in [bytes.to_vec(), with_checksums(bytes)] {
        let disk = SimulatedDisk::new(1);
        disk.put(SEGMENT, &content);
        write_snapshot(&disk);
        if let Ok((log, found)) = open(&disk) {
            fits_together(&found);
            goes_on(&disk, log, &found);
        }
    }
}

fn fits_together(found: &RecoveredLog) {
    let mut before = found.start;
    for entry in &found.entries {
        let follows = entry.index == before.index + 1 && entry.term >= before.term;
        assert!(follows, "{} follows on {before:?}", entry.index);
        (before.index, before.term) = (entry.index, entry.term);
    }
    let commit = found.hard_state.commit;
    let known = found.start.index..=found.last().index;
    assert!(known.contains(&commit), "{commit} is not in {known:?}");
}

/// What was found is found again, with what is written after it.
fn goes_on(disk: &SimulatedDisk, mut log: Journal<SimulatedDisk>, found: &RecoveredLog) {
    let last = found.last();
    if found.identity.is_none() || last.index > MOST_INDEX {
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
    let (_, again) = open(disk).expect("a log that was written can be opened");
    let (newest, before) = again.entries.split_last().expect("it has an entry");
    assert_eq!((newest, before), (&next, found.entries.as_slice()));
    assert_eq!(again.hard_state, found.hard_state);
}

/// A segment's checksums, those of its records included, as its format has them (`coordinator/journal/src/journal/segment.rs`).
fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let Some(header) = bytes.first_chunk_mut::<HEADER_BYTES>() else {
        return bytes;
    };
    let seed = crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[16..]);
    header[12..16].copy_from_slice(&seed.to_le_bytes());
    let (mut at, mut chain) = (HEADER_BYTES, seed);
    while let Some((head, rest)) = bytes[at..].split_at_mut_checked(RECORD_HEADER_BYTES) {
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let Some(payload) = rest.get(..length).filter(|payload| !payload.is_empty()) else {
            break;
        };
        head[12..16].copy_from_slice(&chain.to_le_bytes());
        head[16..20].copy_from_slice(&crc32c::crc32c(payload).to_le_bytes());
        let place = [seed.to_le_bytes(), (at as u32).to_le_bytes()].concat();
        chain = crc32c::crc32c_append(crc32c::crc32c(&place), &head[..20]);
        head[20..].copy_from_slice(&chain.to_le_bytes());
        at = (at + RECORD_HEADER_BYTES + length)
            .next_multiple_of(8)
            .min(bytes.len());
    }
    bytes
}

/// A log that fits into one segment, at several moments of its life.
pub(crate) fn segments() -> Vec<Vec<u8>> {
    let disk = SimulatedDisk::new(1);
    let mut log = begun(&disk);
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

fn begun(disk: &SimulatedDisk) -> Journal<SimulatedDisk> {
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
fn written() -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    let mut log = begun(&disk);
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

/// Which file, from which byte on, and up to 4 bytes to be changed by; none: it is cut there. A checksum notices every damage of 32 bits
/// in a row.
pub(crate) fn damage(bytes: &[u8]) {
    let Some((&[file, low, high], change)) = bytes.split_first_chunk() else {
        return;
    };
    let disk = written();
    let (_, whole) = open(&disk).expect("it was written whole");
    let names = disk.list().expect("names");
    let name = &names[usize::from(file) % names.len()];
    let mut content = disk.contents(name).expect("it is on the list");
    let at = usize::from(u16::from_le_bytes([low, high])) % content.len();
    for (byte, change) in content[at..].iter_mut().zip(&change[..change.len().min(4)]) {
        *byte ^= change;
    }
    if change.is_empty() {
        content.truncate(at);
    }
    disk.put(name, &content);
    if let Ok((_, found)) = open(&disk) {
        fits_together(&found);
        let is_prefix = whole.entries.starts_with(&found.entries);
        assert!(is_prefix && found.start == whole.start, "{name} at {at}");
        let is_torn = found.entries.len() < whole.entries.len();
        assert!(!is_torn || found.torn_bytes > 0, "{name} at {at}");
    }
}

pub(crate) fn damages() -> Vec<Vec<u8>> {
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

pub(crate) fn snapshot(bytes: &[u8]) {
    let meta = meta();
    let name = format!("snapshot-{:020}-{:020}.bin", meta.index, meta.term);
    for content in [bytes.to_vec(), with_ends(bytes)] {
        let disk = SimulatedDisk::new(1);
        disk.put(&name, &content);
        let snapshots = Snapshots::open(Arc::new(disk)).expect("a folder");
        let is_whole = matches!(snapshots.newest(), Ok(Some(_)));
        let Ok(mut reader) = snapshots.reader(&meta) else {
            assert!(!is_whole, "what is whole can be read");
            continue;
        };
        let mut payload = Vec::new();
        let read = reader.read_to_end(&mut payload);
        assert_eq!(read.is_ok(), is_whole, "{read:?}");
        if is_whole {
            assert_eq!(payload.len() as u64, reader.payload_bytes());
        }
    }
}

/// With right checksums of header and trailer (`coordinator/journal/src/snapshots/format.rs`).
fn with_ends(bytes: &[u8]) -> Vec<u8> {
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

pub(crate) fn snapshots() -> Vec<Vec<u8>> {
    let disk = written();
    let names = disk.list().expect("names");
    let snapshots = names.iter().filter(|name| name.starts_with("snapshot-"));
    snapshots.filter_map(|name| disk.contents(name)).collect()
}
