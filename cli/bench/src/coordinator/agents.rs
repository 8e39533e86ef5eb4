//! Benchmarks the leading coordinator with thousands of fake node agents, each with its own
//! connection and one heartbeat per second. Measures the leader's CPU and memory use, and how long
//! a *directive* (here, the instruction to start a worker) takes to reach all agents.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use convoy_access::grpc::AuthenticatedChannel;
use convoy_client::{JobsClient, random_u64};
use convoy_output::eprint_line;
use convoy_proto::v1::agent_directive::Directive;
use convoy_proto::v1::agent_report::Report;
use convoy_proto::v1::agents_client::AgentsClient;
use convoy_proto::{PROTOCOL_VERSION, v1};
use futures::{StreamExt, stream};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tonic::Streaming;

use super::convoy_cluster::{ConvoyCluster, spec_json};
use crate::processes::usage;

const HEARTBEAT_PERIOD: Duration = Duration::from_secs(1);
/// Heartbeats are spread over their period in this many batches.
const HEARTBEAT_BATCHES: usize = 100;
const MAX_CONCURRENT_ATTACHES: usize = 64;
/// Capacity of an agent's send queue. Heartbeats are small and infrequent.
const MAX_QUEUED_REPORTS: usize = 4;
/// A job has a limited number of data shards, and each worker needs one.
const MAX_WORKERS_PER_JOB: usize = 4_000;
/// How long to wait for the next directive. Only a hang takes this long.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The leader's resource use and directive latency.
#[derive(Clone, Debug, Serialize)]
pub(super) struct AgentLoadResults {
    agents: usize,
    /// The time from the first connection until the leader has accepted the last agent.
    pub(super) attach_seconds: f64,
    /// CPU seconds per second, over `watched_seconds` with no traffic but heartbeats.
    pub(super) cores: f64,
    watched_seconds: f64,
    pub(super) resident_bytes: u64,
    /// From the submission of jobs that need every agent to the arrival of each agent's directive,
    /// ascending.
    pub(super) directive_seconds: Vec<f64>,
}

type ReportSender = mpsc::Sender<v1::AgentReport>;

/// Connects `agents` agents, measures the leader for `watch_duration`, then assigns a worker to
/// each agent.
pub(super) async fn measure(
    convoy: &ConvoyCluster,
    agents: usize,
    watch_duration: Duration,
) -> anyhow::Result<AgentLoadResults> {
    let (address, leader) = convoy.coordinators.leader_process().await?;
    let (arrival_sender, mut arrivals) = mpsc::unbounded_channel();
    let started = Instant::now();
    let slots = 1;
    let _sessions = attach_all(address, agents, slots, |stream| {
        listen(stream, arrival_sender.clone())
    })
    .await?;
    let attach_seconds = started.elapsed().as_secs_f64();
    eprint_line(format_args!("{agents} simulated agents are connected"));
    // Let the leader finish processing the registrations.
    sleep(HEARTBEAT_PERIOD).await;
    let (watch_start, before) = (Instant::now(), usage(leader.pid())?);
    sleep(watch_duration).await;
    let (watched_seconds, after) = (watch_start.elapsed().as_secs_f64(), usage(leader.pid())?);
    let submitted = Instant::now();
    submit(convoy, agents).await?;
    let mut directive_seconds = Vec::with_capacity(agents);
    while directive_seconds.len() < agents {
        let Ok(Some(arrival)) = timeout(TIMEOUT, arrivals.recv()).await else {
            let reached = directive_seconds.len();
            bail!(
                "only {reached} of {agents} simulated agents received the request to start a \
                 worker within {TIMEOUT:?}"
            );
        };
        let arrived_at: Instant = arrival?;
        directive_seconds.push((arrived_at - submitted).as_secs_f64());
    }
    directive_seconds.sort_by(f64::total_cmp);
    Ok(AgentLoadResults {
        agents,
        attach_seconds,
        cores: (after.cpu_seconds - before.cpu_seconds) / watched_seconds,
        watched_seconds,
        resident_bytes: after.resident_bytes,
        directive_seconds,
    })
}

/// Attaches agents that send heartbeats until the returned tasks are dropped.
pub(super) async fn attach_all<F: Future<Output = anyhow::Result<()>> + Send + 'static>(
    address: SocketAddr,
    agents: usize,
    slots: u32,
    listen: impl Fn(Streaming<v1::AgentDirective>) -> F,
) -> anyhow::Result<JoinSet<anyhow::Result<()>>> {
    let mut tasks = JoinSet::new();
    let reports = Arc::new(Mutex::new(Vec::with_capacity(agents)));
    tasks.spawn(send_heartbeats(Arc::clone(&reports), agents));
    let mut attached = stream::iter(0..agents)
        .map(|number| attach(address, number, slots))
        .buffer_unordered(MAX_CONCURRENT_ATTACHES);
    while let Some(agent) = attached.next().await {
        let (sender, stream) = agent?;
        reports
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(sender);
        tasks.spawn(listen(stream));
    }
    Ok(tasks)
}

/// Attaches one agent and waits for its `Welcome`.
async fn attach(
    address: SocketAddr,
    number: usize,
    slots: u32,
) -> anyhow::Result<(ReportSender, Streaming<v1::AgentDirective>)> {
    let channel = super::endpoint(address)?.connect().await?;
    let (reports, outgoing) = mpsc::channel(MAX_QUEUED_REPORTS);
    let hello = v1::AgentHello {
        slots,
        ..hello(number, address.ip().to_string())
    };
    reports.send(report(Report::Hello(hello))).await?;
    let outgoing = stream::unfold(outgoing, |mut outgoing| async {
        Some((outgoing.recv().await?, outgoing))
    });
    let mut agents = AgentsClient::new(AuthenticatedChannel::new(channel, None));
    let mut directives = agents.session(outgoing).await?.into_inner();
    let first = directives.message().await?;
    let first = first.and_then(|first| first.directive);
    ensure!(
        matches!(first, Some(Directive::Welcome(_))),
        "simulated agent {number} expected the coordinator to accept its registration, but \
         received {first:?}"
    );
    Ok((reports, directives))
}

/// The registration message of an agent with one slot.
pub(super) fn hello(number: usize, advertised_host: String) -> v1::AgentHello {
    v1::AgentHello {
        protocol_version: PROTOCOL_VERSION,
        build: env!("CARGO_PKG_VERSION").to_owned(),
        node_id: format!("node-{number}"),
        incarnation: random_u64(),
        slots: 1,
        advertised_host,
        ..v1::AgentHello::default()
    }
}

fn report(report: Report) -> v1::AgentReport {
    v1::AgentReport {
        report: Some(report),
    }
}

/// Sends heartbeats for all agents in `reports`, which grows to `agents` entries as they attach.
async fn send_heartbeats(
    reports: Arc<Mutex<Vec<ReportSender>>>,
    agents: usize,
) -> anyhow::Result<()> {
    let mut ticks = interval(HEARTBEAT_PERIOD / HEARTBEAT_BATCHES as u32);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let batch_size = agents.div_ceil(HEARTBEAT_BATCHES);
    // The index of the first agent of the next batch.
    let mut next = 0;
    loop {
        ticks.tick().await;
        let reports = reports.lock().unwrap_or_else(PoisonError::into_inner);
        let end = (next + batch_size).min(agents);
        for agent in reports.iter().take(end).skip(next) {
            // Ignore errors: the listener reports a closed session, and a full queue already holds
            // heartbeats.
            let _ = agent.try_send(report(Report::Heartbeat(v1::Heartbeat::default())));
        }
        next = if end == agents { 0 } else { end };
    }
}

/// Reports the time at which the agent is instructed to start a worker, or an error if its session
/// ends.
async fn listen(
    mut directives: Streaming<v1::AgentDirective>,
    arrivals: mpsc::UnboundedSender<anyhow::Result<Instant>>,
) -> anyhow::Result<()> {
    loop {
        let message = directives.message().await;
        let message = message.context("a simulated agent lost its connection to the coordinator");
        // The outer `Option` is `None` when the stream has ended, and the inner one when a message
        // has no directive. `Desired` lists the workers that the agent should run.
        let result = match message.map(|message| message.map(|message| message.directive)) {
            Ok(Some(Some(Directive::Desired(desired)))) if desired.workers.is_empty() => continue,
            Ok(Some(Some(Directive::Desired(_)))) => Ok(Instant::now()),
            Ok(Some(directive)) => Err(anyhow::anyhow!(
                "a simulated agent received an unexpected message: {directive:?}"
            )),
            Ok(None) => Err(anyhow::anyhow!(
                "the coordinator closed a simulated agent's connection"
            )),
            Err(error) => Err(error),
        };
        let has_failed = result.is_err();
        // The receiver is dropped once all agents have their directive.
        if arrivals.send(result).is_err() || has_failed {
            return Ok(());
        }
    }
}

/// Submits jobs that together need every agent's slot.
async fn submit(convoy: &ConvoyCluster, agents: usize) -> anyhow::Result<()> {
    let jobs = JobsClient::new(convoy.caller());
    let mut remaining = agents;
    while remaining > 0 {
        let workers = remaining.min(MAX_WORKERS_PER_JOB);
        let count = u32::try_from(workers)?;
        jobs.submit(spec_json(count), count).await?;
        remaining -= workers;
    }
    Ok(())
}
