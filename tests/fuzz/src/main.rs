//! A command that lists the fuzz targets, or replays input files through one without libFuzzer.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use convoy_output::{eprint_line, print_line};
use fuzz_targets::{TARGETS, find_target};

const USAGE: &str = "\
fuzz-targets list                    names of all targets, and what they promise
fuzz-targets run TARGET FILE...      parses files as this target does";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match dispatch(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprint_line(format_args!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn dispatch(args: &[&str]) -> Result<()> {
    match args {
        ["list"] => {
            for target in TARGETS {
                print_line(format_args!("{}: {}", target.name, target.property));
            }
            Ok(())
        }
        ["run", name, files @ ..] => run(name, files),
        _ => bail!("one of these is wanted:\n{USAGE}"),
    }
}

fn run(name: &str, files: &[&str]) -> Result<()> {
    let target = find_target(name).with_context(|| {
        format!("there is no target {name:?}; `fuzz-targets list` names them all")
    })?;
    for file in files {
        let bytes = std::fs::read(file).with_context(|| format!("cannot read {file}"))?;
        target.run(&bytes);
        eprint_line(format_args!("{file}: {name} keeps its promise"));
    }
    Ok(())
}
