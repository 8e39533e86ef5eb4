//! Table-driven tests of log recovery after corruption and interrupted operations.
//!
//! The cases refer to byte offsets in `standard_log`, which has three segments of 1,024 bytes and
//! was synced after each entry:
//!
//! - Segment 1: a hard state at 128; entries 1 to 3 at 176, 416, 656; the seal at 896.
//! - Segment 2: entries 4 to 6 at 128, 368, 608; the seal at 848.
//! - Segment 3: entries 7 and 8 at 128 and 368; the data ends at 608.

mod damaged_log;
mod damaged_snapshot;
mod interrupted;
mod scenarios;

use convoy_journal::{Disk, JournalError, RecoveredLog, SimulatedDisk};

use crate::fixture::{all_files, entry, hard_state, open};
use scenarios::Case;

fn describe_outcome(opened: &Result<RecoveredLog, JournalError>) -> String {
    let recovered = match opened {
        Ok(recovered) => recovered,
        Err(error) => {
            let text = error.to_string();
            return text.split(';').next().unwrap().to_owned();
        }
    };
    if recovered.identity.is_none() {
        return "nothing was ever written".to_owned();
    }
    let mut text = match (recovered.entries.first(), recovered.entries.last()) {
        (Some(first), Some(last)) => format!("entries {} to {}", first.index, last.index),
        _ => format!("no entries after {}", recovered.start.index),
    };
    text += &format!(", commit {}", recovered.hard_state.commit);
    if recovered.hard_state.term != 1 {
        text += &format!(", term {}", recovered.hard_state.term);
    }
    if let Some(meta) = &recovered.snapshot {
        text += &format!(", snapshot {}", meta.index);
    }
    if recovered.torn_bytes > 0 {
        text += &format!(", {} bytes cut", recovered.torn_bytes);
    }
    for name in &recovered.quarantined {
        text += &format!(", set aside {name}");
    }
    text
}

/// Asserts that the recovered log accepts new entries, and that both old and new ones survive a
/// crash.
fn assert_appendable(disk: &SimulatedDisk, context: &str) {
    let (mut log, recovered) = open(disk).unwrap();
    if recovered.identity.is_none() {
        return;
    }
    assert_eq!(
        (recovered.torn_bytes, &recovered.quarantined),
        (0, &vec![]),
        "{context}"
    );
    let (last, term) = (recovered.last().index, recovered.hard_state.term + 1);
    let next = [entry(last + 1, term), entry(last + 2, term)];
    log.append(Some(hard_state(term, 0, last)), &next, true)
        .unwrap();
    let (_, after_crash) = open(&disk.crash()).unwrap();
    assert_eq!(
        after_crash.entries.len(),
        recovered.entries.len() + 2,
        "{context}"
    );
    assert_eq!(
        after_crash.entries[..recovered.entries.len()],
        recovered.entries,
        "{context}"
    );
    assert_eq!(
        after_crash.entries[recovered.entries.len()..],
        next,
        "{context}"
    );
}

fn check(cases: &[Case]) {
    for case in cases {
        let disk = (case.disk)();
        let before = all_files(&disk);
        let opened = open(&disk).map(|(_, recovered)| recovered);
        let text = describe_outcome(&opened);
        assert_eq!(text, case.expected, "{}", case.name);
        if let Err(error) = opened {
            let advice = error.to_string();
            let advice_verbs = ["put", "replace", "restore", "start"];
            assert!(
                advice_verbs.iter().any(|word| advice.contains(word)),
                "{advice}"
            );
            assert_eq!(all_files(&disk), before, "{}: touched", case.name);
        } else {
            assert_appendable(&disk, case.name);
        }
    }
}

#[test]
fn corrupt_log_is_truncated_or_rejected_with_file_and_offset() {
    check(damaged_log::CASES);
}

#[test]
fn interrupted_operation_is_completed_or_rolled_back() {
    check(interrupted::CASES);
}

#[test]
fn corrupt_snapshot_falls_back_to_an_older_one_or_fails_recovery() {
    check(damaged_snapshot::CASES);
}

#[test]
fn leftover_files_are_removed() {
    for (cases, max_other_files) in [
        (damaged_log::CASES, 2),
        (interrupted::CASES, 0),
        (damaged_snapshot::CASES, 1),
    ] {
        for case in cases {
            let disk = (case.disk)();
            if open(&disk).is_err() {
                continue;
            }
            let is_journal_file = |name: &String| {
                name.starts_with("log-") || name.starts_with("snapshot-") && name.ends_with(".bin")
            };
            let names: Vec<_> = disk.list().unwrap();
            let count = names.iter().filter(|name| !is_journal_file(name)).count();
            assert!(count <= max_other_files, "{}: {names:?}", case.name);
        }
    }
}
