//! One coordinator with its machine: what is lost with the process, and what with nothing but the disk.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use convoy_consensus::{Replica, ReplicaConfig, ReplicaError, ReplicaId};
use convoy_coordinator::simulation::{Coordinator, CoordinatorFailure, SnapshotInProgress};
use convoy_journal::{Journal, JournalError, SimulatedDisk, SnapshotMeta};
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;

use super::clients::Open;
use super::plan::CoordinatorsPlan;
use crate::record::{Violation, violated};
use crate::world::plan::Plan;

/// All coordinators of all schedules belong to it.
const CLUSTER: u64 = 0x00c0_ffee;

/// A machine.
pub(crate) struct Machine {
    pub(crate) id: u64,
    pub(crate) disk: SimulatedDisk,
    /// The replicas of the new cluster; none for one that joins.
    founders: Vec<ReplicaId>,
    pub(crate) is_created: bool,
    /// Its disk is lost or damaged for good, and the others hold its place.
    pub(crate) is_lost: bool,
    /// Its disk is full for a while.
    pub(crate) is_full: bool,
    /// A sync of its disk fails in this life.
    pub(crate) fails_syncs: bool,
    /// What the last start cut from the end of the log.
    pub(crate) torn_bytes: u64,
    /// The newest cluster version that the installed build knows.
    pub(crate) supports: ClusterVersion,
    /// Starts of its process.
    pub(crate) life: u64,
    /// Of its folder, since its process started first.
    pub(crate) birth: u64,
    pub(crate) running: Option<Running>,
    /// Its disk works until then.
    pub(crate) busy_until: u64,
    /// The whole process stands still until then.
    pub(crate) stands_until: u64,
    pub(crate) is_advance_due: bool,
    clock: Clock,
}

/// A process.
pub(crate) struct Running {
    pub(crate) coordinator: Coordinator<SimulatedDisk>,
    /// How far its log was handed out.
    pub(crate) applied: u64,
    /// Calls that were not answered yet.
    pub(crate) open: Vec<Open>,
    /// In which of its lives each other coordinator introduced itself last, and whether it was refused.
    pub(crate) met: BTreeMap<u64, (u64, bool)>,
    /// A snapshot on its way to the disk.
    pub(crate) writing: Option<SnapshotInProgress<SimulatedDisk>>,
}

/// What a process reads as the time since its start: no two go alike.
#[derive(Clone, Copy, Debug)]
struct Clock {
    permille: u64,
    jumped_us: u64,
}

/// How a start ended.
pub(crate) enum Started {
    Running,
    /// The machine stopped meanwhile.
    Crashed,
    /// There is no room on the disk; another time perhaps.
    NoRoom,
    /// The disk's damage was found.
    FoundDamage(String),
}

impl Machine {
    pub(crate) fn new(id: u64, founders: Vec<ReplicaId>, plan: &Plan) -> Self {
        let disk = SimulatedDisk::new(plan.seed.wrapping_mul(31).wrapping_add(id));
        let own = &plan.coordinators;
        disk.set_latency(own.write_us, own.sync_us);
        let is_old = own.upgrade_every_us.is_some();
        Self {
            id,
            disk,
            founders,
            is_created: false,
            is_lost: false,
            torn_bytes: 0,
            is_full: false,
            fails_syncs: false,
            supports: if is_old {
                ClusterVersion::FIRST
            } else {
                ClusterVersion::NEWEST
            },
            life: 0,
            birth: 0,
            running: None,
            busy_until: 0,
            stands_until: 0,
            is_advance_due: false,
            clock: Clock {
                permille: 950 + (id * 30) % 110,
                jumped_us: 0,
            },
        }
    }

    pub(crate) fn moment(&self, now_us: u64) -> MonotonicTime {
        let Clock {
            permille,
            jumped_us,
        } = self.clock;
        MonotonicTime::from_ms((now_us * permille / 1_000 + jumped_us) / 1_000)
    }

    /// Its clock is ahead from now on by so much more.
    pub(crate) fn jump(&mut self, us: u64) {
        self.clock.jumped_us += us;
    }

    /// Starts the process on what the disk holds.
    pub(crate) fn start(&mut self, plan: &Plan) -> Result<Started, Violation> {
        self.life += 1;
        self.torn_bytes = 0;
        self.is_advance_due = false;
        let config = self.config(plan);
        let disk = Arc::new(self.disk.clone());
        let started = if self.is_created {
            Replica::open(disk, config)
        } else {
            Replica::create(disk, config, &self.founders)
        };
        let (mut replica, start) = match started {
            Ok(started) => started,
            Err(error) => return self.failed_start(error),
        };
        self.is_created = true;
        self.torn_bytes = start.torn_bytes;
        self.birth = replica.storage_id();
        replica.set_mutation(plan.mutation.and_then(|mutation| mutation.of_the_log()));
        let applied = replica.applied();
        let timings = plan.timings();
        match Coordinator::new(replica, &start, self.supports, timings) {
            Ok(coordinator) => {
                self.running = Some(Running {
                    coordinator,
                    applied,
                    open: Vec::new(),
                    met: BTreeMap::new(),
                    writing: None,
                });
                Ok(Started::Running)
            }
            Err(_) if self.disk.has_crashed() => Ok(Started::Crashed),
            Err(why) if self.is_lost => Ok(Started::FoundDamage(why.to_string())),
            Err(why) => violated(format!("coordinator {} cannot start: {why}", self.id)),
        }
    }

    fn failed_start(&self, error: ReplicaError) -> Result<Started, Violation> {
        if self.disk.has_crashed() {
            return Ok(Started::Crashed);
        }
        if self.is_lost {
            return Ok(Started::FoundDamage(error.to_string()));
        }
        if matches!(&error, ReplicaError::Journal(error) if error.is_full()) {
            return Ok(Started::NoRoom);
        }
        violated(format!("coordinator {} cannot start: {error}", self.id))
    }

    fn config(&self, plan: &Plan) -> ReplicaConfig {
        let seed = plan.seed ^ (self.id << 48) ^ (self.life << 32);
        ReplicaConfig {
            id: ReplicaId(self.id),
            cluster: CLUSTER,
            tick: Duration::from_micros(plan.coordinators.tick_us),
            election_ticks: plan.coordinators.election_ticks(),
            heartbeat_ticks: plan.coordinators.heartbeat_ticks(),
            seed: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            limits: plan.coordinators.limits(),
        }
    }

    /// The process is gone. With the machine goes what was not synced.
    pub(crate) fn crash(&mut self, with_machine: bool) {
        self.running = None;
        self.is_advance_due = false;
        self.fails_syncs = false;
        self.stands_until = 0;
        self.disk = if with_machine {
            self.disk.crash()
        } else {
            self.disk.kill()
        };
    }

    /// Where the log on the disk ends, while the process is down; none if it can't be opened.
    pub(crate) fn end_of_log(&self, plan: &CoordinatorsPlan) -> Option<u64> {
        let disk = Arc::new(self.disk.clone());
        let (_, found) = Journal::open(disk, plan.limits().journal).ok()?;
        Some(found.last().index)
    }

    /// The disk is lost, and an empty one takes its place. It is created again as it was, or as one that joins.
    pub(crate) fn wipe(&mut self, plan: &Plan, joins: bool) {
        let seed = plan.seed.wrapping_mul(37).wrapping_add(self.id);
        self.disk = SimulatedDisk::new(seed);
        let own = &plan.coordinators;
        self.disk.set_latency(own.write_us, own.sync_us);
        self.is_created = false;
        self.is_lost = true;
        if joins {
            self.founders.clear();
        }
    }
}

impl Running {
    pub(crate) fn read_snapshot(&mut self, meta: &SnapshotMeta) -> Result<Vec<u8>, String> {
        let snapshots = self.coordinator.replica().snapshots();
        let mut reader = snapshots.reader(meta).map_err(describe)?;
        let mut payload = Vec::new();
        reader
            .read_to_end(&mut payload)
            .map_err(|error| error.to_string())?;
        Ok(payload)
    }
}

fn describe(error: JournalError) -> String {
    error.to_string()
}

/// Whether the disk may be to blame that a coordinator can't go on.
pub(crate) fn blames_the_disk(why: &CoordinatorFailure) -> bool {
    match why {
        CoordinatorFailure::Replica(convoy_consensus::FatalError::Journal(error)) => {
            error.is_fatal() || error.is_full()
        }
        CoordinatorFailure::Replica(_)
        | CoordinatorFailure::Snapshot(_)
        | CoordinatorFailure::Log(_) => false,
    }
}
