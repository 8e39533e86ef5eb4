//! The randomly generated coordinator parameters of a simulation run: latencies and fault rates.

use convoy_consensus::ReplicaLimits;
use convoy_journal::JournalLimits;

use harness::random::Random;

/// Minimum Raft election timeout.
const ELECTION_US: u64 = 300_000;
/// Raft heartbeat interval.
const HEARTBEAT_US: u64 = 100_000;
/// Tick interval of the leader loop.
pub(crate) const LEADER_TICK_US: u64 = 100_000;

/// Shrinking never shortens the fault period below this.
pub(crate) const MIN_FAULT_PERIOD_US: u64 = 50_000;

/// Parameters for three or five coordinators and their disks, network and clients. Each
/// `*_every_us` field is the mean interval of a fault; `None` disables it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CoordinatorsPlan {
    pub(crate) replicas: u64,
    /// How long faults are injected.
    pub(crate) fault_period_us: u64,
    pub(crate) network: NetworkPlan,
    pub(crate) crash: CrashPlan,
    /// Time between two ticks of a replica.
    pub(crate) tick_us: u64,
    /// Latency of a disk write; `sync_us` is that of an fsync.
    pub(crate) write_us: u64,
    pub(crate) sync_us: u64,
    /// Maximum delay before a replica processes an input.
    pub(crate) max_reaction_us: u64,
    /// Whether messages are round-tripped through protobuf.
    pub(crate) encodes_messages: bool,
    pub(crate) compact_after_bytes: u64,
    /// Interval of Raft membership changes.
    pub(crate) members_every_us: Option<u64>,
    pub(crate) transfer_every_us: Option<u64>,
    pub(crate) full_disk_every_us: Option<u64>,
    /// One replica's disk is permanently lost or corrupted.
    pub(crate) loses_a_disk: bool,
    pub(crate) pause_every_us: Option<u64>,
    pub(crate) jump_every_us: Option<u64>,
    /// Number of clients in addition to the job's owner.
    pub(crate) clients: u64,
    /// Maximum time between a response and the client's next command.
    pub(crate) think_us: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NetworkPlan {
    pub(crate) loss_permille: u64,
    pub(crate) duplicate_permille: u64,
    /// Share of messages that take up to `slow_us` instead of `normal_us`.
    pub(crate) slow_permille: u64,
    pub(crate) normal_us: u64,
    pub(crate) slow_us: u64,
    /// Mean time between partitions; None: there are none.
    pub(crate) partition_every_us: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CrashPlan {
    /// Mean time between crashes; None: there are none.
    pub(crate) every_us: Option<u64>,
    /// Share of crashes that take down the machine and lose unsynced writes.
    pub(crate) power_loss_permille: u64,
    /// Share of crashes that happen during a disk operation.
    pub(crate) midway_permille: u64,
    /// Share of crashes that are replaced by an fsync failure.
    pub(crate) sync_fails_permille: u64,
    pub(crate) max_down_us: u64,
}

impl CoordinatorsPlan {
    pub(crate) fn generate(random: &mut Random, replicas: u64) -> Self {
        let maybe_between = |random: &mut Random, permille, min, max| {
            let is_on = random.chance(permille);
            let value = random.between(min, max);
            is_on.then_some(value)
        };
        let members_every_us = maybe_between(random, 400, 40_000, 250_000);
        Self {
            replicas,
            fault_period_us: random.between(1_200_000, 2_800_000),
            network: NetworkPlan {
                loss_permille: maybe_between(random, 500, 1, 150).unwrap_or(0),
                duplicate_permille: maybe_between(random, 400, 1, 150).unwrap_or(0),
                slow_permille: maybe_between(random, 500, 1, 200).unwrap_or(0),
                normal_us: random.pick(&[500, 2_000, 8_000, 30_000]),
                slow_us: random.between(20_000, 700_000),
                partition_every_us: maybe_between(random, 600, 150_000, 1_000_000),
            },
            crash: CrashPlan {
                every_us: maybe_between(random, 750, 80_000, 900_000),
                power_loss_permille: random.pick(&[0, 500, 1_000]),
                midway_permille: random.pick(&[0, 300, 800]),
                sync_fails_permille: random.pick(&[0, 0, 200]),
                max_down_us: random.between(5_000, 900_000),
            },
            tick_us: 50_000,
            write_us: random.between(1, 50),
            sync_us: random.pick(&[50, 500, 5_000, 25_000]),
            max_reaction_us: random.pick(&[0, 300, 3_000, 40_000]),
            encodes_messages: random.chance(250),
            compact_after_bytes: random.pick(&[4_000, 12_000, 40_000]),
            members_every_us,
            transfer_every_us: maybe_between(random, 250, 100_000, 900_000),
            full_disk_every_us: maybe_between(random, 100, 200_000, 1_500_000),
            loses_a_disk: random.chance(150),
            pause_every_us: maybe_between(random, 200, 200_000, 2_000_000),
            jump_every_us: maybe_between(random, 200, 200_000, 2_000_000),
            clients: random.between(1, 4),
            think_us: random.pick(&[2_000, 15_000, 60_000]),
        }
    }

    /// Generates a plan for a run that focuses on a job, often with no coordinator faults.
    pub(crate) fn generate_for_job(random: &mut Random) -> Self {
        let mut plan = Self::generate(random, 3);
        plan.clients = random.below(2);
        // Halve the tick rate, since ticks dominate the events of an idle cluster.
        plan.tick_us = HEARTBEAT_US;
        if random.chance(600) {
            plan.disable_faults();
        }
        plan
    }

    /// Generates a plan with no faults and with fast disks and network.
    pub(crate) fn generate_fault_free(random: &mut Random) -> Self {
        let mut plan = Self::generate_for_job(random);
        plan.disable_faults();
        plan.clients = 0;
        plan.network.normal_us = 500;
        (plan.sync_us, plan.max_reaction_us) = (500, 0);
        plan
    }

    fn disable_faults(&mut self) {
        for change in Self::FAULT_DISABLERS {
            change(self);
        }
    }

    /// Each function disables one kind of fault.
    const FAULT_DISABLERS: [fn(&mut Self); 14] = [
        |plan| plan.members_every_us = None,
        |plan| plan.transfer_every_us = None,
        |plan| plan.full_disk_every_us = None,
        |plan| plan.pause_every_us = None,
        |plan| plan.jump_every_us = None,
        |plan| plan.loses_a_disk = false,
        |plan| plan.network.partition_every_us = None,
        |plan| plan.network.loss_permille = 0,
        |plan| plan.network.duplicate_permille = 0,
        |plan| plan.network.slow_permille = 0,
        |plan| plan.crash.every_us = None,
        |plan| plan.crash.power_loss_permille = 0,
        |plan| plan.crash.midway_permille = 0,
        |plan| plan.crash.sync_fails_permille = 0,
    ];

    /// Variants of this plan, each with one simplification.
    pub(crate) fn shrink_candidates(&self) -> Vec<Self> {
        let shorter: [fn(&mut Self); 2] = [
            |plan| plan.fault_period_us = (plan.fault_period_us / 2).max(MIN_FAULT_PERIOD_US),
            |plan| plan.clients = plan.clients.min(1),
        ];
        let mut candidates = plan_variants(self, &shorter);
        candidates.extend(plan_variants(self, &Self::FAULT_DISABLERS));
        candidates
    }

    pub(crate) fn election_ticks(&self) -> u32 {
        (ELECTION_US / self.tick_us) as u32
    }

    pub(crate) fn heartbeat_ticks(&self) -> u32 {
        (HEARTBEAT_US / self.tick_us) as u32
    }

    /// Limits that hold the commands of the largest jobs.
    pub(crate) fn large_limits() -> ReplicaLimits {
        ReplicaLimits {
            journal: JournalLimits {
                segment_bytes: 2 << 20,
                reserve_bytes: 0,
                min_free_bytes: 0,
            },
            compact_after_bytes: 8 << 20,
            ..ReplicaLimits::default()
        }
    }

    /// Small limits, to exercise segment rollover, log compaction and full disks.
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

/// Applies each change to its own copy of `plan`, dropping copies that stay the same.
pub(crate) fn plan_variants<P: Clone + PartialEq>(plan: &P, changes: &[fn(&mut P)]) -> Vec<P> {
    let changed = changes.iter().map(|change| {
        let mut changed = plan.clone();
        change(&mut changed);
        changed
    });
    changed.filter(|changed| changed != plan).collect()
}
