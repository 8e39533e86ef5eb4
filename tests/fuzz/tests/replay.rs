//! Runs every fuzz target on its seeds, its past failures, and mutations of both. This must be the
//! only test in its binary, because targets count the whole process's allocations.

use std::fs;
use std::panic;
use std::path::{Path, PathBuf};

use convoy_common::order::SplitMix64;
use fuzz_targets::mutation::mutate;
use fuzz_targets::{TARGETS, Target};

/// Mutations per target: enough to get past a parser's first checks, while the test takes only
/// seconds.
const MUTATIONS: u64 = 100;

/// Set this environment variable to generate different mutations.
const SEED_VARIABLE: &str = "FUZZ_SEED";

#[test]
fn every_target_passes_on_seeds_findings_and_mutations() {
    let seed = std::env::var(SEED_VARIABLE).ok();
    let seed = seed.map_or(1, |seed| seed.parse().expect("FUZZ_SEED is a number"));
    let failures: Vec<String> = TARGETS
        .iter()
        .flat_map(|target| failures(target, seed))
        .collect();
    assert!(
        failures.is_empty(),
        "with {SEED_VARIABLE}={seed}:\n{}",
        failures.join("\n")
    );
}

/// Describes the first failure in the corpus, and the first among its mutations.
fn failures(target: &Target, seed: u64) -> Vec<String> {
    let corpus = [target.seeds(), findings(target)].concat();
    assert!(!corpus.is_empty(), "{} has no seeds", target.name);
    let mutations = (0..MUTATIONS).map(|number| {
        let mut random = SplitMix64::new(seed ^ (number << 32));
        let mut pick = || &corpus[(random.draw() % corpus.len() as u64) as usize];
        let (input, other) = (pick(), pick());
        mutate(input, other, &mut random)
    });
    [
        first_failure(target, corpus.iter().cloned()),
        first_failure(target, mutations),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Saves the first failing input to a file, and returns a message with the command that replays it.
fn first_failure(target: &Target, mut inputs: impl Iterator<Item = Vec<u8>>) -> Option<String> {
    let panics = |input: &Vec<u8>| panic::catch_unwind(|| target.run(input)).is_err();
    let input = inputs.find(panics)?;
    let name = format!(
        "{}-{}",
        target.name,
        blake3::hash(&input).to_hex().split_at(8).0
    );
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::write(&file, input).expect("a file in cargo's folder for tests");
    Some(format!(
        "{}: {}. To parse it again:\n  cargo run --package fuzz-targets -- run {} {}",
        target.name,
        target.property,
        target.name,
        file.display()
    ))
}

/// Regression inputs, each of which once made this target fail.
fn findings(target: &Target) -> Vec<Vec<u8>> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("findings");
    let Ok(files) = fs::read_dir(folder.join(target.name)) else {
        return Vec::new();
    };
    let mut paths: Vec<PathBuf> = files
        .map(|file| file.expect("a file of the tree").path())
        .collect();
    paths.sort();
    let read = |path| fs::read(path).expect("a file of the tree");
    paths.into_iter().map(read).collect()
}
