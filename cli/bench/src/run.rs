//! Runs the benchmark that the command line names.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use convoy_cli::{Interrupts, block_on};
use convoy_client::Caller;
use convoy_output::eprint_line;
use convoy_testbed::child_process;

use crate::arguments::developer::DeveloperBenchmark;
use crate::arguments::{BenchCommand, ClusterArguments};
use crate::{
    allreduce, cluster, coordinator, data, goodput, queue, recovery, scaling, spares, train,
    watchers, weak_nodes,
};

/// Runs a benchmark on this machine.
pub fn bench(command: &BenchCommand) -> anyhow::Result<ExitCode> {
    match command {
        BenchCommand::Allreduce(arguments) => run_until_interrupted(allreduce::run(arguments)),
        BenchCommand::Scaling(_) => bail!("this benchmark needs a cluster"),
        BenchCommand::Nodes(arguments) => run_until_interrupted(weak_nodes::self_test(arguments)),
        BenchCommand::Developer(benchmark) => run_until_interrupted(run_developer(benchmark)),
        BenchCommand::Member(arguments) => Err(child_process::exec_child(&arguments.command)),
    }
}

async fn run_developer(benchmark: &DeveloperBenchmark) -> anyhow::Result<()> {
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

/// Runs `measure` until it completes or a signal interrupts it. Leaves no processes behind.
fn run_until_interrupted(
    measure: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<ExitCode> {
    block_on(async { until_interrupted(measure, &mut Interrupts::listen()?).await })
}

/// Runs a benchmark that has a [`BenchCommand::cluster`]. Leaves no job running.
pub async fn bench_on_cluster(
    command: &BenchCommand,
    caller: &Caller,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    let cluster = command
        .cluster()
        .context("this benchmark runs on one machine")?;
    let mut runner = cluster::JobRunner::new(caller, cluster);
    let measure = async {
        if let BenchCommand::Scaling(arguments) = command {
            scaling::run(arguments, &mut runner).await?;
        } else if let BenchCommand::Nodes(arguments) = command {
            weak_nodes::run(arguments, &mut runner).await?;
        } else if let BenchCommand::Allreduce(arguments) = command {
            anyhow::ensure!(
                arguments.delay_ms.is_none(),
                "--delay-ms only works between processes on this machine: omit it, or omit the \
                 cluster flags"
            );
            allreduce::nodes::run(arguments, &mut runner).await?;
        }
        Ok(())
    };
    let result = until_interrupted(measure, interrupts).await;
    runner.clean_up().await;
    result
}

async fn until_interrupted(
    measure: impl Future<Output = anyhow::Result<()>>,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    tokio::select! {
        result = measure => result.map(|()| ExitCode::SUCCESS),
        interrupt = interrupts.next() => {
            eprint_line(interrupt.reason());
            Ok(ExitCode::from(interrupt.exit_code()))
        }
    }
}

impl BenchCommand {
    /// The cluster to run on, or `None` for a single-machine benchmark.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterArguments> {
        if let Self::Scaling(arguments) = self {
            return Some(&arguments.cluster);
        }
        if let Self::Nodes(arguments) = self {
            return arguments.self_test.is_none().then_some(&arguments.cluster);
        }
        let Self::Allreduce(arguments) = self else {
            return None;
        };
        let cluster = &arguments.cluster;
        let names_cluster = cluster.rendezvous.is_given() || cluster.coordinators.is_named();
        (arguments.nodes.is_some() || names_cluster).then_some(cluster)
    }

    /// The job spec that the benchmark trains, if it takes one.
    #[must_use]
    pub fn spec(&self) -> Option<&Path> {
        let Self::Scaling(arguments) = self else {
            return None;
        };
        Some(&arguments.spec)
    }
}
