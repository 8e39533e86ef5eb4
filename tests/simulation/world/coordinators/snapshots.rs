//! Simulates writing Raft snapshots in the background, sending them to followers and installing
//! them.

use bytes::Bytes;
use convoy_consensus::{ReplicaId, SnapshotToSend};
use convoy_journal::SnapshotMeta;
use convoy_proto::raft::v1;

use super::{CoordinatorEvent, World};
use crate::record::{CheckResult, violated};

/// Maximum time to write or send a snapshot.
const MAX_SNAPSHOT_US: u64 = 120_000;

/// A snapshot in flight to a follower.
pub(crate) struct SnapshotTransfer {
    from: u64,
    from_incarnation: u64,
    to: u64,
    meta: SnapshotMeta,
    payload: Bytes,
    message: v1::RaftMessage,
}

impl World {
    pub(crate) fn start_snapshot_if_due(&mut self, id: u64) -> CheckResult {
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return Ok(());
        };
        let incarnation = machine.incarnation;
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let Some(snapshot) = process.coordinator.start_snapshot() else {
            return Ok(());
        };
        let has_started = snapshot.is_started();
        process.pending_snapshot = Some(snapshot);
        if !has_started {
            return self.on_snapshot_saved(id, incarnation);
        }
        let wait_us = self.random.below(MAX_SNAPSHOT_US);
        self.enqueue(wait_us, CoordinatorEvent::SnapshotSaved { id, incarnation });
        Ok(())
    }

    pub(crate) fn on_snapshot_saved(&mut self, id: u64, incarnation: u64) -> CheckResult {
        let machine = self.coordinators.machines.get_mut(&id);
        let machine = machine.filter(|machine| machine.incarnation == incarnation);
        let Some(process) = machine.and_then(|machine| machine.process.as_mut()) else {
            return Ok(());
        };
        let Some(snapshot) = process.pending_snapshot.take() else {
            return Ok(());
        };
        match process.coordinator.finish_snapshot(snapshot) {
            Ok(Ok(index)) => {
                self.cover("snapshots written");
                self.trace(|| format!("coordinator {id} has a snapshot at {index}"));
                Ok(())
            }
            Ok(Err(error)) => self.on_snapshot_failed(id, &error),
            Err(error) => self.on_coordinator_failed(id, &error),
        }
    }

    /// A snapshot failure is a violation unless an injected disk fault explains it.
    fn on_snapshot_failed(&mut self, id: u64, error: &str) -> CheckResult {
        self.trace(|| format!("coordinator {id} has trouble with a snapshot: {error}"));
        let machine = &self.coordinators.machines[&id];
        if machine.disk.has_crashed() {
            self.crash(id, true);
            return Ok(());
        }
        if !(machine.is_lost || machine.is_full) {
            return violated(format!(
                "coordinator {id} has trouble with a snapshot: {error}"
            ));
        }
        self.cover("snapshots that could not be written");
        Ok(())
    }

    pub(crate) fn send_snapshot(&mut self, from: u64, snapshot: SnapshotToSend) {
        let SnapshotToSend {
            to: ReplicaId(to),
            meta,
            message,
        } = snapshot;
        let Some(machine) = self.coordinators.machines.get_mut(&from) else {
            return;
        };
        let from_incarnation = machine.incarnation;
        let Some(process) = &mut machine.process else {
            return;
        };
        let read = process.read_snapshot(&meta);
        let network = &self.coordinators.network;
        let delay_us = network.delay(&mut self.random) + self.random.below(MAX_SNAPSHOT_US);
        let is_lost = network.is_cut(from, to) || network.drops_message(&mut self.random);
        let index = meta.index;
        self.trace(|| format!("{from} sends the snapshot at {index} to {to}"));
        match read {
            Ok(payload) if !is_lost => {
                let transfer = SnapshotTransfer {
                    from,
                    from_incarnation,
                    to,
                    meta,
                    payload: payload.into(),
                    message,
                };
                self.enqueue(
                    delay_us,
                    CoordinatorEvent::SnapshotArrives(Box::new(transfer)),
                );
            }
            // The connection broke, or a newer snapshot has replaced this one.
            Ok(_) | Err(_) => {
                self.cover("snapshots that did not arrive");
                self.report_snapshot(from, from_incarnation, to, false);
            }
        }
    }

    pub(crate) fn on_snapshot_received(&mut self, transfer: SnapshotTransfer) -> CheckResult {
        let SnapshotTransfer {
            from,
            from_incarnation,
            to,
            meta,
            payload,
            message,
        } = transfer;
        let machine = self.coordinators.machines.get_mut(&to);
        let Some(process) = machine.and_then(|machine| machine.process.as_mut()) else {
            self.report_snapshot(from, from_incarnation, to, false);
            return Ok(());
        };
        let installed = process.coordinator.install_snapshot(meta, payload);
        if !matches!(installed, Ok(Ok(()))) {
            self.report_snapshot(from, from_incarnation, to, false);
        }
        match installed {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return self.on_snapshot_failed(to, &error),
            Err(error) => return self.on_coordinator_failed(to, &error),
        }
        self.deliver(message)?;
        // The acknowledgement can be lost even though the snapshot arrived.
        let is_acknowledged = !self.coordinators.network.drops_message(&mut self.random);
        self.report_snapshot(from, from_incarnation, to, is_acknowledged);
        Ok(())
    }

    fn report_snapshot(&mut self, id: u64, incarnation: u64, to: u64, is_installed: bool) {
        let delay_us = self.coordinators.network.delay(&mut self.random);
        let event = CoordinatorEvent::SnapshotReported {
            id,
            incarnation,
            to,
            is_installed,
        };
        self.enqueue(delay_us, event);
    }

    pub(crate) fn on_snapshot_reported(
        &mut self,
        id: u64,
        incarnation: u64,
        to: u64,
        is_installed: bool,
    ) -> CheckResult {
        let machine = self.coordinators.machines.get_mut(&id);
        let machine = machine.filter(|machine| machine.incarnation == incarnation);
        if let Some(process) = machine.and_then(|machine| machine.process.as_mut()) {
            let replica = process.coordinator.replica();
            replica.snapshot_sent(ReplicaId(to), is_installed);
            self.schedule_advance(id);
        }
        Ok(())
    }
}
