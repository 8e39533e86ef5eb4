//! `convoy bench`: finds the cluster of a benchmark across nodes, or makes one of an allocation.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use convoy_cli::Interrupts;
use convoy_cli::worker_program::WorkerProgram;
use convoy_testbed::{BenchCommand, bench_on_cluster};
use tokio::time::sleep;

use super::block_on;
use crate::allocation::{
    self, Launch, LaunchFlags, Member, Outcome, Proposal, Replicas, Workplace,
};
use crate::arguments::WORK_DIR;

/// Between two looks at whether the founder is done.
const POLL_PERIOD: Duration = Duration::from_millis(500);

pub(crate) fn bench(command: &BenchCommand) -> anyhow::Result<ExitCode> {
    let Some(cluster) = command.cluster() else {
        return convoy_testbed::bench(command);
    };
    let flags = LaunchFlags {
        rendezvous: &cluster.rendezvous,
        gpus: cluster.gpus,
        cluster_key: cluster.coordinators.key_file(),
        insecure: false,
        port: 0,
        work_dir: Path::new(WORK_DIR),
    };
    let launch = Launch::detect(&flags)?.filter(|_| !cluster.coordinators.is_named());
    block_on(async {
        let mut interrupts = Interrupts::listen()?;
        match launch {
            Some(launch) => in_allocation(command, launch, &mut interrupts).await,
            None => {
                bench_on_cluster(command, &cluster.coordinators.caller()?, &mut interrupts).await
            }
        }
    })
}

/// The founder runs the benchmark, and the others stay until it has left.
async fn in_allocation(
    command: &BenchCommand,
    launch: Launch,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    let checked = WorkerProgram::find_with_libtorch().and_then(|_| {
        Ok(command
            .spec()
            .map(convoy_documents::base_folder)
            .transpose()?)
    });
    let (specs_from, mut proposal) = match checked {
        Ok(folder) => (folder, Proposal::default()),
        Err(error) => (None, Proposal::for_error(&launch, error)?),
    };
    proposal.purpose = "bench".to_owned();
    let met = match allocation::meet(&launch, proposal, interrupts, |_| Ok(1)).await? {
        Outcome::Met(met) => met,
        Outcome::Left(code) => return Ok(code),
    };
    let mut folder = tempfile::tempdir().context("no temporary folder")?;
    let place = Workplace {
        work_dir: folder.path(),
        specs_from: specs_from.as_deref().unwrap_or(folder.path()),
        input_dir: None,
        logs: folder.path().to_owned(),
        replicas: Replicas::new(folder.path().join("coordinator")),
    };
    let mut member = tokio::select! {
        member = Member::start(launch, met, place) => member?,
        interrupt = interrupts.next() => return Ok(interrupt.exit_code().into()),
    };
    let ended = take_part(command, &mut member, interrupts).await;
    // Errors name its logs.
    folder.disable_cleanup(ended.is_err());
    member.agent.stop().await;
    member.stop(true, true).await;
    ended
}

async fn take_part(
    command: &BenchCommand,
    member: &mut Member,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    if member.is_founder() {
        member.assemble().await?;
        return bench_on_cluster(command, &member.caller, interrupts).await;
    }
    let founder_left = async {
        while !member.has_founder_left().await? {
            sleep(POLL_PERIOD).await;
        }
        Ok(ExitCode::SUCCESS)
    };
    tokio::select! {
        left = founder_left => left,
        interrupt = interrupts.next() => Ok(ExitCode::from(interrupt.exit_code())),
    }
}
