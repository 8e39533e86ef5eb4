//! Tests of the event file writer. Tests against TensorBoard itself are in
//! `tests/processes/tensorboard.rs`.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use prost::Message;

use crate::event::{Event, What};
use crate::file_writer::FileWriter;
use crate::record::append_record;
use crate::writer::Entry;
use crate::{EventWriter, Scalars, SessionStart};

/// Only reached if the writer hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

fn at(seconds: f64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs_f64(seconds)
}

fn session(file: &str, first_step: u64) -> SessionStart {
    SessionStart {
        time: at(1.5),
        file: file.to_owned(),
        first_step,
        tags: vec!["train/loss".into()],
    }
}

fn loss(step: u64, loss: f64) -> Scalars {
    Scalars {
        time: at(1.5),
        step,
        values: vec![("train/loss".into(), loss)],
    }
}

/// Decodes a file's events, ignoring checksums.
fn events(path: &Path) -> Vec<Event> {
    let bytes = fs::read(path).unwrap();
    let (mut rest, mut events) = (bytes.as_slice(), Vec::new());
    while !rest.is_empty() {
        let length = u64::from_le_bytes(rest[..8].try_into().unwrap()) as usize;
        let data = &rest[12..12 + length];
        events.push(Event::decode(data).unwrap());
        rest = &rest[16 + length..];
    }
    events
}

/// The steps of the scalars in a file. A session start appears as its negated first step.
fn steps(path: &Path) -> Vec<i64> {
    let events = events(path).into_iter();
    let steps = events.filter_map(|event| match event.what.unwrap() {
        What::FileVersion(_) | What::SessionLog(_) => None,
        What::Summary(summary) => match summary.values[0].simple_value {
            Some(_) => Some(event.step),
            None => Some(-event.step),
        },
    });
    steps.collect()
}

#[test]
fn records_match_those_of_tensorboards_own_writer() {
    let mut records = Vec::new();
    append_record(&mut records, &Event::file_version(at(1.5)));
    for event in Event::session_start(&session("a", 7)) {
        append_record(&mut records, &event);
    }
    append_record(&mut records, &Event::scalars(&loss(7, 0.5)));
    // TensorBoard 2.22.0: `tensorboard.summary.writer.record_writer.RecordWriter`.
    let expected = concat!(
        "1800000000000000a37f4b2209000000000000f83f1a0d627261696e2e4576656e743a322a28646c",
        "0f000000000000006d532b0909000000000000f83f10073a020801774771c7",
        "2a00000000000000ae8d91f509000000000000f83f10072a1d0a1b0a0a747261696e2f6c6f7373",
        "42004a0b0a090a077363616c6172730fa27364",
        "0f000000000000006d532b0909000000000000f83f10073a020801774771c7",
        "200000000000000029eda95009000000000000f83f10072a130a110a0a747261696e2f6c6f7373150000003f24a8b126",
    );
    let actual: String = records.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(actual, expected);
}

#[test]
fn finish_writes_all_queued_scalars() {
    let folder = tempfile::tempdir().unwrap();
    let log_dir = folder.path().join("made/on/the/way");
    let writer = EventWriter::start(log_dir.clone()).unwrap();
    writer.start_session(session("one", 1));
    writer.add(loss(1, 0.5));
    writer.add(loss(2, 0.25));
    // Continue in the same file from an earlier step.
    writer.start_session(session("one", 2));
    writer.add(loss(2, 0.125));
    writer.start_session(session("two", 3));
    writer.add(loss(3, 0.0));
    assert!(writer.finish(TIMEOUT));
    assert_eq!(steps(&log_dir.join("one")), [-1, 1, 2, -2, 2]);
    assert_eq!(steps(&log_dir.join("two")), [-3, 3]);
}

fn eventually(condition: impl Fn() -> bool) {
    let started = std::time::Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "they were not written");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn scalars_are_written_periodically_without_a_flush() {
    let folder = tempfile::tempdir().unwrap();
    let writer = EventWriter::start(folder.path().to_owned()).unwrap();
    let file = folder.path().join("one");
    writer.start_session(session("one", 1));
    eventually(|| file.exists() && steps(&file).len() == 1);
    writer.add(loss(1, 0.5));
    eventually(|| file.exists() && steps(&file).len() == 2);
    assert_eq!(steps(&file), [-1, 1]);
}

#[test]
fn scalars_are_dropped_until_the_folder_can_be_created() {
    let folder = tempfile::tempdir().unwrap();
    let log_dir = folder.path().join("file");
    fs::write(&log_dir, "").unwrap();
    let mut file_writer = FileWriter::new(log_dir.clone());
    file_writer.write(vec![
        Entry::SessionStart(session("one", 1)),
        Entry::Scalars(loss(1, 0.5)),
    ]);
    fs::remove_file(&log_dir).unwrap();
    file_writer.write(vec![Entry::Scalars(loss(2, 0.5))]);
    assert_eq!(steps(&log_dir.join("one")), [-1, 2]);
}
