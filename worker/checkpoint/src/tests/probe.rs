//! Tests of the probe file that detects whether workers share a checkpoint folder.

use super::*;
use crate::probe::{Probe, ProbeResult, StorageMode, choose_storage_mode, read_probe};

const ATTEMPT: Attempt = Attempt {
    term: 2,
    counter: 7,
};

fn probe(nonce: u64) -> Probe {
    Probe {
        job: job(),
        attempt: ATTEMPT,
        nonce,
    }
}

#[test]
fn probe_is_seen_in_the_same_folder_only() {
    let (folder, other_folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let root = folder.path().join("not/yet/there");
    probe(0xabc).write(&root).unwrap();
    probe(0xabc).write(&root).unwrap();
    assert_eq!(
        read_probe(&root, &job(), ATTEMPT).unwrap(),
        ProbeResult::Nonce(0xabc)
    );
    assert_eq!(
        read_probe(other_folder.path(), &job(), ATTEMPT).unwrap(),
        ProbeResult::Missing
    );
    let later = Attempt {
        counter: 8,
        ..ATTEMPT
    };
    assert_eq!(
        read_probe(&root, &job(), later).unwrap(),
        ProbeResult::Missing
    );
    let message = probe(0xdef).write(&root).unwrap_err().to_string();
    assert!(message.contains("test file behind"), "{message}");
    for _ in 0..2 {
        probe(0xabc).remove(&root).unwrap();
    }
    assert_eq!(
        read_probe(&root, &job(), ATTEMPT).unwrap(),
        ProbeResult::Missing
    );
}

#[test]
fn malformed_or_foreign_probe_is_invalid() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("fashion-1/probe-a2.7");
    fs::create_dir(path.parent().unwrap()).unwrap();
    for text in ["", "12", "convoy probe of job other-1, attempt 2.7: 12\n"] {
        fs::write(&path, text).unwrap();
        assert_eq!(
            read_probe(root.path(), &job(), ATTEMPT).unwrap(),
            ProbeResult::Invalid
        );
    }
}

#[test]
fn copies_go_to_one_rank_that_sees_the_probe_and_one_that_does_not() {
    assert_eq!(
        choose_storage_mode(&[true, true, true]),
        StorageMode::SharedFolder
    );
    let copies = choose_storage_mode(&[true, true, false, false]);
    assert_eq!(copies, StorageMode::Copies([Rank(0), Rank(2)]));
    assert_eq!(
        choose_storage_mode(&[false, true]),
        StorageMode::Copies([Rank(0), Rank(1)])
    );
    assert_eq!(copies.slice_of(Rank(2), 4), Some((Rank(0), 1)));
    assert_eq!(copies.slice_of(Rank(1), 4), None);
    let shared = StorageMode::SharedFolder.slice_of(Rank(1), 4);
    assert_eq!(shared, Some((Rank(1), 4)));
}
