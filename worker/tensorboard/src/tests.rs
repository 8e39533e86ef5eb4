//! What TensorBoard itself makes of the files is tested in `tests/processes/tensorboard.rs`.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use prost::Message;

use crate::event::{Event, What};
use crate::record::put;
use crate::scribe::Scribe;
use crate::writer::Entry;
use crate::{Beginning, Scalars, Writer};

/// Only a hang takes so long.
const PATIENCE: Duration = Duration::from_secs(60);

fn at(seconds: f64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs_f64(seconds)
}

fn beginning(file: &str, first_step: u64) -> Beginning {
    Beginning {
        at: at(1.5),
        file: file.to_owned(),
        first_step,
        curves: vec!["train/loss".into()],
    }
}

fn loss(step: u64, loss: f64) -> Scalars {
    Scalars {
        at: at(1.5),
        step,
        values: vec![("train/loss".into(), loss)],
    }
}

/// The events of a file, by the lengths of its records.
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

/// The steps with numbers, and those at which a history begins with a minus before them.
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
fn records_are_those_that_tensorboards_own_writer_makes() {
    let mut records = Vec::new();
    put(&mut records, &Event::file_version(at(1.5)));
    for event in Event::begin(&beginning("a", 7)) {
        put(&mut records, &event);
    }
    put(&mut records, &Event::scalars(&loss(7, 0.5)));
    // TensorBoard 2.22.0: `tensorboard.summary.writer.record_writer.RecordWriter`.
    let theirs = concat!(
        "1800000000000000a37f4b2209000000000000f83f1a0d627261696e2e4576656e743a322a28646c",
        "0f000000000000006d532b0909000000000000f83f10073a020801774771c7",
        "2a00000000000000ae8d91f509000000000000f83f10072a1d0a1b0a0a747261696e2f6c6f7373",
        "42004a0b0a090a077363616c6172730fa27364",
        "0f000000000000006d532b0909000000000000f83f10073a020801774771c7",
        "200000000000000029eda95009000000000000f83f10072a130a110a0a747261696e2f6c6f7373150000003f24a8b126",
    );
    let ours: String = records.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(ours, theirs);
}

#[test]
fn numbers_are_written_by_the_time_that_the_writer_has_finished() {
    let folder = tempfile::tempdir().unwrap();
    let below = folder.path().join("made/on/the/way");
    let writer = Writer::start(below.clone()).unwrap();
    writer.begin(beginning("one", 1));
    writer.add(loss(1, 0.5));
    writer.add(loss(2, 0.25));
    // The same file goes on, from an earlier step.
    writer.begin(beginning("one", 2));
    writer.add(loss(2, 0.125));
    writer.begin(beginning("two", 3));
    writer.add(loss(3, 0.0));
    assert!(writer.finish(PATIENCE));
    assert_eq!(steps(&below.join("one")), [-1, 1, 2, -2, 2]);
    assert_eq!(steps(&below.join("two")), [-3, 3]);
}

fn eventually(condition: impl Fn() -> bool) {
    let began = std::time::Instant::now();
    while !condition() {
        assert!(began.elapsed() < PATIENCE, "they were not written");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn numbers_are_written_without_a_flush_while_the_writer_lives() {
    let folder = tempfile::tempdir().unwrap();
    let writer = Writer::start(folder.path().to_owned()).unwrap();
    let file = folder.path().join("one");
    writer.begin(beginning("one", 1));
    eventually(|| file.exists() && steps(&file).len() == 1);
    writer.add(loss(1, 0.5));
    eventually(|| file.exists() && steps(&file).len() == 2);
    assert_eq!(steps(&file), [-1, 1]);
}

#[test]
fn folder_that_is_no_folder_loses_numbers_until_it_is_one() {
    let folder = tempfile::tempdir().unwrap();
    let below = folder.path().join("file");
    fs::write(&below, "").unwrap();
    let mut scribe = Scribe::new(below.clone());
    scribe.write(vec![
        Entry::Begin(beginning("one", 1)),
        Entry::Scalars(loss(1, 0.5)),
    ]);
    fs::remove_file(&below).unwrap();
    scribe.write(vec![Entry::Scalars(loss(2, 0.5))]);
    assert_eq!(steps(&below.join("one")), [-1, 2]);
}
