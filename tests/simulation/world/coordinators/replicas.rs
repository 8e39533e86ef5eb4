//! Coordinators at work: time, messages, and what they bring about.

use bytes::Bytes;
use convoy_consensus::{FatalError, MessageError, Output, ProposalError, Role};
use convoy_coordinator::simulation::CoordinatorFailure;
use convoy_proto::raft::v1;
use convoy_proto::raft::v1::raft_message::Body;
use prost::Message as _;

use super::machine::{Machine, Started, blames_the_disk};
use super::plan::LOOK_US;
use super::{Step, World};
use crate::record::{Checked, violated};

impl World {
    pub(crate) fn start(&mut self, id: u64) -> Checked {
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return Ok(());
        };
        let started = machine.start(&self.plan)?;
        let (life, torn_bytes) = (machine.life, machine.torn_bytes);
        if torn_bytes > 0 {
            self.see("torn ends of logs");
        }
        match started {
            Started::Running => {
                self.tell(|| format!("coordinator {id} starts its life {life}"));
                let tick_us = self.random.below(self.plan.coordinators.tick_us);
                let look_us = self.random.below(LOOK_US);
                self.step_after(tick_us, Step::Tick { id, life });
                self.step_after(look_us, Step::Look { id, life });
                self.due(id);
            }
            Started::Crashed => {
                self.see("crashes at the start");
                self.tell(|| format!("coordinator {id} crashes while it starts"));
                self.crash(id, true);
            }
            Started::NoRoom => {
                self.see("starts without room");
                self.tell(|| format!("coordinator {id} finds no room to start"));
                self.step_after(100_000, Step::Start { id });
            }
            Started::FoundDamage(what) => {
                self.see("damaged disks found at the start");
                self.tell(|| format!("coordinator {id} does not start: {what}"));
            }
        }
        Ok(())
    }

    pub(crate) fn restart(&mut self, id: u64) -> Checked {
        let midway_permille = self.plan.coordinators.crash.midway_permille;
        let crashes = !self.coordinators.is_calm && self.random.chance(midway_permille / 4);
        let changes = self.random.below(12);
        match self.coordinators.machines.get(&id) {
            Some(machine) if machine.running.is_none() => {
                if crashes {
                    machine.disk.crash_after(Some(changes));
                }
                self.start(id)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The machine, if it is in this life and has time; else the step is made again for later.
    fn ready(
        &mut self,
        id: u64,
        life: Option<u64>,
        again: impl FnOnce() -> Step,
    ) -> Option<&mut Machine> {
        let now_us = self.now_us;
        let machine = self.coordinators.machines.get(&id)?;
        if machine.running.is_none() || life.is_some_and(|life| life != machine.life) {
            return None;
        }
        let free_us = machine.busy_until.max(machine.stands_until);
        if free_us > now_us {
            self.step_after(free_us - now_us, again());
            return None;
        }
        self.coordinators.machines.get_mut(&id)
    }

    /// Something came in: what is due is done before long.
    pub(crate) fn due(&mut self, id: u64) {
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return;
        };
        if std::mem::replace(&mut machine.is_advance_due, true) {
            return;
        }
        let life = machine.life;
        let wait_us = self.random.below(self.plan.coordinators.laziness_us + 1);
        self.step_after(wait_us, Step::Advance { id, life });
    }

    pub(crate) fn tick(&mut self, id: u64, life: u64) -> Checked {
        let Some(machine) = self.ready(id, Some(life), || Step::Tick { id, life }) else {
            return Ok(());
        };
        if let Some(running) = &mut machine.running {
            running.coordinator.tick_replica();
        }
        // Clocks differ by up to a tenth.
        let next_us = self.plan.coordinators.tick_us * (95 + (id * 3) % 11) / 100;
        self.step_after(next_us, Step::Tick { id, life });
        self.due(id);
        self.check_leadership(id)
    }

    pub(crate) fn look(&mut self, id: u64, life: u64) -> Checked {
        let now_us = self.now_us;
        let Some(machine) = self.ready(id, Some(life), || Step::Look { id, life }) else {
            return Ok(());
        };
        let now = machine.moment(now_us);
        if let Some(running) = &mut machine.running {
            running.coordinator.tick(now);
        }
        self.step_after(LOOK_US, Step::Look { id, life });
        self.after_turn(id)
    }

    /// A coordinator has taken an event: it may have asked for something, and said something.
    pub(crate) fn after_turn(&mut self, id: u64) -> Checked {
        self.answer_calls(id)?;
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return Ok(());
        };
        let life = machine.life;
        let Some(running) = &mut machine.running else {
            return Ok(());
        };
        if running.coordinator.has_pending_work() {
            self.due(id);
        }
        self.begin_snapshot(id)?;
        self.send_directives(id, life);
        Ok(())
    }

    pub(crate) fn deliver(&mut self, message: v1::RaftMessage) -> Checked {
        let (from, to) = (message.from, message.to);
        let births: Vec<u64> = match &message.body {
            // On a full disk nothing is written down of others, but the heartbeat is taken.
            Some(Body::Heartbeat(heartbeat)) if !self.is_disk_full(to) => {
                heartbeat.births.iter().map(|birth| birth.replica).collect()
            }
            _ => Vec::new(),
        };
        let mut message = Some(message);
        let again = || Step::Deliver(Box::new(message.take().expect("it is made again once")));
        if self.ready(to, None, again).is_none() || !self.introduce(from, to) {
            return Ok(());
        }
        let machine = self.coordinators.machines.get_mut(&to);
        let running = machine.and_then(|machine| machine.running.as_mut());
        let (Some(running), Some(message)) = (running, message) else {
            return Ok(());
        };
        match running.coordinator.receive(message) {
            Ok(()) => {
                let acquainted = &mut self.coordinators.acquainted;
                acquainted.insert((to, from));
                acquainted.extend(births.into_iter().map(|id| (to, id)));
            }
            Err(why) => self.refused(from, to, &why)?,
        }
        self.due(to);
        self.check_leadership(to)
    }

    /// Each process introduces itself to each other one; whether it is heard.
    fn introduce(&mut self, from: u64, to: u64) -> bool {
        let Some(sender) = self.coordinators.machines.get(&from) else {
            return false;
        };
        let life = sender.life;
        // Its last messages may come after its end.
        let introduction = sender.running.as_ref();
        let introduction = introduction.map(|running| running.coordinator.introduction());
        let Some(machine) = self.coordinators.machines.get_mut(&to) else {
            return false;
        };
        let now = machine.moment(self.now_us);
        let Some(running) = &mut machine.running else {
            return false;
        };
        let known = running.met.get(&from);
        if let Some((_, is_heard)) = known.filter(|(known, _)| *known == life) {
            return *is_heard;
        }
        let Some(introduction) = introduction else {
            return true;
        };
        let is_heard = running.coordinator.accept_introduction(introduction, now);
        running.met.insert(from, (life, is_heard));
        if !is_heard {
            self.see("old builds refused");
        }
        is_heard
    }

    fn refused(&mut self, from: u64, to: u64, why: &MessageError) -> Checked {
        self.tell(|| format!("coordinator {to} refuses a message of {from}: {why}"));
        match why {
            MessageError::StorageIdMismatch { .. } => {
                self.see("messages of wiped replicas refused")
            }
            MessageError::DiskFull { .. } => self.see("messages refused on full disks"),
            MessageError::ClusterMismatch { .. }
            | MessageError::Misdirected { .. }
            | MessageError::OwnId { .. }
            | MessageError::UnknownSender { .. }
            | MessageError::EmptyLog { .. }
            | MessageError::Malformed { .. }
            | MessageError::Stopped => {}
        }
        let is_lost = |id: u64| self.coordinators.machines[&id].is_lost;
        let is_expected = match why {
            // Members differ in what they know of each other's membership.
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
                "coordinator {to} refuses a message of coordinator {from}: {why}"
            ))
        }
    }

    pub(crate) fn advance(&mut self, id: u64, life: u64) -> Checked {
        let now_us = self.now_us;
        let Some(machine) = self.ready(id, Some(life), || Step::Advance { id, life }) else {
            return Ok(());
        };
        machine.is_advance_due = false;
        let (disk, now) = (machine.disk.clone(), machine.moment(now_us));
        let began_us = disk.busy_us();
        let Some(running) = &mut machine.running else {
            return Ok(());
        };
        let mut sent = Vec::new();
        let send = &mut |to, message| sent.push((disk.busy_us() - began_us, to, message));
        let result = running.coordinator.advance(send, now);
        machine.busy_until = now_us + disk.busy_us() - began_us;
        for (after_us, to, message) in sent {
            self.send(id, to.0, after_us, message)?;
        }
        match result {
            Ok(output) => {
                self.check_leadership(id)?;
                self.handle(id, output)?;
                self.after_turn(id)
            }
            Err(why) => self.stopped(id, &why),
        }
    }

    fn send(&mut self, from: u64, to: u64, after_us: u64, message: v1::RaftMessage) -> Checked {
        if let Some(Body::Append(append)) = &message.body {
            self.coordinators.history.sends(from, append)?;
        }
        self.record.mix(to ^ message.term);
        self.tell(|| format!("{from} -> {to} {}", brief(&message)));
        let network = &self.coordinators.network;
        let delays = network.delays(&mut self.random, from, to);
        let message = if self.plan.coordinators.is_encoded {
            let bytes = Bytes::from(message.encode_to_vec());
            v1::RaftMessage::decode(bytes).expect("messages survive their encoding")
        } else {
            message
        };
        for delay_us in delays {
            let copy = Box::new(message.clone());
            self.step_after(after_us + delay_us, Step::Deliver(copy));
        }
        Ok(())
    }

    /// A coordinator said that it can't go on: the disk's faults are to blame, or ours.
    pub(crate) fn stopped(&mut self, id: u64, why: &CoordinatorFailure) -> Checked {
        self.tell(|| format!("coordinator {id} stops: {why}"));
        let machine = &self.coordinators.machines[&id];
        let (has_crashed, fails_syncs) = (machine.disk.has_crashed(), machine.fails_syncs);
        let is_lost = machine.is_lost;
        let knows_its_loss = matches!(
            why,
            CoordinatorFailure::Replica(
                FatalError::ReplicaIdReused { .. } | FatalError::LostWrites { .. }
            )
        );
        if !(has_crashed || blames_the_disk(why) || (knows_its_loss && is_lost)) {
            return violated(format!("coordinator {id} stops: {why}"));
        }
        self.see(if knows_its_loss {
            "wiped replicas that stop"
        } else if has_crashed {
            "crashes in the middle of an operation"
        } else if fails_syncs {
            "failed syncs"
        } else {
            "stops on full disks"
        });
        if is_lost {
            self.crash_for_good(id);
        } else {
            // After a failed sync the system's cache shows bytes that are not on the disk, and later syncs don't write them:
            // only the machine's restart shows what is.
            let machine_permille = self.plan.coordinators.crash.machine_permille;
            let with_machine = fails_syncs || (has_crashed && self.random.chance(machine_permille));
            self.crash(id, with_machine);
        }
        Ok(())
    }

    fn check_leadership(&mut self, id: u64) -> Checked {
        let machine = &self.coordinators.machines[&id];
        let Some(running) = &machine.running else {
            return Ok(());
        };
        match running.coordinator.role() {
            Role::Leader { term, .. } => self.coordinators.history.leads(id, machine.life, term),
            Role::Follower { .. } | Role::Candidate { .. } => Ok(()),
        }
    }

    fn handle(&mut self, id: u64, mut out: Output) -> Checked {
        if let Some(role) = out.role {
            self.tell(|| format!("coordinator {id} is {role:?}"));
        }
        if let Some(members) = &out.members {
            if members.is_joint() {
                self.see("joint configurations entered");
            }
            self.tell(|| format!("coordinator {id} has members {members:?}"));
        }
        let changes = out.committed_changes.len() as u64;
        self.record.see("changes of members answered", changes);
        for (_, why) in &out.rejected {
            self.see(name(why));
        }
        let given_up = out.reads.iter().filter(|(_, answer)| answer.is_err());
        let given_up = given_up.count() as u64;
        self.record.see("reads given up", given_up);
        if let Some(meta) = &out.restore {
            self.state_replaced(id, meta.index)?;
        }
        self.hand_out(id, &out)?;
        for snapshot in std::mem::take(&mut out.snapshots_to_send) {
            self.send_snapshot(id, snapshot);
        }
        Ok(())
    }

    /// A leader's snapshot took the place of the state.
    fn state_replaced(&mut self, id: u64, index: u64) -> Checked {
        self.see("snapshots of leaders restored");
        self.tell(|| format!("coordinator {id} restores the snapshot at {index}"));
        let history_index = self.coordinators.history.index();
        if index > history_index {
            return violated(format!(
                "coordinator {id} restores a snapshot at {index}, and nobody handed out any entry after {history_index}"
            ));
        }
        let machine = self.coordinators.machines.get_mut(&id);
        if let Some(running) = machine.and_then(|machine| machine.running.as_mut()) {
            running.applied = index;
        }
        Ok(())
    }

    /// Every entry that a coordinator passes is the one that all others have there.
    fn hand_out(&mut self, id: u64, out: &Output) -> Checked {
        let machine = self.coordinators.machines.get_mut(&id);
        let Some(running) = machine.and_then(|machine| machine.running.as_mut()) else {
            return Ok(());
        };
        let before = std::mem::replace(&mut running.applied, out.applied);
        let mut commands = out.committed.as_slice();
        for index in before + 1..=out.applied {
            let own = commands.iter().take_while(|command| command.index == index);
            let (own, others) = commands.split_at(own.count());
            commands = others;
            if self.coordinators.history.is_new(id, index, own)? {
                self.record.mix(index);
                for command in own {
                    let applied = self.coordinators.history.apply(index, &command.data)?;
                    self.committed(applied)?;
                }
            }
        }
        if let Some(left) = commands.first() {
            return violated(format!(
                "coordinator {id} hands out entry {} after entry {before}",
                left.index
            ));
        }
        Ok(())
    }
}

/// Under which name a rejection is counted.
fn name(why: &ProposalError) -> &'static str {
    match why {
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

/// A message in a few words.
fn brief(message: &v1::RaftMessage) -> String {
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
