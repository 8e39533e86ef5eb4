//! Snapshots: written beside a coordinator's work, sent to followers, put in place there.

use bytes::Bytes;
use convoy_consensus::{ReplicaId, SnapshotToSend};
use convoy_journal::SnapshotMeta;
use convoy_proto::raft::v1;

use super::{Step, World};
use crate::record::{Checked, violated};

/// Most time that writing or sending one takes, microseconds.
const SNAPSHOT_US: u64 = 120_000;

/// A snapshot on its way to a follower.
pub(crate) struct Transfer {
    from: u64,
    from_life: u64,
    to: u64,
    meta: SnapshotMeta,
    payload: Bytes,
    message: v1::RaftMessage,
}

impl World {
    /// A coordinator may want to have its state written.
    pub(crate) fn begin_snapshot(&mut self, id: u64) -> Checked {
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return Ok(());
        };
        let life = machine.life;
        let Some(running) = &mut machine.running else {
            return Ok(());
        };
        let Some(writing) = running.coordinator.start_snapshot() else {
            return Ok(());
        };
        let is_begun = writing.is_started();
        running.writing = Some(writing);
        if !is_begun {
            return self.snapshot_saved(id, life);
        }
        let wait_us = self.random.below(SNAPSHOT_US);
        self.step_after(wait_us, Step::SnapshotSaved { id, life });
        Ok(())
    }

    pub(crate) fn snapshot_saved(&mut self, id: u64, life: u64) -> Checked {
        let machine = self.coordinators.machines.get_mut(&id);
        let machine = machine.filter(|machine| machine.life == life);
        let Some(running) = machine.and_then(|machine| machine.running.as_mut()) else {
            return Ok(());
        };
        let Some(writing) = running.writing.take() else {
            return Ok(());
        };
        match running.coordinator.finish_snapshot(writing) {
            Ok(Ok(index)) => {
                self.see("snapshots written");
                self.tell(|| format!("coordinator {id} has a snapshot at {index}"));
                Ok(())
            }
            Ok(Err(why)) => self.snapshot_failed(id, &why),
            Err(why) => self.stopped(id, &why),
        }
    }

    /// Only a disk can be to blame.
    fn snapshot_failed(&mut self, id: u64, why: &str) -> Checked {
        self.tell(|| format!("coordinator {id} has trouble with a snapshot: {why}"));
        let machine = &self.coordinators.machines[&id];
        if machine.disk.has_crashed() {
            self.crash(id, true);
            return Ok(());
        }
        if !(machine.is_lost || machine.is_full) {
            return violated(format!(
                "coordinator {id} has trouble with a snapshot: {why}"
            ));
        }
        self.see("snapshots that could not be written");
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
        let from_life = machine.life;
        let Some(running) = &mut machine.running else {
            return;
        };
        let read = running.read_snapshot(&meta);
        let network = &self.coordinators.network;
        let delay_us = network.delay(&mut self.random) + self.random.below(SNAPSHOT_US);
        let is_lost = network.is_cut(from, to) || network.loses(&mut self.random);
        let index = meta.index;
        self.tell(|| format!("{from} sends the snapshot at {index} to {to}"));
        match read {
            Ok(payload) if !is_lost => {
                let transfer = Transfer {
                    from,
                    from_life,
                    to,
                    meta,
                    payload: payload.into(),
                    message,
                };
                self.step_after(delay_us, Step::SnapshotArrives(Box::new(transfer)));
            }
            // A newer one has taken its place, or the connection breaks.
            Ok(_) | Err(_) => {
                self.see("snapshots that did not arrive");
                self.report_snapshot(from, from_life, to, false);
            }
        }
    }

    pub(crate) fn snapshot_arrives(&mut self, transfer: Transfer) -> Checked {
        let Transfer {
            from,
            from_life,
            to,
            meta,
            payload,
            message,
        } = transfer;
        let machine = self.coordinators.machines.get_mut(&to);
        let Some(running) = machine.and_then(|machine| machine.running.as_mut()) else {
            self.report_snapshot(from, from_life, to, false);
            return Ok(());
        };
        let installed = running.coordinator.install_snapshot(meta, payload);
        if !matches!(installed, Ok(Ok(()))) {
            self.report_snapshot(from, from_life, to, false);
        }
        match installed {
            Ok(Ok(())) => {}
            Ok(Err(why)) => return self.snapshot_failed(to, &why),
            Err(why) => return self.stopped(to, &why),
        }
        self.deliver(message)?;
        // The answer may be lost where the snapshot was not.
        let is_heard = !self.coordinators.network.loses(&mut self.random);
        self.report_snapshot(from, from_life, to, is_heard);
        Ok(())
    }

    fn report_snapshot(&mut self, id: u64, life: u64, to: u64, is_in_place: bool) {
        let delay_us = self.coordinators.network.delay(&mut self.random);
        let reported = Step::SnapshotReported {
            id,
            life,
            to,
            is_in_place,
        };
        self.step_after(delay_us, reported);
    }

    pub(crate) fn snapshot_reported(
        &mut self,
        id: u64,
        life: u64,
        to: u64,
        is_in_place: bool,
    ) -> Checked {
        let machine = self.coordinators.machines.get_mut(&id);
        let machine = machine.filter(|machine| machine.life == life);
        if let Some(running) = machine.and_then(|machine| machine.running.as_mut()) {
            let replica = running.coordinator.replica();
            replica.snapshot_sent(ReplicaId(to), is_in_place);
            self.due(id);
        }
        Ok(())
    }
}
