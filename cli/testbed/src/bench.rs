//! `convoy bench`: figures beside those of others, on this machine.
//!
//! Contenders take turns, so that whatever disturbs the machine disturbs all of them. Beside PyTorch this process only
//! conducts: contenders are [`group`]s of processes, ours hidden commands of `convoy-worker`, the others Python scripts that
//! stand beside this file. Beside etcd ([`coordinator`]) it is the client of both.
//!
//! Benchmarks across nodes are jobs of a [`cluster`].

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

use crate::member;

/// Measures until it is done or someone wants it to end; nothing that was started is left then.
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
                BenchCommand::Member(arguments) => Err(member::become_member(&arguments.command)),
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

/// The same for a benchmark that has [`BenchCommand::cluster`]; no job of it is left then.
pub async fn bench_on_cluster(
    command: &BenchCommand,
    caller: &Caller,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    let cluster = command
        .cluster()
        .context("this benchmark runs on one machine")?;
    let mut runner = cluster::Runner::new(caller, cluster);
    let measure = async {
        if let BenchCommand::Scaling(arguments) = command {
            scaling::run(arguments, &mut runner).await?;
        } else if let BenchCommand::Allreduce(arguments) = command {
            allreduce::nodes::run(arguments, &mut runner).await?;
        }
        Ok(())
    };
    let ended = until_interrupted(measure, interrupts).await;
    runner.clean_up().await;
    ended
}

async fn until_interrupted(
    measure: impl Future<Output = anyhow::Result<()>>,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    tokio::select! {
        measured = measure => measured.map(|()| ExitCode::SUCCESS),
        interrupt = interrupts.next() => {
            eprint_line(interrupt.reason());
            Ok(ExitCode::from(interrupt.exit_code()))
        }
    }
}

impl BenchCommand {
    /// Where it runs, if that is not this machine alone.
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

    /// The job spec that it trains, if it is given one.
    #[must_use]
    pub fn spec(&self) -> Option<&Path> {
        let Self::Scaling(arguments) = self else {
            return None;
        };
        Some(&arguments.spec)
    }
}
