//! Measures how a long job queue affects write latency. Two clusters with equally many fake agents
//! take turns: one is idle, the other is full and has waiting jobs. The agents start no workers.

use std::time::Duration;

use anyhow::{Context, ensure};
use convoy_client::JobsClient;
use convoy_output::{eprint_line, print_line};
use convoy_testbed::certificates::Security;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::{quantile, sorted};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::convoy_cluster::{ConvoyCluster, spec_json};
use super::load;
use super::{ONE_WRITER, agents, ensure_file_limit};
use crate::arguments::developer::CoordinatorArguments;
use crate::report::{BenchReport, table_with_headers};

/// The cluster gets one node for this many waiting jobs.
const JOBS_PER_NODE: usize = 10;
/// Slots per node, and also workers per job.
const SLOTS: u32 = 8;
const SUBMITTERS: usize = 16;
const FILL_TIMEOUT: Duration = Duration::from_secs(60);
const FILL_POLL_PERIOD: Duration = Duration::from_millis(100);

/// Times one client's writes, prints the results and writes the JSON report.
pub(super) async fn run(
    waiting_jobs: usize,
    arguments: &CoordinatorArguments,
) -> anyhow::Result<()> {
    let report = BenchReport::without_python(arguments.rounds.get(), &arguments.file)?;
    let nodes = waiting_jobs / JOBS_PER_NODE;
    ensure_file_limit(u32::try_from(2 * nodes)?)?;
    let folder = ScratchFolder::create(&arguments.data_dir, "bench-queue")?;
    let start =
        async |name| ConvoyCluster::start(&folder.path().join(name), Security::Plaintext, 1).await;
    let clusters = [start("idle").await?, start("full").await?];
    let mut sessions = Vec::new();
    for convoy in &clusters {
        let (address, _) = convoy.coordinators.leader_process().await?;
        let ignore = |stream: tonic::Streaming<_>| async {
            Ok(stream.try_for_each(|_| async { Ok(()) }).await?)
        };
        sessions.push(agents::attach_all(address, nodes, SLOTS, ignore).await?);
    }
    eprint_line(format_args!("submitting {} jobs", nodes + waiting_jobs));
    // The first `nodes` jobs fill the cluster, and the rest wait.
    let submit = |_| async {
        let jobs = JobsClient::new(clusters[1].caller());
        jobs.submit(spec_json(SLOTS), SLOTS).await.map(drop)
    };
    let submitted = stream::iter(0..nodes + waiting_jobs).map(submit);
    submitted
        .buffer_unordered(SUBMITTERS)
        .try_collect::<()>()
        .await?;
    let filled = timeout(FILL_TIMEOUT, wait_until_full(&clusters[1])).await;
    filled.with_context(|| {
        format!("the benchmark's jobs did not fill the cluster within {FILL_TIMEOUT:?}")
    })??;
    let turns = load::take_turns(&clusters, ONE_WRITER, arguments).await?;
    let latencies_us =
        turns.map(|turns| sorted(turns.into_iter().flat_map(|turn| turn.latencies_us)));
    for agents in &mut sessions {
        ensure!(
            agents.try_join_next().is_none(),
            "an agent lost its connection during the measurement; the leader may have changed"
        );
    }
    print_line(table(&latencies_us, nodes, waiting_jobs));
    report.write(json!({
        "benchmark": "coordinator with a queue",
        "nodes": nodes,
        "waiting_jobs": waiting_jobs,
        "idle_and_full_us": latencies_us,
    }))
}

async fn wait_until_full(convoy: &ConvoyCluster) -> anyhow::Result<()> {
    let jobs = JobsClient::new(convoy.caller());
    while jobs
        .list_nodes()
        .await?
        .iter()
        .any(|node| node.used.is_empty())
    {
        sleep(FILL_POLL_PERIOD).await;
    }
    Ok(())
}

fn table(latencies_us: &[Vec<f64>; 2], nodes: usize, waiting_jobs: usize) -> String {
    let title = format!("one writer, {nodes} nodes; ms");
    let mut table = table_with_headers(&[&title, "writes", "median", "99 %", "99.9 %", "longest"]);
    let names = [
        "idle".to_owned(),
        format!("full, {waiting_jobs} jobs waiting"),
    ];
    for (name, sorted) in names.into_iter().zip(latencies_us) {
        let times =
            [0.5, 0.99, 0.999, 1.0].map(|share| format!("{:.2}", quantile(sorted, share) / 1e3));
        table.add_row([name, sorted.len().to_string()].into_iter().chain(times));
    }
    table.to_string()
}
