//! Drives the simulated coordinators: starts them, delivers ticks and Raft messages, and checks
//! their output against the committed history.

use bytes::Bytes;
use convoy_consensus::{FatalError, MessageError, Output, ProposalError, Role};
use convoy_coordinator::simulation::CoordinatorFailure;
use convoy_proto::raft::v1;
use convoy_proto::raft::v1::raft_message::Body;
use prost::Message as _;

use super::machine::{Machine, StartOutcome, is_disk_error};
use super::plan::LEADER_TICK_US;
use super::{CoordinatorEvent, World};
use crate::record::{CheckResult, violated};

impl World {
    pub(crate) fn start_coordinator(&mut self, id: u64) -> CheckResult {
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return Ok(());
        };
        let outcome = machine.start(&self.plan)?;
        let (incarnation, torn_bytes) = (machine.incarnation, machine.torn_bytes);
        if torn_bytes > 0 {
            self.cover("torn ends of logs");
        }
        match outcome {
            StartOutcome::Running => {
                self.trace(|| format!("coordinator {id} starts its life {incarnation}"));
                let tick_us = self.random.below(self.plan.coordinators.tick_us);
                let leader_tick_us = self.random.below(LEADER_TICK_US);
                self.enqueue(tick_us, CoordinatorEvent::RaftTick { id, incarnation });
                self.enqueue(
                    leader_tick_us,
                    CoordinatorEvent::LeaderTick { id, incarnation },
                );
                self.schedule_advance(id);
            }
            StartOutcome::Crashed => {
                self.cover("crashes at the start");
                self.trace(|| format!("coordinator {id} crashes while it starts"));
                self.crash(id, true);
            }
            StartOutcome::DiskFull => {
                self.cover("starts without room");
                self.trace(|| format!("coordinator {id} finds no room to start"));
                self.enqueue(100_000, CoordinatorEvent::Start { id });
            }
            StartOutcome::Corrupt(reason) => {
                self.cover("damaged disks found at the start");
                self.trace(|| format!("coordinator {id} does not start: {reason}"));
            }
        }
        Ok(())
    }

    pub(crate) fn restart_coordinator(&mut self, id: u64) -> CheckResult {
        let midway_permille = self.plan.coordinators.crash.midway_permille;
        let crashes = !self.coordinators.faults_stopped && self.random.chance(midway_permille / 4);
        let changes = self.random.below(12);
        match self.coordinators.machines.get(&id) {
            Some(machine) if machine.process.is_none() => {
                if crashes {
                    machine.disk.crash_after(Some(changes));
                }
                self.start_coordinator(id)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the machine if this incarnation is running and free. If it is busy or paused,
    /// schedules `retry_event` instead.
    fn machine_if_ready(
        &mut self,
        id: u64,
        incarnation: Option<u64>,
        retry_event: impl FnOnce() -> CoordinatorEvent,
    ) -> Option<&mut Machine> {
        let now_us = self.now_us;
        let machine = self.coordinators.machines.get(&id)?;
        if machine.process.is_none()
            || incarnation.is_some_and(|incarnation| incarnation != machine.incarnation)
        {
            return None;
        }
        let free_us = machine.busy_until.max(machine.paused_until);
        if free_us > now_us {
            self.enqueue(free_us - now_us, retry_event());
            return None;
        }
        self.coordinators.machines.get_mut(&id)
    }

    /// Schedules an `Advance` to process new input, unless one is pending.
    pub(crate) fn schedule_advance(&mut self, id: u64) {
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return;
        };
        if std::mem::replace(&mut machine.is_advance_due, true) {
            return;
        }
        let incarnation = machine.incarnation;
        let wait_us = self
            .random
            .below(self.plan.coordinators.max_reaction_us + 1);
        self.enqueue(wait_us, CoordinatorEvent::Advance { id, incarnation });
    }

    pub(crate) fn on_raft_tick(&mut self, id: u64, incarnation: u64) -> CheckResult {
        let Some(machine) = self.machine_if_ready(id, Some(incarnation), || {
            CoordinatorEvent::RaftTick { id, incarnation }
        }) else {
            return Ok(());
        };
        if let Some(process) = &mut machine.process {
            process.coordinator.tick_replica();
        }
        // Clocks differ by up to a tenth.
        let next_us = self.plan.coordinators.tick_us * (95 + (id * 3) % 11) / 100;
        self.enqueue(next_us, CoordinatorEvent::RaftTick { id, incarnation });
        self.schedule_advance(id);
        self.check_leadership(id)
    }

    pub(crate) fn on_leader_tick(&mut self, id: u64, incarnation: u64) -> CheckResult {
        let (now_us, started) = (self.now_us, self.stopwatch.start(id));
        let Some(machine) = self.machine_if_ready(id, Some(incarnation), || {
            CoordinatorEvent::LeaderTick { id, incarnation }
        }) else {
            return Ok(());
        };
        let now = machine.local_time(now_us);
        if let Some(process) = &mut machine.process {
            process.coordinator.tick(now);
        }
        self.stopwatch.stop(started);
        self.enqueue(
            LEADER_TICK_US,
            CoordinatorEvent::LeaderTick { id, incarnation },
        );
        self.flush_outputs(id)
    }

    pub(crate) fn on_idle(&mut self, id: u64) -> CheckResult {
        match self.machine_if_ready(id, None, || CoordinatorEvent::Idle { id }) {
            Some(_) => self.flush_outputs(id),
            None => Ok(()),
        }
    }

    /// A simulated coordinator takes no time, so it is idle after every event.
    fn run_idle(&mut self, id: u64) {
        let Some((process, now)) = self.coordinators.process(id, self.now_us) else {
            return;
        };
        let delay_ms = self
            .stopwatch
            .time(id, || process.coordinator.run_idle(now));
        if let Some(delay_ms) = delay_ms
            && process.idle_at_us <= self.now_us
        {
            process.idle_at_us = self.now_us + 1_000 * delay_ms;
            self.enqueue(1_000 * delay_ms, CoordinatorEvent::Idle { id });
        }
    }

    /// Handles what a coordinator produced for an event: responses, Raft work, snapshots and
    /// directives.
    pub(crate) fn flush_outputs(&mut self, id: u64) -> CheckResult {
        self.poll_calls(id)?;
        self.run_idle(id);
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return Ok(());
        };
        let incarnation = machine.incarnation;
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        if process.coordinator.has_pending_work() {
            self.schedule_advance(id);
        }
        self.start_snapshot_if_due(id)?;
        self.send_directives(id, incarnation);
        Ok(())
    }

    pub(crate) fn deliver(&mut self, message: v1::RaftMessage) -> CheckResult {
        let (from, to) = (message.from, message.to);
        let announced_peers: Vec<u64> = match &message.body {
            // With a full disk the heartbeat is accepted, but its storage ids are not persisted.
            Some(Body::Heartbeat(heartbeat)) if !self.is_disk_full(to) => {
                heartbeat.births.iter().map(|entry| entry.replica).collect()
            }
            _ => Vec::new(),
        };
        let mut message = Some(message);
        let retry_event =
            || CoordinatorEvent::Deliver(Box::new(message.take().expect("it is made again once")));
        if self.machine_if_ready(to, None, retry_event).is_none() || !self.handshake(from, to) {
            return Ok(());
        }
        let machine = self.coordinators.machines.get_mut(&to);
        let process = machine.and_then(|machine| machine.process.as_mut());
        let (Some(process), Some(message)) = (process, message) else {
            return Ok(());
        };
        match self
            .stopwatch
            .time(to, || process.coordinator.receive(message))
        {
            Ok(()) => {
                let known_peers = &mut self.coordinators.known_peers;
                known_peers.insert((to, from));
                known_peers.extend(announced_peers.into_iter().map(|id| (to, id)));
            }
            Err(error) => self.on_message_rejected(from, to, &error)?,
        }
        self.schedule_advance(to);
        self.check_leadership(to)
    }

    /// Performs the handshake once per pair of processes. Returns whether `to` is running.
    fn handshake(&mut self, from: u64, to: u64) -> bool {
        let Some(sender) = self.coordinators.machines.get(&from) else {
            return false;
        };
        let incarnation = sender.incarnation;
        // The sender may have exited with messages still in flight.
        let introduction = sender.process.as_ref();
        let introduction = introduction.map(|process| process.coordinator.introduction());
        let Some(machine) = self.coordinators.machines.get_mut(&to) else {
            return false;
        };
        let now = machine.local_time(self.now_us);
        let Some(process) = &mut machine.process else {
            return false;
        };
        if let Some(introduction) = introduction
            && process.handshakes.insert(from, incarnation) != Some(incarnation)
        {
            process.coordinator.accept_introduction(introduction, now);
        }
        true
    }

    fn on_message_rejected(&mut self, from: u64, to: u64, error: &MessageError) -> CheckResult {
        self.trace(|| format!("coordinator {to} refuses a message of {from}: {error}"));
        match error {
            MessageError::StorageIdMismatch { .. } => {
                self.cover("messages of wiped replicas refused")
            }
            MessageError::DiskFull { .. } => self.cover("messages refused on full disks"),
            MessageError::ClusterMismatch { .. }
            | MessageError::Misdirected { .. }
            | MessageError::OwnId { .. }
            | MessageError::UnknownSender { .. }
            | MessageError::EmptyLog { .. }
            | MessageError::Malformed { .. }
            | MessageError::Stopped => {}
        }
        let is_lost = |id: u64| self.coordinators.machines[&id].is_lost;
        let is_expected = match error {
            // Replicas can have different views of the membership.
            MessageError::UnknownSender { .. }
            | MessageError::DiskFull { .. }
            | MessageError::Stopped => true,
            MessageError::StorageIdMismatch { .. } | MessageError::EmptyLog { .. } => {
                is_lost(from) || is_lost(to)
            }
            MessageError::ClusterMismatch { .. }
            | MessageError::Misdirected { .. }
            | MessageError::OwnId { .. }
            | MessageError::Malformed { .. } => false,
        };
        if is_expected {
            Ok(())
        } else {
            violated(format!(
                "coordinator {to} refuses a message of coordinator {from}: {error}"
            ))
        }
    }

    pub(crate) fn advance(&mut self, id: u64, incarnation: u64) -> CheckResult {
        let (now_us, started) = (self.now_us, self.stopwatch.start(id));
        let Some(machine) = self.machine_if_ready(id, Some(incarnation), || {
            CoordinatorEvent::Advance { id, incarnation }
        }) else {
            return Ok(());
        };
        machine.is_advance_due = false;
        let (disk, now) = (machine.disk.clone(), machine.local_time(now_us));
        let start_us = disk.busy_us();
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let mut sent = Vec::new();
        let send = &mut |to, message| sent.push((disk.busy_us() - start_us, to, message));
        let result = process.coordinator.advance(send, now);
        machine.busy_until = now_us + disk.busy_us() - start_us;
        self.stopwatch.stop(started);
        for (after_us, to, message) in sent {
            self.stopwatch.add_encoding(id, &message);
            self.send_raft_message(id, to.0, after_us, message)?;
        }
        match result {
            Ok(output) => {
                self.check_leadership(id)?;
                self.handle_output(id, output)?;
                self.flush_outputs(id)
            }
            Err(error) => self.on_coordinator_failed(id, &error),
        }
    }

    fn send_raft_message(
        &mut self,
        from: u64,
        to: u64,
        after_us: u64,
        message: v1::RaftMessage,
    ) -> CheckResult {
        if let Some(Body::Append(append)) = &message.body {
            self.coordinators.history.record_append(from, append)?;
        }
        self.recorder.update_fingerprint(to ^ message.term);
        self.trace(|| format!("{from} -> {to} {}", summarize(&message)));
        let network = &self.coordinators.network;
        let delays = network.delays(&mut self.random, from, to);
        let message = if self.plan.coordinators.encodes_messages {
            let bytes = Bytes::from(message.encode_to_vec());
            v1::RaftMessage::decode(bytes).expect("messages survive their encoding")
        } else {
            message
        };
        for delay_us in delays {
            let copy = Box::new(message.clone());
            self.enqueue(after_us + delay_us, CoordinatorEvent::Deliver(copy));
        }
        Ok(())
    }

    /// Handles a fatal coordinator error. It is a violation unless an injected disk fault explains
    /// it.
    pub(crate) fn on_coordinator_failed(
        &mut self,
        id: u64,
        error: &CoordinatorFailure,
    ) -> CheckResult {
        self.trace(|| format!("coordinator {id} stops: {error}"));
        let machine = &self.coordinators.machines[&id];
        let (has_crashed, fails_syncs) = (machine.disk.has_crashed(), machine.fails_syncs);
        let is_lost = machine.is_lost;
        let detected_data_loss = matches!(
            error,
            CoordinatorFailure::Replica(
                FatalError::ReplicaIdReused { .. } | FatalError::LostWrites { .. }
            )
        );
        if !(has_crashed || is_disk_error(error) || (detected_data_loss && is_lost)) {
            return violated(format!("coordinator {id} stops: {error}"));
        }
        self.cover(if detected_data_loss {
            "wiped replicas that stop"
        } else if has_crashed {
            "crashes in the middle of an operation"
        } else if fails_syncs {
            "failed syncs"
        } else {
            "stops on full disks"
        });
        if is_lost {
            self.crash_permanently(id);
        } else {
            // After a failed fsync the page cache holds data that is not on disk, and later fsyncs
            // don't write it. Only a reboot reveals the real contents.
            let power_loss_permille = self.plan.coordinators.crash.power_loss_permille;
            let power_loss =
                fails_syncs || (has_crashed && self.random.chance(power_loss_permille));
            self.crash(id, power_loss);
        }
        Ok(())
    }

    fn check_leadership(&mut self, id: u64) -> CheckResult {
        let machine = &self.coordinators.machines[&id];
        let Some(process) = &machine.process else {
            return Ok(());
        };
        match process.coordinator.role() {
            Role::Leader { term, .. } => {
                self.coordinators
                    .history
                    .record_leader(id, machine.incarnation, term)
            }
            Role::Follower { .. } | Role::Candidate { .. } => Ok(()),
        }
    }

    fn handle_output(&mut self, id: u64, mut out: Output) -> CheckResult {
        if let Some(role) = out.role {
            self.trace(|| format!("coordinator {id} is {role:?}"));
        }
        if let Some(members) = &out.members {
            if members.is_joint() {
                self.cover("joint configurations entered");
            }
            self.trace(|| format!("coordinator {id} has members {members:?}"));
        }
        let changes = out.committed_changes.len() as u64;
        self.recorder.cover("changes of members answered", changes);
        for (_, error) in &out.rejected {
            self.cover(coverage_name(error));
        }
        let failed_reads = out.reads.iter().filter(|(_, result)| result.is_err());
        let failed_reads = failed_reads.count() as u64;
        self.recorder.cover("reads given up", failed_reads);
        if let Some(meta) = &out.restore {
            self.on_snapshot_restored(id, meta.index)?;
        }
        self.record_applied(id, &out)?;
        for snapshot in std::mem::take(&mut out.snapshots_to_send) {
            self.send_snapshot(id, snapshot);
        }
        Ok(())
    }

    /// Records that a follower replaced its state with the leader's snapshot.
    fn on_snapshot_restored(&mut self, id: u64, index: u64) -> CheckResult {
        self.cover("snapshots of leaders restored");
        self.trace(|| format!("coordinator {id} restores the snapshot at {index}"));
        let history_index = self.coordinators.history.index();
        if index > history_index {
            return violated(format!(
                "coordinator {id} restores a snapshot at {index}, and nobody handed out any entry after {history_index}"
            ));
        }
        let machine = self.coordinators.machines.get_mut(&id);
        if let Some(process) = machine.and_then(|machine| machine.process.as_mut()) {
            process.applied = index;
        }
        Ok(())
    }

    /// Checks the entries that a coordinator applied against the history, and records new ones.
    fn record_applied(&mut self, id: u64, out: &Output) -> CheckResult {
        let machine = self.coordinators.machines.get_mut(&id);
        let Some(process) = machine.and_then(|machine| machine.process.as_mut()) else {
            return Ok(());
        };
        let before = std::mem::replace(&mut process.applied, out.applied);
        let mut commands = out.committed.as_slice();
        for index in before + 1..=out.applied {
            let entry_commands = commands.iter().take_while(|command| command.index == index);
            let (entry_commands, rest) = commands.split_at(entry_commands.count());
            commands = rest;
            if self
                .coordinators
                .history
                .record_entry(id, index, entry_commands)?
            {
                self.recorder.update_fingerprint(index);
                for command in entry_commands {
                    let applied = self.coordinators.history.apply(index, &command.data)?;
                    self.on_committed(applied)?;
                }
            }
        }
        if let Some(leftover) = commands.first() {
            return violated(format!(
                "coordinator {id} hands out entry {} after entry {before}",
                leftover.index
            ));
        }
        Ok(())
    }
}

/// The coverage counter for a rejected proposal.
fn coverage_name(error: &ProposalError) -> &'static str {
    match error {
        ProposalError::OutcomeUnknown => "proposals with an unknown fate",
        ProposalError::DiskFull { .. } => "proposals refused on full disks",
        ProposalError::Busy { .. } => "proposals refused as too many",
        ProposalError::Transferring { .. } => "proposals refused in a transfer",
        ProposalError::NotLeader { .. }
        | ProposalError::TooLarge { .. }
        | ProposalError::TimedOut { .. }
        | ProposalError::LeaderNotReady
        | ProposalError::ChangeInProgress
        | ProposalError::InvalidChange { .. }
        | ProposalError::NotCaughtUp { .. }
        | ProposalError::RemovesLeader { .. }
        | ProposalError::Stopped => "proposals refused otherwise",
    }
}

/// Summarizes a message for the trace.
fn summarize(message: &v1::RaftMessage) -> String {
    let body = match &message.body {
        Some(Body::Append(append)) => format!(
            "append {}+{} commit {}",
            append.previous_index,
            append.entries.len(),
            append.commit
        ),
        Some(Body::Heartbeat(heartbeat)) => format!("heartbeat commit {}", heartbeat.commit),
        Some(Body::HeartbeatResponse(response)) => {
            format!("heartbeat answer commit {}", response.commit)
        }
        Some(Body::ReadIndex(_)) => "read".to_owned(),
        Some(Body::ReadIndexResponse(response)) => format!("read from {}", response.index),
        other => format!("{other:?}"),
    };
    format!("term {} {body}", message.term)
}
