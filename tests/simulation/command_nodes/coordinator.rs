//! The only coordinator of a cluster, which can be killed and started again.

use std::sync::Arc;
use std::time::Duration;

use convoy_consensus::{Replica, ReplicaConfig, ReplicaId, ReplicaLimits};
use convoy_coordinator::Timings;
use convoy_coordinator::simulation::Coordinator;
use convoy_journal::{JournalLimits, SimulatedDisk};
use convoy_state_machine::time::MonotonicTime;

pub(crate) const ID: ReplicaId = ReplicaId(1);
const SEGMENT_BYTES: u64 = 512 << 10;

pub(super) struct OnlyCoordinator {
    disk: SimulatedDisk,
    is_created: bool,
    pub(super) process: Option<Coordinator<SimulatedDisk>>,
}

impl OnlyCoordinator {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            disk: SimulatedDisk::new(seed),
            is_created: false,
            process: None,
        }
    }

    pub(super) fn running(&mut self) -> &mut Coordinator<SimulatedDisk> {
        self.process.as_mut().expect("the coordinator runs")
    }

    pub(super) fn start(&mut self, now_ms: u64) {
        let disk = Arc::new(self.disk.clone());
        let opened = if self.is_created {
            Replica::open(disk, config())
        } else {
            Replica::create(disk, config(), &[ID])
        };
        self.is_created = true;
        let (replica, startup) = opened.unwrap();
        let process = Coordinator::new(replica, &startup, Timings::default());
        self.process = Some(process.unwrap());
        // The replica learns the membership in its first round, and becomes leader in the next.
        self.settle(now_ms);
        self.running().replica().campaign();
        self.settle(now_ms);
    }

    pub(super) fn kill(&mut self) {
        self.disk = self.disk.kill();
        self.process = None;
    }

    pub(super) fn tick(&mut self, now_ms: u64) {
        if let Some(process) = &mut self.process {
            process.tick(MonotonicTime::from_ms(now_ms));
            self.settle(now_ms);
        }
    }

    /// Commits the leader's proposals until it is idle.
    fn settle(&mut self, now_ms: u64) {
        let now = MonotonicTime::from_ms(now_ms);
        let process = self.running();
        loop {
            process.advance(&mut |_, _| {}, now).unwrap();
            process.run_idle(now);
            if !process.has_pending_work() {
                return;
            }
        }
    }
}

pub(crate) fn config() -> ReplicaConfig {
    let journal = JournalLimits {
        segment_bytes: SEGMENT_BYTES,
        reserve_bytes: 0,
        min_free_bytes: 0,
    };
    ReplicaConfig {
        id: ID,
        cluster: 1,
        tick: Duration::from_millis(50),
        election_ticks: 6,
        heartbeat_ticks: 1,
        seed: 1,
        limits: ReplicaLimits {
            max_entry_bytes: SEGMENT_BYTES / 2,
            journal,
            ..ReplicaLimits::default()
        },
    }
}
