//! Fuzz target that feeds agent and worker reports to the production leader code.

mod seeds;

use std::sync::Arc;
use std::time::Duration;

use convoy_common::spec::JobSpec;
use convoy_consensus::{Replica, ReplicaConfig, ReplicaId, ReplicaLimits};
use convoy_coordinator::Timings;
use convoy_coordinator::simulation::{AgentSession, Coordinator, WorkerSession};
use convoy_journal::{JournalLimits, SimulatedDisk};
use convoy_proto::v1;
use convoy_state_machine::Command;
use convoy_state_machine::spec::StoredSpec;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;
use prost::Message as _;

use crate::{script, state};

pub(crate) use seeds::report_seeds;

/// Kinds of [`script`] parts: time passes (100 ms per byte), an agent report, or a worker report.
const TIME: u8 = 0;
const AGENT: u8 = 1;
const FIRST_WORKER: u8 = 2;

const WORKERS: usize = 2;

/// Kept small, because every new segment is filled with zeros.
const SEGMENT_BYTES: u64 = 512 << 10;

/// A report takes a few rounds of commits to handle. A leader that needs this many is looping.
const MAX_ROUNDS: u32 = 100;

/// A leader with one job, and the client ends of its sessions.
struct Fixture {
    leader: Coordinator<SimulatedDisk>,
    now: MonotonicTime,
    agent: Option<AgentSession>,
    workers: [Option<WorkerSession>; WORKERS],
    agent_directives: Vec<v1::AgentDirective>,
    worker_directives: [Vec<v1::WorkerDirective>; WORKERS],
}

pub(crate) fn fuzz_reports(bytes: &[u8]) {
    let mut fixture = Fixture::new();
    for (kind, content) in script::parts(bytes) {
        fixture.apply_part(kind, content);
    }
    state::assert_state_round_trips(fixture.leader.cluster());
}

impl Fixture {
    fn new() -> Self {
        let spec = include_str!("../../../deploy/examples/fashion-mnist.toml");
        let spec = JobSpec::parse(spec, "example").expect("an example is right");
        let spec = StoredSpec::new(&spec).expect("its paths are text");
        let workers = WORKERS as u32;
        let mut fixture = Self {
            leader: single_coordinator(),
            now: MonotonicTime::from_ms(0),
            agent: None,
            workers: [None, None],
            agent_directives: Vec::new(),
            worker_directives: [Vec::new(), Vec::new()],
        };
        // The replica learns the membership in its first round, and becomes leader in the next.
        fixture.settle();
        fixture.leader.replica().campaign();
        fixture.settle();
        while fixture.leader.cluster().version() < ClusterVersion::NEWEST {
            fixture.tick();
        }
        fixture.leader.propose(Command::SubmitJob {
            request: Default::default(),
            spec,
            workers,
        });
        fixture.settle();
        fixture
    }

    fn apply_part(&mut self, kind: u8, content: &[u8]) {
        if kind == TIME {
            for _ in content {
                self.tick();
            }
        } else if kind == AGENT {
            if let Ok(report) = v1::AgentReport::decode(content) {
                self.send_agent_report(report);
            }
        } else if let Ok(report) = v1::WorkerReport::decode(content) {
            self.send_worker_report(usize::from(kind - FIRST_WORKER) % WORKERS, report);
        }
        self.settle();
    }

    fn tick(&mut self) {
        self.now = self.now.plus_ms(100);
        self.leader.tick(self.now);
        self.settle();
    }

    /// The first report opens the session.
    fn send_agent_report(&mut self, report: v1::AgentReport) {
        match &self.agent {
            Some(session) => self.leader.on_agent_report(session, report, self.now),
            None => self.agent = self.leader.open_agent(report, self.now).ok(),
        }
    }

    /// The first report opens the session.
    fn send_worker_report(&mut self, worker: usize, report: v1::WorkerReport) {
        match &self.workers[worker] {
            Some(session) => self.leader.on_worker_report(session, report, self.now),
            None => self.workers[worker] = self.leader.open_worker(report, self.now).ok(),
        }
    }

    /// Commits the leader's proposals until it is idle, then collects the directives that it sent.
    fn settle(&mut self) {
        for _ in 0..MAX_ROUNDS {
            let result = self.leader.advance(&mut |_, _| {}, self.now);
            result.expect("its disk has no faults");
            if !self.leader.has_pending_work() {
                return self.receive_directives();
            }
        }
        panic!("the leader proposes something new after each of {MAX_ROUNDS} rounds");
    }

    fn receive_directives(&mut self) {
        while let Some(message) = self.agent.as_mut().and_then(AgentSession::try_receive) {
            match message {
                Ok(directive) => self.agent_directives.push(directive),
                Err(_status) => self.agent = None,
            }
        }
        for (session, directives) in self.workers.iter_mut().zip(&mut self.worker_directives) {
            while let Some(message) = session.as_mut().and_then(WorkerSession::try_receive) {
                match message {
                    Ok(directive) => directives.push(directive),
                    Err(_status) => *session = None,
                }
            }
        }
    }
}

/// The only coordinator of a cluster.
fn single_coordinator() -> Coordinator<SimulatedDisk> {
    let id = ReplicaId(1);
    let config = ReplicaConfig {
        id,
        cluster: 1,
        tick: Duration::from_millis(50),
        election_ticks: 6,
        heartbeat_ticks: 1,
        seed: 1,
        limits: ReplicaLimits {
            max_entry_bytes: SEGMENT_BYTES / 2,
            journal: JournalLimits {
                segment_bytes: SEGMENT_BYTES,
                reserve_bytes: 0,
                min_free_bytes: 0,
            },
            ..ReplicaLimits::default()
        },
    };
    let disk = Arc::new(SimulatedDisk::new(1));
    let (replica, start) = Replica::create(disk, config, &[id]).expect("the disk is empty");
    let leader = Coordinator::new(replica, &start, Timings::default());
    leader.expect("there is no snapshot")
}
