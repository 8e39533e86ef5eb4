//! `convoy bench`: benchmarks that compare Convoy with other systems on this machine.
//!
//! The competitors take turns, so that noise on the machine affects them equally. In comparisons
//! with PyTorch, this process only orchestrates: each competitor is a [`group`] of processes that
//! run either a hidden `convoy-worker` command or one of the Python scripts in this module. In the
//! comparison with etcd ([`coordinator`]), it is the client of both.
//!
//! Multi-node benchmarks run as jobs on a [`cluster`].

mod allreduce;
mod arguments;
mod cluster;
mod coordinator;
mod data;
mod elastic;
mod goodput;
mod group;
mod machine;
mod python;
mod queue;
mod recovery;
mod report;
mod scaling;
mod train;
mod watchers;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use convoy_cli::Interrupts;
use convoy_client::Caller;
use convoy_output::eprint_line;
use convoy_process::Spawner;

pub use arguments::BenchCommand;
pub use cluster::ClusterArguments;

use crate::child_process;

/// Runs a benchmark until it completes or is interrupted. Leaves no processes behind.
pub fn bench(command: &BenchCommand) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the conductor")?;
    runtime.block_on(async {
        let mut interrupts = Interrupts::listen()?;
        let spawner = Spawner::start()?;
        let measure = async {
            match command {
                BenchCommand::Allreduce(arguments) => allreduce::run(arguments, &spawner).await,
                BenchCommand::Coordinator(arguments) => coordinator::run(arguments, &spawner).await,
                BenchCommand::Data(arguments) => data::run(arguments, &spawner).await,
                BenchCommand::Goodput(arguments) => goodput::run(arguments, &spawner).await,
                BenchCommand::Member(arguments) => {
                    Err(child_process::exec_child(&arguments.command))
                }
                BenchCommand::Queue(arguments) => queue::run(arguments).await,
                BenchCommand::Recovery(arguments) => recovery::run(arguments, &spawner).await,
                BenchCommand::Scaling(_) => bail!("this benchmark needs a cluster"),
                BenchCommand::Train(arguments) => train::run(arguments, &spawner).await,
                BenchCommand::Watchers(arguments) => watchers::run(arguments, &spawner).await,
            }
        };
        until_interrupted(measure, &mut interrupts).await
    })
}

/// Like [`bench()`], for a benchmark with a [`BenchCommand::cluster`]. Leaves no job running.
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
        } else if let BenchCommand::Allreduce(arguments) = command {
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
        let Self::Allreduce(arguments) = self else {
            return None;
        };
        let cluster = &arguments.cluster;
        let is_named = cluster.rendezvous.is_given() || cluster.coordinators.is_named();
        (arguments.nodes.is_some() || is_named).then_some(cluster)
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
