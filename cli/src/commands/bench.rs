//! Entry point of `convoy bench`. A multi-node benchmark runs on an existing cluster, or on an
//! *allocation*: a temporary cluster of all nodes that run this command.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use convoy_bench::{BenchCommand, bench_on_cluster};
use convoy_cli::Interrupts;
use convoy_cli::failure::UsageError;
use convoy_cli::worker_program::WorkerProgram;
use convoy_launch::allocation::{
    self, AllocationNode, JoinProposal, LaunchConfig, LaunchFlags, NodePaths, RendezvousOutcome,
    ReplicaFolders,
};
use tokio::time::sleep;

use super::block_on;
use crate::arguments::DEFAULT_WORK_DIR;

/// How often the other nodes check whether the node that runs the benchmark has finished.
const POLL_PERIOD: Duration = Duration::from_millis(500);

pub(crate) fn bench(command: &BenchCommand) -> anyhow::Result<ExitCode> {
    let Some(cluster) = command.cluster() else {
        return convoy_bench::bench(command);
    };
    let flags = LaunchFlags {
        rendezvous: &cluster.rendezvous,
        gpus: cluster.gpus,
        cluster_key: cluster.coordinators.key_file(),
        insecure: false,
        port: 0,
        work_dir: Path::new(DEFAULT_WORK_DIR),
    };
    // A cluster selected by `--cluster` or `--coordinator` takes precedence over an allocation.
    let launch = LaunchConfig::detect(&flags)?.filter(|_| !cluster.coordinators.is_named());
    if launch.is_some() && matches!(command, BenchCommand::Nodes(nodes) if nodes.drain) {
        let reason =
            "--drain needs a permanent cluster, but this allocation ends with the benchmark";
        let error = UsageError::new(reason.to_owned());
        return Err(error
            .hint("omit --drain, or name a cluster with --cluster")
            .into());
    }
    block_on(async {
        let mut interrupts = Interrupts::listen()?;
        match launch {
            Some(launch) => run_in_allocation(command, launch, &mut interrupts).await,
            None => {
                bench_on_cluster(command, &cluster.coordinators.caller()?, &mut interrupts).await
            }
        }
    })
}

/// The founder (the first coordinator's node) runs the benchmark; the others stay until it leaves.
async fn run_in_allocation(
    command: &BenchCommand,
    launch: LaunchConfig,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    let spec_folder = WorkerProgram::find_with_libtorch().and_then(|_| {
        Ok(command
            .spec()
            .map(convoy_toml_files::base_folder)
            .transpose()?)
    });
    let (specs_from, mut proposal) = match spec_folder {
        Ok(folder) => (folder, JoinProposal::default()),
        Err(error) => (None, JoinProposal::for_error(&launch, error)?),
    };
    // All nodes propose the same work. No job folder is reserved, so the job number is just 1.
    proposal.work_hash = "bench".to_owned();
    let admission =
        match allocation::join_rendezvous(&launch, proposal, interrupts, |_| Ok(1)).await? {
            RendezvousOutcome::Admitted(admission) => admission,
            RendezvousOutcome::Interrupted(interrupt) => return Ok(interrupt.exit_code().into()),
            RendezvousOutcome::Exit(code) => return Ok(code),
        };
    let mut folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    let paths = NodePaths {
        work_dir: folder.path(),
        specs_from: specs_from.as_deref().unwrap_or(folder.path()),
        network_file: None,
        input_dir: None,
        python: None,
        environment: None,
        checkpoint_minutes: None,
        pause_epoch: None,
        logs: folder.path().to_owned(),
        replicas: ReplicaFolders::new(folder.path().join("coordinator")),
    };
    let mut node = tokio::select! {
        node = AllocationNode::start(launch, admission, paths) => node?,
        interrupt = interrupts.next() => return Ok(interrupt.exit_code().into()),
    };
    let result = run_or_wait(command, &mut node, interrupts).await;
    // Keep the folder after an error, whose message refers to the logs in it.
    folder.disable_cleanup(result.is_err());
    node.agent.stop().await;
    let (is_cluster_shutdown, is_final) = (true, true);
    node.stop(is_cluster_shutdown, is_final).await;
    result
}

async fn run_or_wait(
    command: &BenchCommand,
    node: &mut AllocationNode,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    if node.is_founder() {
        node.assemble().await?;
        return bench_on_cluster(command, &node.caller, interrupts).await;
    }
    let founder_left = async {
        while !node.has_founder_left().await? {
            sleep(POLL_PERIOD).await;
        }
        Ok(ExitCode::SUCCESS)
    };
    tokio::select! {
        result = founder_left => result,
        interrupt = interrupts.next() => Ok(ExitCode::from(interrupt.exit_code())),
    }
}
