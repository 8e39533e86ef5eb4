//! Tests on real processes: `convoy run` with its agent and its workers, and clusters of coordinators and agents.
#![expect(clippy::unwrap_used, reason = "a test that can't go on should panic")]

mod bad_input;
mod benchmarks;
mod built_in_tasks;
mod chaos;
mod cluster;
mod copies;
mod disks;
mod disturbed_job;
mod downloads;
mod elastic;
mod examples;
mod exports;
mod faults;
mod forks;
mod gallery;
mod hardware;
mod hosts;
mod images;
mod inputs;
mod installed;
mod leaders;
mod linearizability;
mod login_node;
mod machine;
mod memory;
mod node_disks;
mod numerics;
mod recovery;
mod removal;
mod rendezvous;
mod repeated_ids;
mod replaced_coordinators;
mod results;
mod runs;
mod scenarios;
mod scheduler;
mod schedules;
mod secrets;
mod several_hosts;
mod skipped_samples;
mod status_api;
mod strangers;
mod sweeps;
mod team;
mod tensorboard;
mod traces;
mod training;
mod two_nodes;
mod unfit_nodes;
mod watching;
mod weights;

use std::path::Path;

use harness::{Bench, Ended};

/// Far more than any test lets pass before it ends the run.
const ENDLESS: u32 = 100_000;

fn unchanged(spec: String) -> String {
    spec
}

/// A run that must fail with these words, say so in its summary, and leave nothing but that and logs.
fn refused(bench: &Bench, ended: &Ended, words: &[&str]) {
    assert!(!matches!(ended.code, Some(0) | None), "{}", ended.text);
    assert!(!ended.text.contains("panicked"), "{}", ended.text);
    for word in words {
        assert!(
            ended.text.contains(word),
            "{word:?} is not in:\n{}",
            ended.text
        );
    }
    let summary = bench.summary();
    assert_eq!(summary["outcome"], "failed");
    assert_ne!(summary["reason"], "");
    let left: Vec<_> = ended
        .new_files
        .iter()
        .filter(|file| !may_be_left(file))
        .collect();
    assert!(left.is_empty(), "{left:?} are left:\n{}", ended.text);
}

/// The summary, and below `--work-dir` logs, curves, their owner, the spec that workers read, the archived state and the input store.
fn may_be_left(file: &Path) -> bool {
    let is_log = || file.extension().is_some_and(|extension| extension == "log");
    let name = file.file_name().unwrap_or_default();
    let is_curve = name.to_string_lossy().contains("tfevents");
    let own = [
        "spec.json",
        "state.backup",
        "spec-folder",
        convoy_checkpoint::OWNER_FILE,
    ];
    let is_own = own.iter().any(|own| name == *own);
    file == Path::new("summary.json")
        || file.starts_with("work/.inputs")
        || (file.starts_with("work") && (is_log() || is_curve || is_own))
}
