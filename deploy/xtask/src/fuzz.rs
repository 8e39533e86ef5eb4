//! `cargo xtask fuzz`: everything that parses bytes from outside under libFuzzer, one target on each core (`tests/fuzz`).

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread;

use anyhow::{Context, Result, bail};
use convoy_output::eprint_line;
use convoy_setup::commands;

use crate::steps::{Ending, Steps};
use crate::workspace::Workspace;

const PACKAGE: &str = "fuzz-targets";

/// Counters of branches that were taken, and of what was compared with what: what `cargo fuzz` asks of the compiler, as far as
/// stable Rust has it. Its sanitizers would look for errors of `unsafe` code, of which the targets' crates have next to none.
const COVERAGE: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
     -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
     -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Said even though there is no other: only then are build scripts and macros compiled without the counters.
const PLATFORM: &str = "x86_64-unknown-linux-gnu";

/// What parses so much more quickly than this is no hang on any machine.
const HANG_SECONDS: u32 = 20;

/// Parsers have limits of megabytes; what they do with inputs shows in the first kilobytes.
const MOST_INPUT_BYTES: u32 = 16 << 10;

/// Far above what all targets keep; what one input may take is the targets' own rule.
const MOST_MEMORY_MB: u32 = 4 << 10;

/// Which targets, and how long each.
#[derive(clap::Args)]
pub(crate) struct Wanted {
    /// Names of targets, as `tests/fuzz/src/lib.rs` has them; all if none is named.
    #[arg(value_name = "TARGET")]
    targets: Vec<String>,
    /// Seconds for each target.
    #[arg(long, value_name = "N", default_value_t = 60)]
    seconds: u32,
}

impl Wanted {
    /// What `cargo xtask test --long` does.
    pub(crate) fn everything() -> Self {
        Self {
            targets: Vec::new(),
            seconds: 60,
        }
    }
}

/// Builds the fuzzer and lets it look for inputs that break a promise; the first ends it. What it learnt is kept for the next time.
pub(crate) fn run(workspace: &Workspace, wanted: &Wanted, steps: &mut Steps) -> Result<()> {
    steps.run("fuzzer", "the targets with libFuzzer", || {
        commands::run(&mut build(workspace), "building the fuzzer")?;
        Ok(Ending::Done)
    })?;
    let known = names(workspace)?;
    let unknown = |name: &&String| !known.contains(name);
    if let Some(name) = wanted.targets.iter().find(unknown) {
        bail!(
            "there is no target {name:?}; there are {}",
            known.join(", ")
        );
    }
    let targets = if wanted.targets.is_empty() {
        &known
    } else {
        &wanted.targets
    };
    let (count, seconds) = (targets.len(), wanted.seconds);
    let what = format!("{count} targets for {seconds} s each");
    steps.run("fuzzing", &what, || {
        fuzz_all(workspace, targets, seconds).map(|()| Ending::Done)
    })
}

fn fuzz_all(workspace: &Workspace, targets: &[String], seconds: u32) -> Result<()> {
    let rest = Mutex::new(targets.iter());
    let next = || rest.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || {
        while let Some(target) = next() {
            eprint_line(format_args!("    {target}"));
            if let Err(error) = fuzz(workspace, target, seconds) {
                // The others begin no more.
                while next().is_some() {}
                return Err(error);
            }
        }
        Ok(())
    };
    let cores = thread::available_parallelism()?.get();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let mut ends = workers.into_iter().map(|worker| {
            let end = worker.join();
            end.unwrap_or_else(|_| bail!("a thread that fuzzes panicked"))
        });
        ends.try_for_each(|end| end)
    })
}

fn build(workspace: &Workspace) -> Command {
    let mut build = workspace.cargo(&["build", "--locked", "--profile", "ci"]);
    build
        .args(["--package", PACKAGE, "--features", "libfuzzer"])
        .args(["--bin", "libfuzzer", "--target", PLATFORM, "--target-dir"])
        .arg(folder(workspace))
        .env("RUSTFLAGS", COVERAGE);
    build
}

/// What the fuzzer is built from, learns and finds.
fn folder(workspace: &Workspace) -> PathBuf {
    workspace.target.join("fuzz")
}

fn fuzzer(workspace: &Workspace) -> Command {
    Command::new(folder(workspace).join(PLATFORM).join("ci/libfuzzer"))
}

fn names(workspace: &Workspace) -> Result<Vec<String>> {
    // Without a target it prints them; libFuzzer's help, to stderr, keeps it from looking for more.
    let list = commands::capture(fuzzer(workspace).arg("-help=1"), "listing the targets")?;
    Ok(list.lines().map(str::to_owned).collect())
}

fn fuzz(workspace: &Workspace, target: &str, seconds: u32) -> Result<()> {
    let corpus = folder(workspace).join("corpus").join(target);
    let findings = folder(workspace).join("findings").join(target);
    for folder in [&corpus, &findings] {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
    }
    let mut fuzzer = fuzzer(workspace);
    fuzzer
        .arg(&corpus)
        .arg(format!("-artifact_prefix={}/", findings.display()))
        .arg(format!("-max_total_time={seconds}"))
        .arg(format!("-timeout={HANG_SECONDS}"))
        .arg(format!("-max_len={MOST_INPUT_BYTES}"))
        .arg(format!("-rss_limit_mb={MOST_MEMORY_MB}"))
        .arg("-verbosity=0")
        .env("CONVOY_FUZZ_TARGET", target)
        .env("CONVOY_FUZZ_SEEDS", &corpus);
    commands::capture(&mut fuzzer, target).with_context(|| {
        format!(
            "an input breaks the promise of {target}. To parse it again:\n  \
             cargo run --package {PACKAGE} -- run {target} {}/FILE\n\
             Once that is mended, keep the file below tests/fuzz/findings/{target}",
            findings.display()
        )
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_scripts_and_macros_get_no_counters() {
        let line = commands::command_line(&build(&Workspace::at("/tree".into())));
        assert!(line.contains("--target x86_64-unknown-linux-gnu"), "{line}");
        assert!(line.contains("--target-dir /tree/target/fuzz"), "{line}");
    }
}
