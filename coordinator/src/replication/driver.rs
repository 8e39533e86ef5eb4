//! Drives the replica. It shares its thread with everything else of its coordinator, and lets go of it where others have
//! something to send before the disk is waited for.

use std::time::{Duration, Instant};

use convoy_consensus::{FatalError, Output, Role};
use convoy_journal::{RealDisk, SnapshotMeta, Snapshots};
use convoy_state_machine::Cluster;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

use super::failure::Failure;
use super::keeper::{End, Keeper};
use super::outbox::Outbox;
use super::request::Request;
use super::snapshot_files;
use crate::command_log::LogEvent;

/// Requests that share one fsync, at most: ticks and heartbeats should not wait longer than they take.
const MOST_AT_ONCE: usize = 4_096;

/// A disk that takes longer to write a few bytes is busy with others' data, and holds up every decision.
const SLOW_DISK: Duration = Duration::from_millis(250);

/// Owner of the replica.
pub(super) struct Driver {
    pub(super) keeper: Keeper<RealDisk>,
    pub(super) tick: Duration,
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) events: mpsc::Sender<Vec<LogEvent>>,
    pub(super) roles: watch::Sender<Role>,
    pub(super) outbox: Outbox,
    pub(super) failure: Failure,
}

impl Driver {
    /// Until it is told to stop, or the replica can't go on.
    pub(super) async fn run(mut self) {
        if let Err(End::Failed(reason)) = self.serve().await {
            self.failure.end(&reason);
        }
    }

    async fn serve(&mut self) -> Result<(), End> {
        // A replica knows its members after its first `advance`.
        self.advance().await?;
        let replica = self.keeper.replica();
        if replica.members().voters == [replica.id()] {
            // Nobody else can lead, so there is no reason to wait for one.
            replica.campaign();
            self.advance().await?;
        }
        let mut ticks = tokio::time::interval(self.tick);
        // A driver that ran late counts what it missed as one tick: it heard nobody for its own fault.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            let is_tick = tokio::select! {
                biased;
                _ = ticks.tick() => true,
                request = self.requests.recv() => {
                    self.take(request.ok_or(End::Asked)?)?;
                    false
                }
            };
            for _ in 0..MOST_AT_ONCE {
                let Ok(request) = self.requests.try_recv() else {
                    break;
                };
                self.take(request)?;
            }
            if is_tick {
                self.keeper.tick();
            }
            self.advance().await?;
        }
    }

    /// Chaos tests may cut the ways to others; all else is the replica's.
    fn take(&mut self, request: Request) -> Result<(), End> {
        if let Request::Isolate(time) = request {
            self.outbox.isolate(time);
            return Ok(());
        }
        let is_from_others = matches!(
            request,
            Request::Receive(_) | Request::ConnectionLost { .. }
        );
        if is_from_others && self.outbox.is_isolated() {
            return Ok(());
        }
        self.keeper.take(request)
    }

    /// Does what is due, and hands on what comes of it.
    async fn advance(&mut self) -> Result<(), End> {
        let mut output = Output::default();
        let advanced = self.take_steps(&mut output).await;
        let replica = self.keeper.replica();
        for id in self.outbox.take_unreachable() {
            replica.report_unreachable(id);
        }
        advanced?;
        for snapshot in output.snapshots_to_send.drain(..) {
            self.outbox.send_snapshot(replica.snapshots(), snapshot);
        }
        let restored = match &output.restore {
            Some(meta) => Some(read_state(replica.snapshots(), meta.clone()).await?),
            None => None,
        };
        if let Some(members) = &output.members {
            self.outbox.keep(members);
        }
        let events = self.keeper.events_of(&output, restored)?;
        if !events.is_empty() && self.events.send(events).await.is_err() {
            return Err(End::Asked);
        }
        if let Some(role) = output.role {
            self.roles.send_replace(role);
        }
        // Also where requests wait already: what was promised to others is on their way first.
        self.outbox.let_go().await;
        Ok(())
    }

    /// What goes to others leaves before the disk is waited for, wherever it may: they write at the same time.
    async fn take_steps(&mut self, output: &mut Output) -> Result<(), FatalError> {
        let outbox = &mut self.outbox;
        loop {
            let send = &mut |to, message| outbox.send(to, message);
            let Some(step) = self.keeper.replica().next_step(send, output)? else {
                return Ok(());
            };
            if step.waits_for_disk() {
                outbox.let_go().await;
            }
            let began = Instant::now();
            step.complete(&mut |to, message| outbox.send(to, message), output)?;
            let took = began.elapsed();
            if took >= SLOW_DISK {
                tracing::warn!(
                    ?took,
                    "the disk of `data_dir` is busy with other data: decisions waited for it"
                );
            }
        }
    }
}

/// On another thread: this one serves, and a state may be large.
async fn read_state(snapshots: Snapshots<RealDisk>, meta: SnapshotMeta) -> Result<Cluster, End> {
    let index = meta.index;
    let read = tokio::task::spawn_blocking(move || snapshot_files::read(&snapshots, &meta));
    match read.await {
        Ok(Ok(cluster)) => {
            tracing::info!(index, "state replaced by the leader's snapshot");
            Ok(cluster)
        }
        Ok(Err(error)) => Err(End::Failed(error.to_string())),
        Err(error) => Err(End::Failed(error.to_string())),
    }
}
