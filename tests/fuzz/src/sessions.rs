//! What agents and workers report on their sessions, to a leader as it runs in production.

mod story;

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

pub(crate) use story::stories;

/// Parts of an input: so many tenths of a second pass, or a report of the agent or of a worker.
const TIME: u8 = 0;
const AGENT: u8 = 1;
const FIRST_WORKER: u8 = 2;

const WORKERS: usize = 2;

/// Each is zeroed when it is begun.
const SEGMENT_BYTES: u64 = 512 << 10;

/// A leader answers a report in a few rounds through the log; with this many it talks to itself.
const MOST_ROUNDS: u32 = 100;

/// The leader of one job, and the ends of the sessions with it.
struct Stage {
    leader: Coordinator<SimulatedDisk>,
    now: MonotonicTime,
    agent: Option<AgentSession>,
    workers: [Option<WorkerSession>; WORKERS],
    told_agent: Vec<v1::AgentDirective>,
    told_workers: [Vec<v1::WorkerDirective>; WORKERS],
}

pub(crate) fn reports(bytes: &[u8]) {
    let mut stage = Stage::new();
    for (kind, content) in script::parts(bytes) {
        stage.part(kind, content);
    }
    state::state_has_one_form(stage.leader.cluster());
}

impl Stage {
    fn new() -> Self {
        let spec = include_str!("../../../deploy/examples/fashion-mnist.toml");
        let spec = JobSpec::parse(spec, "example").expect("an example is right");
        let spec = StoredSpec::new(&spec).expect("its paths are text");
        let workers = WORKERS as u32;
        let mut stage = Self {
            leader: alone(),
            now: MonotonicTime::from_ms(0),
            agent: None,
            workers: [None, None],
            told_agent: Vec::new(),
            told_workers: [Vec::new(), Vec::new()],
        };
        // It knows its members after its first turn, and leads after the next.
        stage.settle();
        stage.leader.replica().campaign();
        stage.settle();
        while stage.leader.cluster().version() < ClusterVersion::NEWEST {
            stage.pass_time();
        }
        stage.leader.propose(Command::SubmitJob {
            request: Default::default(),
            spec,
            workers,
        });
        stage.settle();
        stage
    }

    fn part(&mut self, kind: u8, content: &[u8]) {
        if kind == TIME {
            for _ in content {
                self.pass_time();
            }
        } else if kind == AGENT {
            if let Ok(report) = v1::AgentReport::decode(content) {
                self.agent_reports(report);
            }
        } else if let Ok(report) = v1::WorkerReport::decode(content) {
            self.worker_reports(usize::from(kind - FIRST_WORKER) % WORKERS, report);
        }
        self.settle();
    }

    fn pass_time(&mut self) {
        self.now = self.now.plus_ms(100);
        self.leader.tick(self.now);
        self.settle();
    }

    /// The first report opens the session.
    fn agent_reports(&mut self, report: v1::AgentReport) {
        match &self.agent {
            Some(session) => self.leader.on_agent_report(session, report, self.now),
            None => self.agent = self.leader.open_agent(report, self.now).ok(),
        }
    }

    /// The first report opens the session.
    fn worker_reports(&mut self, worker: usize, report: v1::WorkerReport) {
        match &self.workers[worker] {
            Some(session) => self.leader.on_worker_report(session, report, self.now),
            None => self.workers[worker] = self.leader.open_worker(report, self.now).ok(),
        }
    }

    /// Commits what the leader proposes until it is content, and hears what it says.
    fn settle(&mut self) {
        for _ in 0..MOST_ROUNDS {
            let advanced = self.leader.advance(&mut |_, _| {}, self.now);
            advanced.expect("its disk has no faults");
            if !self.leader.has_pending_work() {
                return self.hear();
            }
        }
        panic!("the leader proposes something new after each of {MOST_ROUNDS} rounds");
    }

    fn hear(&mut self) {
        while let Some(said) = self.agent.as_mut().and_then(AgentSession::try_receive) {
            match said {
                Ok(directive) => self.told_agent.push(directive),
                Err(_ending) => self.agent = None,
            }
        }
        for (session, told) in self.workers.iter_mut().zip(&mut self.told_workers) {
            while let Some(said) = session.as_mut().and_then(WorkerSession::try_receive) {
                match said {
                    Ok(directive) => told.push(directive),
                    Err(_ending) => *session = None,
                }
            }
        }
    }
}

/// The only coordinator of a cluster.
fn alone() -> Coordinator<SimulatedDisk> {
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
    let leader = Coordinator::new(replica, &start, ClusterVersion::NEWEST, Timings::default());
    leader.expect("there is no snapshot")
}
