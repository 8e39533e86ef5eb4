//! What coordinators bear in a schedule.

use convoy_consensus::ReplicaLimits;
use convoy_journal::JournalLimits;

use harness::random::Random;

/// Least time without a word of the leader until another is elected, microseconds.
const ELECTION_US: u64 = 300_000;
/// Time between two signs of life of the leader.
const HEARTBEAT_US: u64 = 100_000;
/// Time between two looks of a leader loop.
pub(crate) const LOOK_US: u64 = 100_000;

/// Simpler schedules are disturbed for so long at least.
pub(crate) const LEAST_DISTURBED_US: u64 = 50_000;

/// Three or five of them, their disks, network and clients; and what goes wrong with these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CoordinatorsPlan {
    pub(crate) replicas: u64,
    /// How long troubles come.
    pub(crate) disturbed_us: u64,
    pub(crate) network: NetworkPlan,
    pub(crate) crash: CrashPlan,
    /// Time between two ticks of a replica.
    pub(crate) tick_us: u64,
    /// What a write and a sync take.
    pub(crate) write_us: u64,
    pub(crate) sync_us: u64,
    /// Most time between an input and what is done about it.
    pub(crate) laziness_us: u64,
    /// Whether messages go through their bytes.
    pub(crate) is_encoded: bool,
    pub(crate) compact_after_bytes: u64,
    /// Mean time between steps of whoever changes members; None: nobody does.
    pub(crate) members_every_us: Option<u64>,
    pub(crate) transfer_every_us: Option<u64>,
    pub(crate) full_disk_every_us: Option<u64>,
    /// One replica's disk is lost or damaged for good.
    pub(crate) loses_a_disk: bool,
    /// Mean time between processes that stand still for a while.
    pub(crate) pause_every_us: Option<u64>,
    pub(crate) jump_every_us: Option<u64>,
    /// All begin with an old build, and get the new one at this pace.
    pub(crate) upgrade_every_us: Option<u64>,
    /// Beside the one that submits the schedule's job.
    pub(crate) clients: u64,
    /// Most time between an answer and a client's next command.
    pub(crate) think_us: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NetworkPlan {
    pub(crate) loss_permille: u64,
    pub(crate) duplicate_permille: u64,
    /// Messages that take up to `slow_us` instead of `usual_us`.
    pub(crate) slow_permille: u64,
    pub(crate) usual_us: u64,
    pub(crate) slow_us: u64,
    /// Mean time between partitions; None: there are none.
    pub(crate) partition_every_us: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CrashPlan {
    /// Mean time between crashes; None: there are none.
    pub(crate) every_us: Option<u64>,
    /// Crashes that take the machine, and what was not synced, with them.
    pub(crate) machine_permille: u64,
    /// Crashes in the middle of an operation on the disk.
    pub(crate) midway_permille: u64,
    /// Syncs that fail instead of a crash.
    pub(crate) sync_fails_permille: u64,
    pub(crate) most_down_us: u64,
}

impl CoordinatorsPlan {
    pub(crate) fn draw(random: &mut Random, replicas: u64) -> Self {
        let sometimes = |random: &mut Random, permille, least, most| {
            let is_on = random.chance(permille);
            let value = random.between(least, most);
            is_on.then_some(value)
        };
        let members_every_us = sometimes(random, 400, 40_000, 250_000);
        Self {
            replicas,
            disturbed_us: random.between(1_200_000, 2_800_000),
            network: NetworkPlan {
                loss_permille: sometimes(random, 500, 1, 150).unwrap_or(0),
                duplicate_permille: sometimes(random, 400, 1, 150).unwrap_or(0),
                slow_permille: sometimes(random, 500, 1, 200).unwrap_or(0),
                usual_us: random.pick(&[500, 2_000, 8_000, 30_000]),
                slow_us: random.between(20_000, 700_000),
                partition_every_us: sometimes(random, 600, 150_000, 1_000_000),
            },
            crash: CrashPlan {
                every_us: sometimes(random, 750, 80_000, 900_000),
                machine_permille: random.pick(&[0, 500, 1_000]),
                midway_permille: random.pick(&[0, 300, 800]),
                sync_fails_permille: random.pick(&[0, 0, 200]),
                most_down_us: random.between(5_000, 900_000),
            },
            tick_us: 50_000,
            write_us: random.between(1, 50),
            sync_us: random.pick(&[50, 500, 5_000, 25_000]),
            laziness_us: random.pick(&[0, 300, 3_000, 40_000]),
            is_encoded: random.chance(250),
            compact_after_bytes: random.pick(&[4_000, 12_000, 40_000]),
            members_every_us,
            transfer_every_us: sometimes(random, 250, 100_000, 900_000),
            full_disk_every_us: sometimes(random, 100, 200_000, 1_500_000),
            loses_a_disk: random.chance(150),
            pause_every_us: sometimes(random, 200, 200_000, 2_000_000),
            jump_every_us: sometimes(random, 200, 200_000, 2_000_000),
            upgrade_every_us: sometimes(random, 150, 50_000, 600_000),
            clients: random.between(1, 4),
            think_us: random.pick(&[2_000, 15_000, 60_000]),
        }
    }

    /// For a schedule that is about a job: often nothing goes wrong here by itself.
    pub(crate) fn draw_beside_a_job(random: &mut Random) -> Self {
        let mut plan = Self::draw(random, 3);
        plan.clients = random.below(2);
        // Half of the ticks, which are most of what happens while nothing does.
        plan.tick_us = HEARTBEAT_US;
        if random.chance(600) {
            plan.leave_alone();
        }
        plan
    }

    /// Nothing goes wrong here, and disks and network are fast.
    pub(crate) fn draw_undisturbed(random: &mut Random) -> Self {
        let mut plan = Self::draw_beside_a_job(random);
        plan.leave_alone();
        plan.clients = 0;
        plan.network.usual_us = 500;
        (plan.sync_us, plan.laziness_us) = (500, 0);
        plan
    }

    fn leave_alone(&mut self) {
        for change in Self::LESS {
            change(self);
        }
    }

    /// Each takes one thing away that goes wrong.
    const LESS: [fn(&mut Self); 15] = [
        |plan| plan.members_every_us = None,
        |plan| plan.transfer_every_us = None,
        |plan| plan.full_disk_every_us = None,
        |plan| plan.pause_every_us = None,
        |plan| plan.jump_every_us = None,
        |plan| plan.upgrade_every_us = None,
        |plan| plan.loses_a_disk = false,
        |plan| plan.network.partition_every_us = None,
        |plan| plan.network.loss_permille = 0,
        |plan| plan.network.duplicate_permille = 0,
        |plan| plan.network.slow_permille = 0,
        |plan| plan.crash.every_us = None,
        |plan| plan.crash.machine_permille = 0,
        |plan| plan.crash.midway_permille = 0,
        |plan| plan.crash.sync_fails_permille = 0,
    ];

    /// With one thing less that goes wrong, each.
    pub(crate) fn simpler(&self) -> Vec<Self> {
        let shorter: [fn(&mut Self); 2] = [
            |plan| plan.disturbed_us = (plan.disturbed_us / 2).max(LEAST_DISTURBED_US),
            |plan| plan.clients = plan.clients.min(1),
        ];
        let mut simpler = changed(self, &shorter);
        simpler.extend(changed(self, &Self::LESS));
        simpler
    }

    pub(crate) fn election_ticks(&self) -> u32 {
        (ELECTION_US / self.tick_us) as u32
    }

    pub(crate) fn heartbeat_ticks(&self) -> u32 {
        (HEARTBEAT_US / self.tick_us) as u32
    }

    /// Small files, so that segments end, the log is compacted, and the disk gets full.
    pub(crate) fn limits(&self) -> ReplicaLimits {
        ReplicaLimits {
            max_entry_bytes: 12_000,
            max_message_bytes: 16_000,
            max_inflight_messages: 8,
            max_uncommitted_bytes: 64_000,
            max_waiting_bytes: 64_000,
            compact_after_bytes: self.compact_after_bytes,
            journal: JournalLimits {
                segment_bytes: 32_768,
                reserve_bytes: 32_768,
                min_free_bytes: 131_072,
            },
        }
    }
}

/// `plan` after each of these changes, as far as it was not so already.
pub(crate) fn changed<P: Clone + PartialEq>(plan: &P, changes: &[fn(&mut P)]) -> Vec<P> {
    let changed = changes.iter().map(|change| {
        let mut changed = plan.clone();
        change(&mut changed);
        changed
    });
    changed.filter(|changed| changed != plan).collect()
}
