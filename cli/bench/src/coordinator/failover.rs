//! Measures failover time: kills the leader while a client writes continuously, and finds the
//! longest gap between acknowledged writes.

use std::time::{Duration, Instant};

use anyhow::bail;
use convoy_client::random_u64;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::convoy_cluster::{self, ConvoyCluster};
use super::etcd::{self, Etcd};

/// How long to write before the kill. Random jitter is added, so that kills fall anywhere between
/// two heartbeats.
const MIN_BEFORE_KILL: Duration = Duration::from_millis(200);
const KILL_JITTER_MS: u64 = 200;
/// Writing continues until the first acknowledgement at least this long after the kill, so that a
/// second election is also measured.
const MIN_AFTER_KILL: Duration = Duration::from_secs(2);
/// How long to wait for an acknowledgement. Only a hang takes this long.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Convoy's failover gap in seconds, as seen through the client library.
pub(super) async fn measure_convoy(convoy: &mut ConvoyCluster) -> anyhow::Result<f64> {
    let leader = convoy.coordinators.leader().await?;
    let caller = convoy.caller();
    let (ack_sender, acks) = mpsc::unbounded_channel();
    let mut writer = JoinSet::new();
    let job = convoy.first_job()?;
    writer.spawn(async move {
        for number in 0.. {
            convoy_cluster::write_annotation(&caller, &job, number).await?;
            if ack_sender.send(Instant::now()).is_err() {
                break;
            }
        }
        anyhow::Ok(())
    });
    let gap = longest_gap(acks, writer, || convoy.coordinators.members.kill(leader)).await?;
    convoy.coordinators.restart(leader).await?;
    Ok(gap)
}

/// etcd's failover gap in seconds. The client switches to the next member when one does not
/// respond.
pub(super) async fn measure_etcd(etcd: &mut Etcd) -> anyhow::Result<f64> {
    let leader = etcd.leader().await?;
    let mut clients = etcd.client_per_member()?;
    let (ack_sender, acks) = mpsc::unbounded_channel();
    let mut writer = JoinSet::new();
    writer.spawn(async move {
        let mut index = leader;
        loop {
            etcd::write_with_failover(&mut clients, &mut index).await;
            if ack_sender.send(Instant::now()).is_err() {
                return anyhow::Ok(());
            }
        }
    });
    let gap = longest_gap(acks, writer, || etcd.members.kill(leader)).await?;
    etcd.restart(leader).await?;
    Ok(gap)
}

/// The longest time between two acknowledgements around the kill, in seconds.
async fn longest_gap(
    mut acks: mpsc::UnboundedReceiver<Instant>,
    mut writer: JoinSet<anyhow::Result<()>>,
    kill: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let mut last = next_ack(&mut acks, &mut writer).await?;
    sleep(MIN_BEFORE_KILL + Duration::from_millis(random_u64() % (KILL_JITTER_MS + 1))).await;
    kill()?;
    let killed_at = Instant::now();
    let mut longest = Duration::ZERO;
    while last < killed_at + MIN_AFTER_KILL {
        let current = next_ack(&mut acks, &mut writer).await?;
        longest = longest.max(current - last);
        last = current;
    }
    Ok(longest.as_secs_f64())
}

async fn next_ack(
    acks: &mut mpsc::UnboundedReceiver<Instant>,
    writer: &mut JoinSet<anyhow::Result<()>>,
) -> anyhow::Result<Instant> {
    if let Ok(Some(acked_at)) = timeout(TIMEOUT, acks.recv()).await {
        return Ok(acked_at);
    }
    // If the writer failed, return its error.
    if let Some(Ok(result)) = writer.try_join_next() {
        result?;
    }
    bail!("no write was acknowledged for {TIMEOUT:?}")
}
