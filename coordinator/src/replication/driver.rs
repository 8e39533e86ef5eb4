//! The task that drives the Raft replica with ticks and requests. It shares its thread with the
//! rest of the coordinator, so it yields to let queued messages be sent before it blocks on the
//! disk.

use std::time::{Duration, Instant};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_consensus::{FatalError, Output, Role};
use convoy_journal::{RealDisk, SnapshotMeta, Snapshots};
use convoy_state_machine::Cluster;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

use super::adapter::{ReplicaAdapter, StopReason};
use super::failure::FatalErrorHandler;
use super::outbox::Outbox;
use super::request::DriverRequest;
use super::snapshot_files;
use crate::command_log::LogEvent;

/// Limit on the requests that share one fsync, so that a batch does not delay ticks and heartbeats
/// too long.
const MAX_BATCH_REQUESTS: usize = 4_096;

/// A small write that takes this long means that other I/O saturates the disk and delays every
/// commit.
const SLOW_DISK_THRESHOLD: Duration = Duration::from_millis(250);

pub(super) struct Driver {
    pub(super) adapter: ReplicaAdapter<RealDisk>,
    pub(super) tick_period: Duration,
    pub(super) requests: mpsc::Receiver<DriverRequest>,
    pub(super) events: mpsc::Sender<Vec<LogEvent>>,
    pub(super) roles: watch::Sender<Role>,
    pub(super) outbox: Outbox,
    pub(super) failure: FatalErrorHandler,
}

impl Driver {
    /// Runs until it is asked to stop or the replica fails.
    pub(super) async fn run(mut self) {
        if let Err(StopReason::Failed(reason)) = self.serve().await {
            self.failure.fail(&Diagnostic::error(Code::OTHER, reason));
        }
    }

    async fn serve(&mut self) -> Result<(), StopReason> {
        // A replica knows its members after its first `advance`.
        self.advance().await?;
        let replica = self.adapter.replica_mut();
        if replica.members().voters == [replica.id()] {
            // The only voter need not wait for an election timeout.
            replica.campaign();
            self.advance().await?;
        }
        let mut ticks = tokio::time::interval(self.tick_period);
        // Missed ticks count as one, so that the driver's own stall is not mistaken for silent
        // peers.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            let is_tick = tokio::select! {
                biased;
                _ = ticks.tick() => true,
                request = self.requests.recv() => {
                    self.handle_request(request.ok_or(StopReason::Requested)?)?;
                    false
                }
            };
            // Take the other waiting requests too, so that they share one fsync.
            for _ in 0..MAX_BATCH_REQUESTS {
                let Ok(request) = self.requests.try_recv() else {
                    break;
                };
                self.handle_request(request)?;
            }
            // Tick only after the waiting messages, so that a peer whose message is queued doesn't
            // count as silent.
            if is_tick {
                self.adapter.tick();
            }
            self.advance().await?;
        }
    }

    /// Applies the network isolation of chaos tests, and passes all other requests to the replica.
    fn handle_request(&mut self, request: DriverRequest) -> Result<(), StopReason> {
        if let DriverRequest::Isolate(duration) = request {
            self.outbox.isolate(duration);
            return Ok(());
        }
        let is_from_peer = matches!(
            request,
            DriverRequest::Receive(_) | DriverRequest::ConnectionLost { .. }
        );
        if is_from_peer && self.outbox.is_isolated() {
            return Ok(());
        }
        self.adapter.handle_request(request)
    }

    /// Performs the replica's pending work and forwards the results to peers and the leader loop.
    async fn advance(&mut self) -> Result<(), StopReason> {
        let mut output = Output::default();
        let result = self.run_steps(&mut output).await;
        let replica = self.adapter.replica_mut();
        for id in self.outbox.take_unreachable() {
            replica.report_unreachable(id);
        }
        result?;
        for snapshot in output.snapshots_to_send.drain(..) {
            self.outbox.send_snapshot(replica.snapshots(), snapshot);
        }
        let restored = match &output.restore {
            Some(meta) => Some(read_state(replica.snapshots(), meta.clone()).await?),
            None => None,
        };
        if let Some(members) = &output.members {
            self.outbox.retain_members(members);
        }
        let events = self.adapter.translate_output(&output, restored)?;
        if !events.is_empty() && self.events.send(events).await.is_err() {
            return Err(StopReason::Requested);
        }
        if let Some(role) = output.role {
            self.roles.send_replace(role);
        }
        // Send the queued messages first, even if more requests are waiting.
        self.outbox.yield_to_senders().await;
        Ok(())
    }

    /// Where Raft allows it, sends messages before blocking on the disk, so that peers write in
    /// parallel.
    async fn run_steps(&mut self, output: &mut Output) -> Result<(), FatalError> {
        let outbox = &mut self.outbox;
        loop {
            let send = &mut |to, message| outbox.send(to, message);
            let Some(step) = self.adapter.replica_mut().next_step(send, output)? else {
                return Ok(());
            };
            if step.waits_for_disk() {
                outbox.yield_to_senders().await;
            }
            let started = Instant::now();
            step.complete(&mut |to, message| outbox.send(to, message), output)?;
            let elapsed = started.elapsed();
            if elapsed >= SLOW_DISK_THRESHOLD {
                tracing::warn!(
                    took = ?elapsed,
                    "a slow write to `data_dir` delayed updates to the cluster state; the disk \
                     is probably busy with other I/O"
                );
            }
        }
    }
}

/// Reads a snapshot on a blocking thread, because a large one would stall the coordinator.
async fn read_state(
    snapshots: Snapshots<RealDisk>,
    meta: SnapshotMeta,
) -> Result<Cluster, StopReason> {
    let index = meta.index;
    let read_task = tokio::task::spawn_blocking(move || snapshot_files::read(&snapshots, &meta));
    match read_task.await {
        Ok(Ok(cluster)) => {
            tracing::info!(index, "state replaced by the leader's snapshot");
            Ok(cluster)
        }
        Ok(Err(error)) => Err(StopReason::Failed(error.to_string())),
        Err(error) => Err(StopReason::Failed(error.to_string())),
    }
}
