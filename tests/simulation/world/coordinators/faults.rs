//! What goes wrong with coordinators, until it doesn't any more.

use convoy_consensus::ReplicaId;
use convoy_state_machine::version::ClusterVersion;

use super::{OWNER, Step, Trouble, World};
use crate::record::Checked;
use crate::world::VANISHED_US;

/// A crash that waits for an operation on the disk comes anyway after so long.
const CRASH_ANYWAY_US: u64 = 150_000;
/// A disk that can't be lost yet is lost so much later.
const LOSE_LATER_US: u64 = 100_000;

impl World {
    pub(crate) fn begin_troubles(&mut self) {
        let plan = self.plan.coordinators.clone();
        self.again(plan.crash.every_us, Trouble::Crash);
        self.again(plan.network.partition_every_us, Trouble::Partition);
        self.again(plan.members_every_us, Trouble::ChangeMembers);
        self.again(plan.transfer_every_us, Trouble::TransferLeadership);
        self.again(plan.full_disk_every_us, Trouble::FillDisk);
        self.again(plan.pause_every_us, Trouble::Pause);
        self.again(plan.jump_every_us, Trouble::JumpClock);
        self.again(plan.upgrade_every_us, Trouble::Upgrade);
        if plan.loses_a_disk {
            let when_us = self.random.below(plan.disturbed_us);
            self.trouble_after(when_us, Trouble::LoseDisk);
        }
        self.trouble_after(plan.disturbed_us, Trouble::CalmDown);
    }

    fn trouble_after(&mut self, us: u64, trouble: Trouble) {
        self.step_after(us, Step::Trouble(trouble));
    }

    /// The trouble comes again, at some distance.
    pub(crate) fn again(&mut self, every_us: Option<u64>, trouble: Trouble) {
        if let Some(every_us) = every_us {
            let wait_us = self.random.between(every_us / 4, every_us * 7 / 4);
            self.trouble_after(wait_us, trouble);
        }
    }

    pub(crate) fn trouble(&mut self, trouble: Trouble) -> Checked {
        match trouble {
            Trouble::Mend => {
                self.tell(|| "the network is mended".to_owned());
                self.coordinators.network.mend();
                return Ok(());
            }
            Trouble::EmptyDisk { id } => {
                self.empty_disk(id);
                return Ok(());
            }
            _ if self.coordinators.is_calm => return Ok(()),
            Trouble::Crash => {
                self.again(self.plan.coordinators.crash.every_us, trouble);
                self.crash_somebody();
            }
            Trouble::CrashAnyway { id, life } => {
                if self.coordinators.life(id) == Some(life) {
                    self.crash(id, true);
                }
            }
            Trouble::Partition => {
                let every_us = self.plan.coordinators.network.partition_every_us;
                self.again(every_us, trouble);
                self.partition();
            }
            Trouble::ChangeMembers => {
                self.again(self.plan.coordinators.members_every_us, trouble);
                return self.change_members();
            }
            Trouble::TransferLeadership => {
                self.again(self.plan.coordinators.transfer_every_us, trouble);
                self.transfer_leadership();
            }
            Trouble::FillDisk => {
                self.again(self.plan.coordinators.full_disk_every_us, trouble);
                self.fill_disk();
            }
            Trouble::LoseDisk => self.lose_disk(),
            Trouble::Pause => {
                self.again(self.plan.coordinators.pause_every_us, trouble);
                self.pause_somebody();
            }
            Trouble::JumpClock => {
                self.again(self.plan.coordinators.jump_every_us, trouble);
                self.jump_clock();
            }
            Trouble::Upgrade => self.upgrade(),
            Trouble::CalmDown => return self.calm_coordinators(),
        }
        Ok(())
    }

    fn pause_somebody(&mut self) {
        let ids = self.coordinators.ids();
        let id = match self.coordinators.leader() {
            Some(leader) if self.random.chance(500) => leader,
            Some(_) | None => self.random.pick(&ids),
        };
        let pause_us = self.random.between(10_000, 3_000_000);
        let until_us = self.now_us + pause_us;
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.stands_until = machine.stands_until.max(until_us);
            self.see("coordinators paused");
            self.tell(|| format!("coordinator {id} stands still for {pause_us} us"));
        }
    }

    fn jump_clock(&mut self) {
        let ids = self.coordinators.ids();
        let (id, us) = (
            self.random.pick(&ids),
            self.random.between(1_000, 20_000_000),
        );
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.jump(us);
            self.see("clocks that jumped");
            self.tell(|| format!("the clock of coordinator {id} is ahead by {us} us"));
        }
    }

    fn partition(&mut self) {
        let (ids, leader) = (self.coordinators.ids(), self.coordinators.leader());
        let network = &mut self.coordinators.network;
        let what = network.partition(&mut self.random, &ids, leader);
        if let Some(leader) = leader {
            // Also without a reason: a connection may break while both of its ends live on.
            self.lose_connections(leader, 200);
        }
        self.see("partitions");
        self.tell(|| what);
        let lasts_us = self.random.between(20_000, 900_000);
        self.trouble_after(lasts_us, Trouble::Mend);
    }

    fn crash_somebody(&mut self) {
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
        let with_machine = self.random.chance(crash.machine_permille);
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return;
        };
        let life = machine.life;
        if sync_fails {
            machine.fails_syncs = true;
            machine.disk.fail_sync_after(Some(syncs));
            self.tell(|| format!("a sync of {id} will fail"));
        } else if is_midway {
            machine.disk.crash_after(Some(changes));
            self.tell(|| format!("{id} will crash after {changes} changes of its disk"));
        } else {
            self.crash(id, with_machine);
            return;
        }
        self.trouble_after(CRASH_ANYWAY_US, Trouble::CrashAnyway { id, life });
    }

    /// The process ends, and comes back later.
    pub(crate) fn crash(&mut self, id: u64, with_machine: bool) {
        let down_us = if self.is_calm() {
            1
        } else {
            self.random.below(self.plan.coordinators.crash.most_down_us)
        };
        let how = if with_machine {
            " with its machine"
        } else {
            ""
        };
        self.tell(|| format!("coordinator {id} crashes{how}"));
        let running = self.coordinators.machines.get(&id);
        let running = running.and_then(|machine| machine.running.as_ref());
        if running.is_some_and(|running| running.coordinator.is_committing_a_checkpoint()) {
            self.see("leaders crashed while a checkpoint was being committed");
        }
        self.see(if with_machine {
            "crashes of machines"
        } else {
            "crashes of processes"
        });
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.crash(with_machine);
            self.step_after(down_us, Step::Start { id });
        }
        self.is_gone(id);
        self.lose_connections(id, 700);
    }

    /// Agents and workers notice sooner or later that they speak with nobody.
    fn is_gone(&mut self, id: u64) {
        let notice_us = self.random.pick(&[5_000, 5_000, VANISHED_US]);
        self.lose_coordinator(id, |_| true, notice_us);
    }

    /// Others notice at once that the connection from `id` broke, each with a chance of so many in a thousand.
    fn lose_connections(&mut self, id: u64, permille: u64) {
        let Some(birth) = self
            .coordinators
            .machines
            .get(&id)
            .map(|machine| machine.birth)
        else {
            return;
        };
        for other in self.coordinators.running_ids() {
            if other != id && self.random.chance(permille) {
                let machine = self.coordinators.machines.get_mut(&other);
                if let Some(running) = machine.and_then(|machine| machine.running.as_mut()) {
                    let replica = running.coordinator.replica();
                    replica.connection_lost(ReplicaId(id), birth);
                }
            }
        }
    }

    /// A replica whose disk was lost has said so, and does not come back.
    pub(crate) fn crash_for_good(&mut self, id: u64) {
        self.tell(|| format!("{id} does not come back"));
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.crash(false);
        }
        self.is_gone(id);
    }

    fn fill_disk(&mut self) {
        let ids = self.coordinators.ids();
        let id = self.random.pick(&ids);
        let lasts_us = self.random.between(50_000, 900_000);
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.is_full = true;
            machine.disk.set_capacity(Some(1));
            self.tell(|| format!("{id}'s disk is full"));
            self.trouble_after(lasts_us, Trouble::EmptyDisk { id });
        }
    }

    pub(crate) fn is_disk_full(&self, id: u64) -> bool {
        let machine = self.coordinators.machines.get(&id);
        machine.is_some_and(|machine| machine.is_full)
    }

    fn empty_disk(&mut self, id: u64) {
        if let Some(machine) = self.coordinators.machines.get_mut(&id) {
            machine.is_full = false;
            machine.disk.set_capacity(None);
        }
    }

    /// One replica, once, comes back empty under its old id, or with a flipped bit. The others know it by then: before
    /// that nobody could tell it from a first start. They are a majority without it.
    fn lose_disk(&mut self) {
        let version = self.coordinators.state().version();
        let is_too_old = (self.plan.has_own_disks && version < ClusterVersion::RESUMABLE)
            || (self.plan.inputs.is_some() && version < ClusterVersion::PORTABLE);
        if is_too_old {
            // The version rises once all members know it. Without this one the job would wait for somebody who replaces it, and here nobody does.
            return self.trouble_after(LOSE_LATER_US, Trouble::LoseDisk);
        }
        let founders: Vec<u64> = (1..=self.plan.coordinators.replicas).collect();
        let id = self.random.pick(&founders);
        let is_known = |by: u64| by == id || self.coordinators.acquainted.contains(&(by, id));
        if !founders.iter().all(|by| is_known(*by)) || !self.can_do_without(id) {
            return;
        }
        let (is_wiped, joins) = (self.random.chance(500), self.random.chance(500));
        let Some(machine) = self.coordinators.machines.get_mut(&id) else {
            return;
        };
        machine.crash(true);
        if is_wiped {
            machine.wipe(&self.plan, joins);
            self.see("disks lost");
            self.tell(|| format!("{id} loses its disk"));
        } else {
            let before = machine.end_of_log(&self.plan.coordinators);
            let what = machine.disk.flip_random_bit();
            let after = machine.end_of_log(&self.plan.coordinators);
            // Where it is not noticed it does no harm, and the replica is as good as before.
            machine.is_lost = true;
            self.see("disks with a flipped bit");
            self.tell(|| format!("{id}'s disk rots: {what:?}"));
            if after.is_some() && after < before {
                // Nothing tells a damaged end of the log from a torn one: the limit of what one copy can know. It would be
                // noticed by the leader, unless that is gone as well.
                self.see("damaged ends of logs taken for torn ones");
                return self.is_gone(id);
            }
        }
        self.is_gone(id);
        self.step_after(1, Step::Start { id });
    }

    /// Whether the others go on when this one is lost for good, as far as any of them knows who votes.
    fn can_do_without(&self, id: u64) -> bool {
        let running = self.coordinators.running_ids().into_iter();
        let mut members = running.filter_map(|known| self.members_of(known));
        members.all(|members| members.voters.len() > 2 || !members.voters.contains(&ReplicaId(id)))
    }

    pub(crate) fn transfer_leadership(&mut self) {
        let ids = self.coordinators.ids();
        let to = self.random.pick(&ids);
        let Some(leader) = self.coordinators.leader() else {
            return;
        };
        let machine = self.coordinators.machines.get_mut(&leader);
        if let Some(running) = machine.and_then(|machine| machine.running.as_mut()) {
            let replica = running.coordinator.replica();
            let transferred = replica.transfer_leadership(ReplicaId(to));
            if transferred.is_ok() {
                self.see("transfers begun");
            }
            self.tell(|| format!("coordinator {leader} hands over to {to}: {transferred:?}"));
            self.due(leader);
        }
    }

    /// The others can't reach this one, nor it them, for some time.
    pub(crate) fn cut_off_coordinator(&mut self, id: u64, cut_us: u64) {
        let ids = self.coordinators.ids();
        self.coordinators.network.cut_off(id, &ids);
        self.trouble_after(cut_us, Trouble::Mend);
    }

    /// Whoever leads crashes.
    pub(crate) fn crash_leader(&mut self) {
        if let Some(leader) = self.coordinators.leader() {
            let with_machine = self.random.chance(500);
            self.crash(leader, with_machine);
        }
    }

    /// Nothing goes wrong with coordinators any more: everybody who can comes back, and the network is fine.
    pub(crate) fn calm_coordinators(&mut self) -> Checked {
        if std::mem::replace(&mut self.coordinators.is_calm, true) {
            return Ok(());
        }
        self.tell(|| "coordinators are left alone".to_owned());
        self.coordinators.network.heal();
        for id in self.coordinators.ids() {
            let Some(machine) = self.coordinators.machines.get_mut(&id) else {
                continue;
            };
            machine.is_full = false;
            machine.stands_until = 0;
            machine.disk.set_capacity(None);
            machine.disk.crash_after(None);
            machine.disk.fail_sync_after(None);
            let is_old = machine.supports < ClusterVersion::NEWEST;
            machine.supports = ClusterVersion::NEWEST;
            if is_old || machine.disk.has_crashed() {
                machine.crash(true);
                self.is_gone(id);
            }
            let machine = &self.coordinators.machines[&id];
            if machine.running.is_none() && !machine.is_lost {
                self.start(id)?;
            }
        }
        for client in OWNER..=self.plan.coordinators.clients {
            self.step_after(1, Step::Ask { client });
        }
        Ok(())
    }
}
