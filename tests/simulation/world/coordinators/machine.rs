//! A simulated coordinator machine: a disk and a clock that survive crashes, and a process that
//! does not.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use convoy_consensus::{Replica, ReplicaConfig, ReplicaError, ReplicaId};
use convoy_coordinator::simulation::{Coordinator, CoordinatorFailure, SnapshotInProgress};
use convoy_journal::{Journal, JournalError, SimulatedDisk, SnapshotMeta};
use convoy_state_machine::time::MonotonicTime;

use super::clients::PendingCall;
use super::plan::CoordinatorsPlan;
use crate::record::{Violation, violated};
use crate::world::plan::Plan;

const CLUSTER_ID: u64 = 0x00c0_ffee;

pub(crate) struct Machine {
    pub(crate) id: u64,
    pub(crate) disk: SimulatedDisk,
    /// The replicas of a new cluster. Empty if this machine joins an existing one.
    initial_members: Vec<ReplicaId>,
    pub(crate) is_created: bool,
    /// The disk is permanently lost or corrupt, so the other replicas must do without this one.
    pub(crate) is_lost: bool,
    /// The disk is temporarily full.
    pub(crate) is_full: bool,
    /// An fsync will fail in this incarnation.
    pub(crate) fails_syncs: bool,
    /// Bytes truncated from the log tail at the last start.
    pub(crate) torn_bytes: u64,
    /// Number of times the process has started.
    pub(crate) incarnation: u64,
    /// Identifies the data folder. Set at the first start.
    pub(crate) storage_id: u64,
    pub(crate) process: Option<CoordinatorProcess>,
    /// The disk is busy until this time, in microseconds.
    pub(crate) busy_until: u64,
    /// The process is paused until this time, in microseconds.
    pub(crate) paused_until: u64,
    pub(crate) is_advance_due: bool,
    clock: Clock,
}

pub(crate) struct CoordinatorProcess {
    pub(crate) coordinator: Coordinator<SimulatedDisk>,
    /// Index of the last applied log entry.
    pub(crate) applied: u64,
    /// When the scheduled `Idle` event is due.
    pub(crate) idle_at_us: u64,
    pub(crate) pending_calls: Vec<PendingCall>,
    /// By peer id: its incarnation at the last handshake.
    pub(crate) handshakes: BTreeMap<u64, u64>,
    /// A snapshot being written to disk.
    pub(crate) pending_snapshot: Option<SnapshotInProgress<SimulatedDisk>>,
}

/// A machine's monotonic clock. Each runs at a slightly different rate.
#[derive(Clone, Copy, Debug)]
struct Clock {
    rate_permille: u64,
    jumped_us: u64,
}

pub(crate) enum StartOutcome {
    Running,
    /// The machine crashed during startup.
    Crashed,
    /// A later start may succeed.
    DiskFull,
    /// Disk corruption was detected.
    Corrupt(String),
}

impl Machine {
    pub(crate) fn new(id: u64, initial_members: Vec<ReplicaId>, plan: &Plan) -> Self {
        let disk = SimulatedDisk::new(plan.seed.wrapping_mul(31).wrapping_add(id));
        let settings = &plan.coordinators;
        disk.set_latency(settings.write_us, settings.sync_us);
        Self {
            id,
            disk,
            initial_members,
            is_created: false,
            is_lost: false,
            torn_bytes: 0,
            is_full: false,
            fails_syncs: false,
            incarnation: 0,
            storage_id: 0,
            process: None,
            busy_until: 0,
            paused_until: 0,
            is_advance_due: false,
            clock: Clock {
                rate_permille: 950 + (id * 30) % 110,
                jumped_us: 0,
            },
        }
    }

    pub(crate) fn local_time(&self, now_us: u64) -> MonotonicTime {
        let Clock {
            rate_permille,
            jumped_us,
        } = self.clock;
        MonotonicTime::from_ms((now_us * rate_permille / 1_000 + jumped_us) / 1_000)
    }

    pub(crate) fn jump_clock(&mut self, us: u64) {
        self.clock.jumped_us += us;
    }

    /// Starts the process from the disk's contents.
    pub(crate) fn start(&mut self, plan: &Plan) -> Result<StartOutcome, Violation> {
        self.incarnation += 1;
        self.torn_bytes = 0;
        self.is_advance_due = false;
        let config = self.config(plan);
        let disk = Arc::new(self.disk.clone());
        let started = if self.is_created {
            Replica::open(disk, config)
        } else {
            Replica::create(disk, config, &self.initial_members)
        };
        let (mut replica, start) = match started {
            Ok(started) => started,
            Err(error) => return self.classify_start_error(error),
        };
        self.is_created = true;
        self.torn_bytes = start.torn_bytes;
        self.storage_id = replica.storage_id();
        replica.set_mutation(plan.mutation.and_then(|mutation| mutation.as_raft()));
        let applied = replica.applied();
        let timings = plan.timings();
        match Coordinator::new(replica, &start, timings) {
            Ok(coordinator) => {
                self.process = Some(CoordinatorProcess {
                    coordinator,
                    applied,
                    idle_at_us: 0,
                    pending_calls: Vec::new(),
                    handshakes: BTreeMap::new(),
                    pending_snapshot: None,
                });
                Ok(StartOutcome::Running)
            }
            Err(_) if self.disk.has_crashed() => Ok(StartOutcome::Crashed),
            Err(failure) if self.is_lost => Ok(StartOutcome::Corrupt(failure.to_string())),
            Err(failure) => violated(format!("coordinator {} cannot start: {failure}", self.id)),
        }
    }

    fn classify_start_error(&self, error: ReplicaError) -> Result<StartOutcome, Violation> {
        if self.disk.has_crashed() {
            return Ok(StartOutcome::Crashed);
        }
        if self.is_lost {
            return Ok(StartOutcome::Corrupt(error.to_string()));
        }
        if matches!(&error, ReplicaError::Journal(error) if error.is_full()) {
            return Ok(StartOutcome::DiskFull);
        }
        violated(format!("coordinator {} cannot start: {error}", self.id))
    }

    fn config(&self, plan: &Plan) -> ReplicaConfig {
        let seed = plan.seed ^ (self.id << 48) ^ (self.incarnation << 32);
        ReplicaConfig {
            id: ReplicaId(self.id),
            cluster: CLUSTER_ID,
            tick: Duration::from_micros(plan.coordinators.tick_us),
            election_ticks: plan.coordinators.election_ticks(),
            heartbeat_ticks: plan.coordinators.heartbeat_ticks(),
            seed: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            limits: match plan.is_large() {
                true => CoordinatorsPlan::large_limits(),
                false => plan.coordinators.limits(),
            },
        }
    }

    /// Kills the process. With `power_loss`, unsynced writes are lost too.
    pub(crate) fn crash(&mut self, power_loss: bool) {
        self.process = None;
        self.is_advance_due = false;
        self.fails_syncs = false;
        self.paused_until = 0;
        self.disk = if power_loss {
            self.disk.crash()
        } else {
            self.disk.kill()
        };
    }

    /// The last log index on disk, or `None` if the journal can't be opened. The process must be
    /// down.
    pub(crate) fn end_of_log(&self, plan: &CoordinatorsPlan) -> Option<u64> {
        let disk = Arc::new(self.disk.clone());
        let (_, recovered) = Journal::open(disk, plan.limits().journal).ok()?;
        Some(recovered.last().index)
    }

    /// Replaces the disk with an empty one. The replica then bootstraps as before or, with `joins`,
    /// starts as a joining member.
    pub(crate) fn wipe(&mut self, plan: &Plan, joins: bool) {
        let seed = plan.seed.wrapping_mul(37).wrapping_add(self.id);
        self.disk = SimulatedDisk::new(seed);
        let settings = &plan.coordinators;
        self.disk.set_latency(settings.write_us, settings.sync_us);
        self.is_created = false;
        self.is_lost = true;
        if joins {
            self.initial_members.clear();
        }
    }
}

impl CoordinatorProcess {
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

/// Whether a disk fault can explain the coordinator's failure.
pub(crate) fn is_disk_error(failure: &CoordinatorFailure) -> bool {
    match failure {
        CoordinatorFailure::Replica(convoy_consensus::FatalError::Journal(error)) => {
            error.is_fatal() || error.is_full()
        }
        CoordinatorFailure::Replica(_)
        | CoordinatorFailure::Snapshot(_)
        | CoordinatorFailure::Log(_) => false,
    }
}
