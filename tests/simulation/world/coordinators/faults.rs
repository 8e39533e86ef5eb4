//! Fault injection for simulated coordinators: crashes, pauses, partitions, clock jumps and disk
//! failures.

use convoy_consensus::ReplicaId;

use super::{CoordinatorEvent, CoordinatorFault, OWNER, World};
use crate::record::CheckResult;
use crate::world::DEAD_PEER_TIMEOUT_US;

/// A crash armed on a disk operation is forced after this time.
const FORCE_CRASH_US: u64 = 150_000;

impl World {
    pub(crate) fn start_coordinator_faults(&mut self) {
        let plan = self.plan.coordinators.clone();
        self.repeat_fault(plan.crash.every_us, CoordinatorFault::Crash);
        self.repeat_fault(plan.network.partition_every_us, CoordinatorFault::Partition);
        self.repeat_fault(plan.members_every_us, CoordinatorFault::ChangeMembers);
        self.repeat_fault(plan.transfer_every_us, CoordinatorFault::TransferLeadership);
        self.repeat_fault(plan.full_disk_every_us, CoordinatorFault::FillDisk);
        self.repeat_fault(plan.pause_every_us, CoordinatorFault::Pause);
        self.repeat_fault(plan.jump_every_us, CoordinatorFault::JumpClock);
        if plan.loses_a_disk {
            let when_us = self.random.below(plan.fault_period_us);
            self.schedule_fault(when_us, CoordinatorFault::LoseDisk);
        }
        self.schedule_fault(plan.fault_period_us, CoordinatorFault::StopFaults);
    }

    fn schedule_fault(&mut self, delay_us: u64, fault: CoordinatorFault) {
        self.enqueue(delay_us, CoordinatorEvent::Fault(fault));
    }

    /// Schedules the next occurrence of a periodic fault, with jitter.
    pub(crate) fn repeat_fault(&mut self, every_us: Option<u64>, fault: CoordinatorFault) {
        if let Some(every_us) = every_us {
            let wait_us = self.random.between(every_us / 4, every_us * 7 / 4);
            self.schedule_fault(wait_us, fault);
        }
    }

    pub(crate) fn inject_coordinator_fault(&mut self, fault: CoordinatorFault) -> CheckResult {
        match fault {
            CoordinatorFault::HealPartition => {
                self.trace(|| "the network is mended".to_owned());
                self.coordinators.network.heal_partition();
                return Ok(());
            }
            CoordinatorFault::FreeDisk { id } => {
                self.free_disk(id);
                return Ok(());
            }
            _ if self.coordinators.faults_stopped => return Ok(()),
            CoordinatorFault::Crash => {
                self.repeat_fault(self.plan.coordinators.crash.every_us, fault);
                self.crash_random_coordinator();
            }
            CoordinatorFault::ForceCrash { id, incarnation } => {
                if self.coordinators.incarnation(id) == Some(incarnation) {
                    self.crash(id, true);
                }
            }
            CoordinatorFault::Partition => {
                let every_us = self.plan.coordinators.network.partition_every_us;
                self.repeat_fault(every_us, fault);
                self.partition();
            }
            CoordinatorFault::ChangeMembers => {
                self.repeat_fault(self.plan.coordinators.members_every_us, fault);
                return self.change_members();
            }
            CoordinatorFault::TransferLeadership => {
                self.repeat_fault(self.plan.coordinators.transfer_every_us, fault);
                self.transfer_leadership();
            }
            CoordinatorFault::FillDisk => {
                self.repeat_fault(self.plan.coordinators.full_disk_every_us, fault);
                self.fill_disk();
            }
            CoordinatorFault::LoseDisk => self.lose_disk(),
            CoordinatorFault::Pause => {
                self.repeat_fault(self.plan.coordinators.pause_every_us, fault);
                self.pause_random_coordinator();
            }
            CoordinatorFault::JumpClock => {
                self.repeat_fault(self.plan.coordinators.jump_every_us, fault);
                self.jump_clock();
            }
            CoordinatorFault::StopFaults => return self.stop_coordinator_faults(),
        }
        Ok(())
    }

    fn pause_random_coordinator(&mut self) {
        let ids = self.coordinators.ids();
        let id = match self.coordinators.leader() {
            Some(leader) if self.random.chance(500) => leader,
            Some(_) | None => self.random.pick(&ids),
        };
        let pause_us = self.random.between(10_000, 3_000_000);
        let until_us = self.now_us + pause_us;
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.paused_until = machine.paused_until.max(until_us);
            self.cover("coordinators paused");
            self.trace(|| format!("coordinator {id} stands still for {pause_us} us"));
        }
    }

    fn jump_clock(&mut self) {
        let ids = self.coordinators.ids();
        let (id, jump_us) = (
            self.random.pick(&ids),
            self.random.between(1_000, 20_000_000),
        );
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.jump_clock(jump_us);
            self.cover("clocks that jumped");
            self.trace(|| format!("the clock of coordinator {id} is ahead by {jump_us} us"));
        }
    }

    fn partition(&mut self) {
        let (ids, leader) = (self.coordinators.ids(), self.coordinators.leader());
        let network = &mut self.coordinators.network;
        let description = network.partition(&mut self.random, &ids, leader);
        if let Some(leader) = leader {
            // Connections can also break while both ends stay up.
            self.lose_connections(leader, 200);
        }
        self.cover("partitions");
        self.trace(|| description);
        let duration_us = self.random.between(20_000, 900_000);
        self.schedule_fault(duration_us, CoordinatorFault::HealPartition);
    }

    fn crash_random_coordinator(&mut self) {
        let running = self.coordinators.running_ids();
        if running.is_empty() {
            return;
        }
        let id = match self.coordinators.leader() {
            Some(leader) if self.random.chance(400) => leader,
            _ => self.random.pick(&running),
        };
        let crash = self.plan.coordinators.crash.clone();
        let is_midway = self.random.chance(crash.midway_permille);
        let sync_fails = self.random.chance(crash.sync_fails_permille);
        let (changes, syncs) = (self.random.below(12), self.random.below(4));
        let power_loss = self.random.chance(crash.power_loss_permille);
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return;
        };
        let incarnation = machine.incarnation;
        if sync_fails {
            machine.fails_syncs = true;
            machine.disk.fail_sync_after(Some(syncs));
            self.trace(|| format!("a sync of {id} will fail"));
        } else if is_midway {
            machine.disk.crash_after(Some(changes));
            self.trace(|| format!("{id} will crash after {changes} changes of its disk"));
        } else {
            self.crash(id, power_loss);
            return;
        }
        self.schedule_fault(
            FORCE_CRASH_US,
            CoordinatorFault::ForceCrash { id, incarnation },
        );
    }

    /// Crashes a coordinator and schedules its restart. `power_loss` crashes its machine too.
    pub(crate) fn crash(&mut self, id: u64, power_loss: bool) {
        let down_us = if self.faults_stopped() {
            1
        } else {
            self.random.below(self.plan.coordinators.crash.max_down_us)
        };
        let suffix = if power_loss { " with its machine" } else { "" };
        self.trace(|| format!("coordinator {id} crashes{suffix}"));
        let process = self.coordinators.machines.get(&id);
        let process = process.and_then(|machine| machine.process.as_ref());
        if process.is_some_and(|process| process.coordinator.is_committing_a_checkpoint()) {
            self.cover("leaders crashed while a checkpoint was being committed");
        }
        self.cover(if power_loss {
            "crashes of machines"
        } else {
            "crashes of processes"
        });
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.crash(power_loss);
            self.enqueue(down_us, CoordinatorEvent::Start { id });
        }
        self.disconnect_peers(id);
        self.lose_connections(id, 700);
    }

    /// Makes agents and workers notice, after a delay, that the coordinator is gone.
    fn disconnect_peers(&mut self, id: u64) {
        let notice_us = self.random.pick(&[5_000, 5_000, DEAD_PEER_TIMEOUT_US]);
        self.lose_coordinator(id, |_| true, notice_us);
    }

    /// Notifies each other coordinator, with probability `permille`, that its connection from `id`
    /// broke.
    fn lose_connections(&mut self, id: u64, permille: u64) {
        let Some(storage_id) = self
            .coordinators
            .machines
            .get(&id)
            .map(|machine| machine.storage_id)
        else {
            return;
        };
        for other in self.coordinators.running_ids() {
            if other != id && self.random.chance(permille) {
                let machine = self.coordinators.machines.get_mut(&other);
                if let Some(process) = machine.and_then(|machine| machine.process.as_mut()) {
                    let replica = process.coordinator.replica();
                    replica.connection_lost(ReplicaId(id), storage_id);
                }
            }
        }
    }

    /// Stops a replica whose disk was lost, without restarting it.
    pub(crate) fn crash_permanently(&mut self, id: u64) {
        self.trace(|| format!("{id} does not come back"));
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.crash(false);
        }
        self.disconnect_peers(id);
    }

    fn fill_disk(&mut self) {
        let ids = self.coordinators.ids();
        let id = self.random.pick(&ids);
        let duration_us = self.random.between(50_000, 900_000);
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.is_full = true;
            machine.disk.set_capacity(Some(1));
            self.trace(|| format!("{id}'s disk is full"));
            self.schedule_fault(duration_us, CoordinatorFault::FreeDisk { id });
        }
    }

    pub(crate) fn is_disk_full(&self, id: u64) -> bool {
        let machine = self.coordinators.machines.get(&id);
        machine.is_some_and(|machine| machine.is_full)
    }

    fn free_disk(&mut self, id: u64) {
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.is_full = false;
            machine.disk.set_capacity(None);
        }
    }

    /// Restarts one replica under its old id with a wiped disk or a flipped bit, at most once per
    /// run. The others must be a majority and must know the replica already; otherwise a wipe looks
    /// like a first start.
    fn lose_disk(&mut self) {
        let initial_members: Vec<u64> = (1..=self.plan.coordinators.replicas).collect();
        let id = self.random.pick(&initial_members);
        let is_known =
            |peer: u64| peer == id || self.coordinators.known_peers.contains(&(peer, id));
        if !initial_members.iter().all(|peer| is_known(*peer)) || !self.has_quorum_without(id) {
            return;
        }
        let (is_wiped, joins) = (self.random.chance(500), self.random.chance(500));
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return;
        };
        machine.crash(true);
        if is_wiped {
            machine.wipe(&self.plan, joins);
            self.cover("disks lost");
            self.trace(|| format!("{id} loses its disk"));
        } else {
            let before = machine.end_of_log(&self.plan.coordinators);
            let description = machine.disk.flip_random_bit();
            let after = machine.end_of_log(&self.plan.coordinators);
            // An undetected bit flip is harmless, and the replica keeps working.
            machine.is_lost = true;
            self.cover("disks with a flipped bit");
            self.trace(|| format!("{id}'s disk rots: {description:?}"));
            if after.is_some() && after < before {
                // A single replica can't distinguish a corrupt log tail from a torn write. The
                // leader would notice, unless it has failed too.
                self.cover("damaged ends of logs taken for torn ones");
                return self.disconnect_peers(id);
            }
        }
        self.disconnect_peers(id);
        self.enqueue(1, CoordinatorEvent::Start { id });
    }

    /// Whether a quorum survives the permanent loss of `id`, in every running replica's view of the
    /// voters.
    fn has_quorum_without(&self, id: u64) -> bool {
        let running = self.coordinators.running_ids().into_iter();
        let mut members = running.filter_map(|peer| self.members_of(peer));
        members.all(|members| members.voters.len() > 2 || !members.voters.contains(&ReplicaId(id)))
    }

    pub(crate) fn transfer_leadership(&mut self) {
        let ids = self.coordinators.ids();
        let to = self.random.pick(&ids);
        let Some(leader) = self.coordinators.leader() else {
            return;
        };
        let machine = self.coordinators.machines.get_mut(&leader);
        if let Some(process) = machine.and_then(|machine| machine.process.as_mut()) {
            let replica = process.coordinator.replica();
            let transferred = replica.transfer_leadership(ReplicaId(to));
            if transferred.is_ok() {
                self.cover("transfers begun");
            }
            self.trace(|| format!("coordinator {leader} hands over to {to}: {transferred:?}"));
            self.schedule_advance(leader);
        }
    }

    /// Isolates a coordinator from the others for `cut_us`.
    pub(crate) fn cut_off_coordinator(&mut self, id: u64, cut_us: u64) {
        let ids = self.coordinators.ids();
        self.coordinators.network.isolate(id, &ids);
        self.schedule_fault(cut_us, CoordinatorFault::HealPartition);
    }

    pub(crate) fn crash_leader(&mut self) {
        if let Some(leader) = self.coordinators.leader() {
            let power_loss = self.random.chance(500);
            self.crash(leader, power_loss);
        }
    }

    /// Stops injecting faults, heals the network, and restarts every coordinator that is not lost.
    pub(crate) fn stop_coordinator_faults(&mut self) -> CheckResult {
        if std::mem::replace(&mut self.coordinators.faults_stopped, true) {
            return Ok(());
        }
        self.trace(|| "coordinators are left alone".to_owned());
        self.coordinators.network.heal();
        for id in self.coordinators.ids() {
            let Some(machine) = self.coordinators.machines.get_mut(&id) else {
                continue;
            };
            machine.is_full = false;
            machine.paused_until = 0;
            machine.disk.set_capacity(None);
            machine.disk.crash_after(None);
            machine.disk.fail_sync_after(None);
            if machine.disk.has_crashed() {
                machine.crash(true);
                self.disconnect_peers(id);
            }
            let machine = &self.coordinators.machines[&id];
            if machine.process.is_none() && !machine.is_lost {
                self.start_coordinator(id)?;
            }
        }
        for client in OWNER..=self.plan.coordinators.clients {
            self.enqueue(1, CoordinatorEvent::SendRequest { client });
        }
        Ok(())
    }
}
