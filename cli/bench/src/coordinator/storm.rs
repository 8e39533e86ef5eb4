//! Measures a reconnect storm: the leader of thousands of agents is killed, and all of them search
//! for the next one during the election.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use convoy_client::{AgentSide, CoordinatorsClient, Link, LinkEvent};
use convoy_testbed::coordinators::LocalCoordinators;
use serde::Serialize;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::convoy_cluster::ConvoyCluster;
use super::{agents, failover};

/// How many times the leader is killed.
const KILLS: usize = 3;
const MAX_CONCURRENT_ATTACHES: usize = 64;
/// How long an agent tries to reach a coordinator. Only a hang takes this long.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The results, with one entry per kill.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct StormResults {
    pub(super) agents: usize,
    /// Seconds without an acknowledged write.
    pub(super) gap_seconds: Vec<f64>,
    /// From the first agent's disconnect to the last agent's reconnect.
    #[serde(rename = "back_seconds")]
    pub(super) reconnect_seconds: Vec<f64>,
    /// How far the Raft term advanced; at least 1.
    pub(super) terms: Vec<u64>,
}

#[derive(Debug)]
enum AgentEvent {
    Welcomed(Instant),
    Lost(Instant),
    GaveUp(String),
}

/// Agents that use the real client library to find the leader, but run no workers.
struct FakeAgents {
    count: usize,
    events: mpsc::UnboundedReceiver<AgentEvent>,
    /// A separate runtime, because the agents can saturate a core and would delay the writer that
    /// measures the gap.
    runtime: Option<Runtime>,
}

impl Drop for FakeAgents {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

pub(super) async fn measure(
    convoy: &mut ConvoyCluster,
    count: usize,
) -> anyhow::Result<StormResults> {
    let mut results = StormResults {
        agents: count,
        ..StormResults::default()
    };
    let mut fake_agents = FakeAgents::connect(&convoy.coordinators, count).await?;
    for _ in 0..KILLS {
        // Use a new job each time: a job whose workers never start eventually fails.
        convoy.reset_jobs().await?;
        let term_before = term(convoy).await?;
        results
            .gap_seconds
            .push(failover::measure_convoy(convoy).await?);
        results
            .reconnect_seconds
            .push(fake_agents.wait_for_reconnects().await?);
        results.terms.push(term(convoy).await? - term_before);
    }
    Ok(results)
}

async fn term(convoy: &ConvoyCluster) -> anyhow::Result<u64> {
    let status = CoordinatorsClient::new(convoy.caller()).status().await;
    Ok(status.context("the coordinators have no leader")?.term)
}

impl FakeAgents {
    async fn connect(coordinators: &LocalCoordinators, count: usize) -> anyhow::Result<Self> {
        let (sender, events) = mpsc::unbounded_channel();
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let mut fake_agents = Self {
            count,
            events,
            runtime: Some(runtime),
        };
        for number in 0..count {
            let hello = agents::hello(number, "127.0.0.1".to_owned());
            let mut endpoints = coordinators.endpoints().clone();
            if let Some(signer) = &coordinators.signer {
                endpoints = endpoints.with_credentials(signer.node(&hello.node_id, None)?);
            }
            let sender = sender.clone();
            handle.spawn(async { run_agent(Link::start(endpoints, hello, TIMEOUT), sender).await });
            // Limit concurrent attaches: wait for one agent to attach before starting the next.
            if number >= MAX_CONCURRENT_ATTACHES {
                fake_agents.next_welcome().await?;
            }
        }
        // The loop above left this many welcomes outstanding.
        for _ in 0..count.min(MAX_CONCURRENT_ATTACHES) {
            fake_agents.next_welcome().await?;
        }
        Ok(fake_agents)
    }

    async fn next_welcome(&mut self) -> anyhow::Result<Instant> {
        match self.next().await? {
            AgentEvent::Welcomed(time) => Ok(time),
            AgentEvent::Lost(_) => {
                bail!("a simulated agent lost its connection, although no coordinator was killed")
            }
            AgentEvent::GaveUp(reason) => bail!("a simulated agent gave up connecting: {reason}"),
        }
    }

    /// Waits until all agents have a session with the new leader, and returns the seconds since the
    /// first disconnect.
    async fn wait_for_reconnects(&mut self) -> anyhow::Result<f64> {
        let (mut lost, mut welcomed) = (Vec::new(), Vec::new());
        // Continue until every agent has lost its session, and each loss has a welcome to match.
        while lost.len() < self.count || welcomed.len() < lost.len() {
            match self.next().await? {
                AgentEvent::Welcomed(time) => welcomed.push(time),
                AgentEvent::Lost(time) => lost.push(time),
                AgentEvent::GaveUp(reason) => {
                    bail!("a simulated agent gave up reconnecting: {reason}")
                }
            }
        }
        let (first, last) = (lost.iter().min(), welcomed.iter().max());
        let (first, last) = first.zip(last).context("there are no agents")?;
        Ok((*last - *first).as_secs_f64())
    }

    async fn next(&mut self) -> anyhow::Result<AgentEvent> {
        let event = timeout(TIMEOUT, self.events.recv()).await;
        let event = event.with_context(|| {
            format!("no simulated agent connected or disconnected within {TIMEOUT:?}")
        })?;
        event.context("all simulated agents have exited unexpectedly")
    }
}

/// Reports each time that one agent gains or loses a session.
async fn run_agent(mut link: Link<AgentSide>, sender: mpsc::UnboundedSender<AgentEvent>) {
    let mut awaits_welcome = false;
    loop {
        let event = match link.next().await {
            LinkEvent::Opened { .. } => {
                awaits_welcome = true;
                continue;
            }
            // The first directive of a session is `Welcome`.
            LinkEvent::Directive(_) if awaits_welcome => {
                awaits_welcome = false;
                AgentEvent::Welcomed(Instant::now())
            }
            LinkEvent::Directive(_) => continue,
            LinkEvent::Lost { .. } => {
                // Ignore a session that ended before its `Welcome`.
                if awaits_welcome {
                    awaits_welcome = false;
                    continue;
                }
                AgentEvent::Lost(Instant::now())
            }
            LinkEvent::Failed { reason } => AgentEvent::GaveUp(reason),
        };
        if sender.send(event).is_err() {
            return;
        }
    }
}
