//! The benchmarks for Convoy's developers, which compare it with other systems on this machine, and
//! a model of a cluster for the scheduler.
//!
//! Their arguments, and what they share with the benchmarks for operators, are in
//! [`convoy_testbed::bench`].

mod confidence;
mod coordinator;
mod data;
mod elastic_job;
mod goodput;
mod model_cluster;
mod processes;
mod queue;
mod recovery;
mod spares;
mod timeline;
mod train;
mod training_group;
mod watchers;

use std::process::ExitCode;

use convoy_testbed::bench::arguments::developer::DeveloperBenchmark;
use convoy_testbed::bench::run_until_interrupted;

pub use model_cluster::{ModelCluster, ModelJob};

/// Runs a benchmark, prints its results and writes its JSON report.
pub fn run(benchmark: &DeveloperBenchmark) -> anyhow::Result<ExitCode> {
    run_until_interrupted(measure(benchmark))
}

async fn measure(benchmark: &DeveloperBenchmark) -> anyhow::Result<()> {
    match benchmark {
        DeveloperBenchmark::Coordinator(arguments) => coordinator::run(arguments).await,
        DeveloperBenchmark::Data(arguments) => data::run(arguments).await,
        DeveloperBenchmark::Goodput(arguments) => goodput::run(arguments).await,
        DeveloperBenchmark::Queue(arguments) => queue::run(arguments).await,
        DeveloperBenchmark::Recovery(arguments) => recovery::run(arguments).await,
        DeveloperBenchmark::Spares(arguments) => spares::run(arguments).await,
        DeveloperBenchmark::Train(arguments) => train::run(arguments).await,
        DeveloperBenchmark::Watchers(arguments) => watchers::run(arguments).await,
    }
}
