//! The coordinator benchmark's closed-loop load generator, used for both Convoy and etcd. Each
//! client keeps one request in flight for the duration of a *turn*, one timed run.

use std::time::{Duration, Instant};

use convoy_testbed::statistics::rotation;
use tokio::task::JoinSet;

use super::convoy_cluster::ConvoyCluster;
use super::{Case, convoy_cluster, etcd};
use crate::arguments::developer::CoordinatorArguments;

pub(super) enum Client {
    Convoy(convoy_cluster::Client),
    Etcd(etcd::Client),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Write,
    Read,
}

#[derive(Clone, Debug)]
pub(super) struct TurnResult {
    /// Responses per second.
    pub(super) rate: f64,
    /// Request latencies in ascending order.
    pub(super) latencies_us: Vec<f64>,
}

impl Client {
    pub(super) async fn perform(&mut self, operation: Operation) -> anyhow::Result<()> {
        match (self, operation) {
            (Self::Convoy(client), Operation::Write) => client.write().await,
            (Self::Convoy(client), Operation::Read) => client.read().await,
            (Self::Etcd(client), Operation::Write) => client.write().await,
            (Self::Etcd(client), Operation::Read) => client.read().await,
        }
    }
}

/// Runs all `clients` for `duration`, then waits for the requests in flight.
pub(super) async fn run_turn(
    clients: &mut Vec<Client>,
    operation: Operation,
    duration: Duration,
) -> anyhow::Result<TurnResult> {
    let started = Instant::now();
    let deadline = started + duration;
    let mut tasks = JoinSet::new();
    for mut client in clients.drain(..) {
        tasks.spawn(async move {
            let mut latencies_us = Vec::new();
            let mut sent = Instant::now();
            // Every client sends at least one request, even if it is first scheduled after the
            // deadline.
            loop {
                client.perform(operation).await?;
                let completed = Instant::now();
                latencies_us.push((completed - sent).as_secs_f64() * 1e6);
                if completed >= deadline {
                    return anyhow::Ok((client, latencies_us));
                }
                sent = completed;
            }
        });
    }
    let mut latencies_us = Vec::new();
    while let Some(result) = tasks.join_next().await {
        let (client, client_latencies) = result??;
        clients.push(client);
        latencies_us.extend(client_latencies);
    }
    let seconds = started.elapsed().as_secs_f64();
    latencies_us.sort_by(f64::total_cmp);
    Ok(TurnResult {
        rate: latencies_us.len() as f64 / seconds,
        latencies_us,
    })
}

/// Runs `case` on the two clusters alternately, with new clients for each turn. Returns the results
/// of each cluster.
pub(super) async fn take_turns(
    clusters: &[ConvoyCluster; 2],
    case: Case,
    arguments: &CoordinatorArguments,
) -> anyhow::Result<[Vec<TurnResult>; 2]> {
    let duration = Duration::from_millis(arguments.turn_ms.into());
    let mut turns = [Vec::new(), Vec::new()];
    // Round 0 is a warm-up that allocates memory.
    for round in 0..=arguments.rounds.get() as usize {
        for index in rotation(clusters.len(), round) {
            let clients = clusters[index]
                .clients(case.clients, case.connections)
                .await?;
            let mut clients = clients.into_iter().map(Client::Convoy).collect();
            let turn = run_turn(&mut clients, case.operation, duration).await?;
            if round > 0 {
                turns[index].push(turn);
            }
        }
    }
    Ok(turns)
}
