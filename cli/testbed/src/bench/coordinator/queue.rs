//! What a long queue costs other requests: two clusters with equally many agents take turns, one of
//! them full and with waiting jobs. The agents start no workers.

use std::time::Duration;

use anyhow::{Context, ensure};
use convoy_client::JobsClient;
use convoy_output::{eprint_line, print_line};
use convoy_process::Spawner;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::super::arguments::CoordinatorArguments;
use super::super::report::{Report, headed};
use super::load::{self, Client, Work};
use super::ours::{Ours, spec_json};
use super::{agents, allow_files};
use crate::certificates::Security;
use crate::statistics::{quantile, rotation};
use crate::workplace::Folder;

const CONTENDERS: [&str; 2] = ["idle", "full"];
const JOBS_PER_NODE: usize = 10;
/// Of each node, and the workers of each job.
const SLOTS: u32 = 8;
const SUBMITTERS: usize = 16;
const FILL_TIMEOUT: Duration = Duration::from_secs(60);
const FILL_POLL_PERIOD: Duration = Duration::from_millis(100);

/// Times the writes of one client, prints the result and writes it.
pub(super) async fn run(
    waiting: usize,
    arguments: &CoordinatorArguments,
    spawner: &Spawner,
) -> anyhow::Result<()> {
    let report = Report::without_python(arguments.rounds.get(), &arguments.file)?;
    let nodes = waiting / JOBS_PER_NODE;
    allow_files(u32::try_from(CONTENDERS.len() * nodes)?)?;
    let folder = Folder::create(&arguments.data_dir, "bench-queue")?;
    let (mut clusters, mut sessions) = (Vec::new(), Vec::new());
    for name in CONTENDERS {
        let own = folder.path().join(name);
        convoy_files::ensure_folder(&own)?;
        let mut ours = Ours::start(spawner, &own, Security::Plaintext).await?;
        ours.prepare(1).await?;
        let (address, _) = ours.coordinators.leading_member().await?;
        let ignore = |stream: tonic::Streaming<_>| async {
            Ok(stream.try_for_each(|_| async { Ok(()) }).await?)
        };
        sessions.push(agents::attach_all(address, nodes, SLOTS, ignore).await?);
        clusters.push(ours);
    }
    eprint_line(format_args!("submitting {} jobs", nodes + waiting));
    let submit = |_| async {
        let jobs = JobsClient::new(clusters[1].caller());
        jobs.submit(spec_json(SLOTS), SLOTS).await.map(drop)
    };
    let submitted = stream::iter(0..nodes + waiting).map(submit);
    submitted
        .buffer_unordered(SUBMITTERS)
        .try_collect::<()>()
        .await?;
    let filled = timeout(FILL_TIMEOUT, wait_until_full(&clusters[1])).await;
    filled.with_context(|| format!("the cluster was not full after {FILL_TIMEOUT:?}"))??;
    let latencies_us = measure(&clusters, arguments).await?;
    for agents in &mut sessions {
        ensure!(
            agents.try_join_next().is_none(),
            "an agent lost its session, as when the leader changes"
        );
    }
    print_line(table(&latencies_us, nodes, waiting));
    report.write(json!({
        "benchmark": "coordinator with a queue",
        "nodes": nodes,
        "waiting_jobs": waiting,
        "idle_and_full_us": latencies_us,
    }))
}

async fn wait_until_full(ours: &Ours) -> anyhow::Result<()> {
    let jobs = JobsClient::new(ours.caller());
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

/// Of each cluster, ascending.
async fn measure(
    clusters: &[Ours],
    arguments: &CoordinatorArguments,
) -> anyhow::Result<[Vec<f64>; 2]> {
    let length = Duration::from_millis(arguments.turn_ms.into());
    let mut latencies_us = [Vec::new(), Vec::new()];
    // The first round does not count: memory is found.
    for round in 0..=arguments.rounds.get() as usize {
        for index in rotation(CONTENDERS.len(), round) {
            let clients = clusters[index].clients(1, 1).await?;
            let mut clients = clients.into_iter().map(Client::Ours).collect();
            let turn = load::turn(&mut clients, Work::Write, length).await?;
            if round > 0 {
                latencies_us[index].extend(turn.latencies_us);
            }
        }
    }
    for own in &mut latencies_us {
        own.sort_by(f64::total_cmp);
    }
    Ok(latencies_us)
}

fn table(latencies_us: &[Vec<f64>; 2], nodes: usize, waiting: usize) -> String {
    let title = format!("one writer, {nodes} nodes; ms");
    let mut table = headed(&[&title, "writes", "median", "99 %", "99.9 %", "longest"]);
    let names = ["idle".to_owned(), format!("full, {waiting} jobs waiting")];
    for (name, sorted) in names.into_iter().zip(latencies_us) {
        let times =
            [0.5, 0.99, 0.999, 1.0].map(|share| format!("{:.2}", quantile(sorted, share) / 1e3));
        table.add_row([name, sorted.len().to_string()].into_iter().chain(times));
    }
    table.to_string()
}
