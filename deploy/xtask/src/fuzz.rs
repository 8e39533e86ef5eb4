//! `cargo xtask fuzz`: runs the parsers of untrusted input (`tests/fuzz`) under libFuzzer, one
//! target per core.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use convoy_output::eprint_line;
use convoy_setup::commands;

use crate::steps::{StepOutcome, Steps};
use crate::workspace::{TEST_PROFILE, Workspace, cores};

const PACKAGE: &str = "fuzz-targets";

/// Instruments branches and comparisons: the flags of `cargo fuzz` that stable Rust supports.
/// Sanitizers are left out; they find bugs in `unsafe` code, and the fuzzed crates have almost
/// none.
const COVERAGE_FLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
     -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
     -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Passed as `--target` although it is the only platform, so that cargo does not instrument build
/// scripts and macros.
const TARGET_TRIPLE: &str = "x86_64-unknown-linux-gnu";

/// An input that takes this long counts as a hang. Normal parsing is far faster on any machine.
const HANG_SECONDS: u32 = 20;

/// The parsers accept megabytes, but a few kilobytes are enough to exercise them.
const MAX_INPUT_BYTES: u32 = 16 << 10;

/// Far above what any target retains. The targets enforce their own limit per input.
const MAX_MEMORY_MB: u32 = 4 << 10;

/// Which targets to fuzz, and for how long.
#[derive(clap::Args)]
pub(crate) struct FuzzOptions {
    /// Targets to fuzz, as named in `tests/fuzz/src/lib.rs`. Default: all.
    #[arg(value_name = "TARGET")]
    targets: Vec<String>,
    /// Seconds for each target.
    #[arg(long, value_name = "N", default_value_t = 60,
          value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
}

/// Builds the fuzzer and runs it, stopping at the first failure. The corpus is kept for later runs.
pub(crate) fn run(workspace: &Workspace, options: &FuzzOptions, steps: &mut Steps) -> Result<()> {
    let all_targets = build(workspace, steps)?;
    let is_unknown = |name: &&String| !all_targets.contains(name);
    if let Some(name) = options.targets.iter().find(is_unknown) {
        bail!(
            "there is no target {name:?}; the targets are {}",
            all_targets.join(", ")
        );
    }
    let targets = if options.targets.is_empty() {
        &all_targets
    } else {
        &options.targets
    };
    fuzz_step(workspace, targets, options.seconds, steps)
}

/// Like [`run`], for all targets, which share `budget`.
pub(crate) fn run_all_within(
    workspace: &Workspace,
    budget: Duration,
    steps: &mut Steps,
) -> Result<()> {
    let targets = build(workspace, steps)?;
    let seconds = seconds_per_target(budget, targets.len(), cores());
    fuzz_step(workspace, &targets, seconds, steps)
}

/// Divides `budget` among the targets. The result is at least 1, since libFuzzer treats 0 as no
/// limit.
fn seconds_per_target(budget: Duration, targets: usize, cores: usize) -> u32 {
    let rounds = targets.div_ceil(cores).max(1) as u64;
    let seconds = (budget.as_secs() / rounds).max(1);
    u32::try_from(seconds).unwrap_or(u32::MAX)
}

/// Returns the names of all targets.
fn build(workspace: &Workspace, steps: &mut Steps) -> Result<Vec<String>> {
    steps.run("fuzzer", "building the fuzz targets with libFuzzer", || {
        commands::run(&mut build_command(workspace), "building the fuzzer")?;
        Ok(StepOutcome::Done)
    })?;
    list_targets(workspace)
}

fn fuzz_step(
    workspace: &Workspace,
    targets: &[String],
    seconds: u32,
    steps: &mut Steps,
) -> Result<()> {
    let description = format!("{} targets for {seconds} s each", targets.len());
    steps.run("fuzzing", &description, || {
        fuzz_all(workspace, targets, seconds).map(|()| StepOutcome::Done)
    })
}

fn fuzz_all(workspace: &Workspace, targets: &[String], seconds: u32) -> Result<()> {
    let queue = Mutex::new(targets.iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || {
        while let Some(target) = next() {
            eprint_line(format_args!("    {target}"));
            if let Err(error) = fuzz(workspace, target, seconds) {
                // Drain the queue, so that the other threads start no more targets.
                while next().is_some() {}
                return Err(error);
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores()).map(|_| scope.spawn(work)).collect();
        let mut results = workers.into_iter().map(|worker| {
            let result = worker.join();
            result.unwrap_or_else(|_| bail!("a fuzzing thread panicked"))
        });
        results.try_for_each(|result| result)
    })
}

fn build_command(workspace: &Workspace) -> Command {
    let mut build = workspace.cargo_build(TEST_PROFILE);
    build
        .args(["--package", PACKAGE, "--features", "libfuzzer"])
        .args([
            "--bin",
            "libfuzzer",
            "--target",
            TARGET_TRIPLE,
            "--target-dir",
        ])
        .arg(fuzz_folder(workspace))
        .env("RUSTFLAGS", COVERAGE_FLAGS);
    build
}

/// Holds the fuzzer's build output, corpus and findings.
fn fuzz_folder(workspace: &Workspace) -> PathBuf {
    workspace.target.join("fuzz")
}

fn fuzzer_command(workspace: &Workspace) -> Command {
    Command::new(
        fuzz_folder(workspace)
            .join(TARGET_TRIPLE)
            .join(TEST_PROFILE)
            .join("libfuzzer"),
    )
}

fn list_targets(workspace: &Workspace) -> Result<Vec<String>> {
    // Without a target, the binary prints all target names. `-help=1` makes libFuzzer print its
    // help to stderr instead of fuzzing.
    let list = commands::capture(
        fuzzer_command(workspace).arg("-help=1"),
        "listing the targets",
    )?;
    Ok(list.lines().map(str::to_owned).collect())
}

fn fuzz(workspace: &Workspace, target: &str, seconds: u32) -> Result<()> {
    let corpus = fuzz_folder(workspace).join("corpus").join(target);
    let findings = fuzz_folder(workspace).join("findings").join(target);
    for folder in [&corpus, &findings] {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
    }
    let mut fuzzer = fuzzer_command(workspace);
    fuzzer
        .arg(&corpus)
        .arg(format!("-artifact_prefix={}/", findings.display()))
        .arg(format!("-max_total_time={seconds}"))
        .arg(format!("-timeout={HANG_SECONDS}"))
        .arg(format!("-max_len={MAX_INPUT_BYTES}"))
        .arg(format!("-rss_limit_mb={MAX_MEMORY_MB}"))
        .arg("-verbosity=0")
        .env("CONVOY_FUZZ_TARGET", target)
        .env("CONVOY_FUZZ_SEEDS", &corpus);
    commands::capture(&mut fuzzer, target).with_context(|| {
        format!(
            "fuzz target {target} failed on an input. To reproduce:\n  \
             cargo run --package {PACKAGE} -- run {target} {}/FILE\n\
             Once the bug is fixed, add the file to tests/fuzz/findings/{target}",
            findings.display()
        )
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_share_the_budget_of_each_core() {
        let budget = Duration::from_mins(1);
        assert_eq!(seconds_per_target(budget, 5, 2), 20);
        assert_eq!(seconds_per_target(budget, 5, 64), 60);
        assert_eq!(seconds_per_target(budget, 500, 1), 1);
    }

    #[test]
    fn build_scripts_and_macros_are_not_instrumented() {
        let line = commands::command_line(&build_command(&Workspace::at("/tree".into())));
        assert!(line.contains("--target x86_64-unknown-linux-gnu"), "{line}");
        assert!(line.contains("--target-dir /tree/target/fuzz"), "{line}");
    }
}
