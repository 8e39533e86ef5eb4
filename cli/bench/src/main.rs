//! The program `convoy-bench`: `convoy bench X ...` executes it as `convoy-bench X ...`.

use std::process::ExitCode;

use clap::Parser;
use convoy_cli::failure;
use convoy_testbed::bench::arguments::developer::DeveloperBenchmark;
use convoy_testbed::bench::run_until_interrupted;

/// Benchmarks for the developers of Convoy, usually started as `convoy bench`.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    benchmark: DeveloperBenchmark,
}

fn main() -> ExitCode {
    let Arguments { benchmark } = Arguments::parse();
    let result = run_until_interrupted(convoy_bench::run(&benchmark));
    result.unwrap_or_else(|error| failure::report(&error))
}
