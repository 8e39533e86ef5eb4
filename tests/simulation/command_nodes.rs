//! Simulates commands on nodes that get spot notices or whose agents restart, under the production
//! coordinator. No file may be lost, and no command may run again after it has succeeded.

pub(crate) mod coordinator;
mod node;

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::command::{LEASE, LOST_NODE_TIMEOUT};
use convoy_common::config::SpotCloud;
use convoy_common::ids::{JobId, WorkerRef};
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::JobSpec;
use convoy_state_machine::Command;
use convoy_state_machine::job::PhaseName;
use convoy_state_machine::spec::StoredSpec;
use harness::random::Random;
use serde_json::json;

use self::coordinator::OnlyCoordinator;
use self::node::Node;
use crate::record::{CheckResult, Recorder, catch_panic, violated};
use crate::runner::{RunResult, Suite, run_suite};

const TICK_MS: u64 = 100;
/// Time for all jobs to end after the last fault.
const END_MS: u64 = 200_000;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    SpotNotice,
    AgentRestart,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    seed: u64,
    fault: Fault,
    /// Agents neither stop commands after a notice nor report stored exits, as up to ef832ff.
    has_faulty_agents: bool,
}

pub(crate) const SPOT_NOTICES: Suite<Plan> = Suite {
    name: "commands on spot machines",
    test_filter: "spot_notices_lose",
    base_seed: 0x006e_6f74_6963,
    default_runs: 24,
    long_runs: 20_000,
    required_coverage: &[
        "notices beside running commands",
        "notices without a coordinator",
        "commands that continued with their files",
    ],
    generate: |seed| Plan {
        seed,
        fault: Fault::SpotNotice,
        has_faulty_agents: false,
    },
    run,
    shrink_candidates: |_| Vec::new(),
};

pub(crate) const AGENT_RESTARTS: Suite<Plan> = Suite {
    name: "commands whose agents restart",
    test_filter: "never_runs_again",
    required_coverage: &[
        "successes without a coordinator",
        "nodes that were given up",
    ],
    generate: |seed| Plan {
        seed,
        fault: Fault::AgentRestart,
        has_faulty_agents: false,
    },
    ..SPOT_NOTICES
};

#[test]
fn spot_notices_lose_no_file_of_a_command() {
    run_suite(&SPOT_NOTICES);
}

#[test]
fn command_that_has_succeeded_never_runs_again() {
    run_suite(&AGENT_RESTARTS);
}

#[test]
fn restart_waits_for_a_cut_off_node_although_all_workers_fit_on_another() {
    let plan = (AGENT_RESTARTS.generate)(6_503_627_575_235_433_149);
    let failure = run(plan, false).err();
    assert_eq!(failure.map(|failure| failure.message), None);
}

#[test]
fn lost_files_and_second_runs_are_found_with_faulty_agents() {
    let cases = [
        (Fault::SpotNotice, "is lost"),
        (Fault::AgentRestart, "runs again after its success"),
    ];
    for (fault, violation) in cases {
        let is_found = (0..SPOT_NOTICES.default_runs).any(|seed| {
            let plan = Plan {
                seed,
                fault,
                has_faulty_agents: true,
            };
            run(plan, false).is_err_and(|failure| failure.message.contains(violation))
        });
        assert!(is_found, "{fault:?}");
    }
}

/// A file is named after the incarnation of the worker that wrote it.
type Files = BTreeSet<u64>;

/// What a job has really done, whatever the coordinator knows.
#[derive(Default)]
struct JobHistory {
    files: Files,
    /// The number of workers that succeeded in each run, by the incarnation of the run's worker 0.
    successes: BTreeMap<u64, u32>,
    workers: u32,
    was_given_up: bool,
}

impl JobHistory {
    fn has_succeeded(&self) -> bool {
        self.successes.values().any(|count| *count == self.workers)
    }

    fn record_success(&mut self, worker: &WorkerRef) {
        let first_incarnation = worker.incarnation.0 - u64::from(worker.worker.0);
        *self.successes.entry(first_incarnation).or_default() += 1;
    }
}

struct Simulation {
    random: Random,
    recorder: Recorder,
    has_faulty_agents: bool,
    now_ms: u64,
    coordinator: OnlyCoordinator,
    /// A reclaimed machine stays in the list, without an agent or files.
    nodes: Vec<Node>,
    jobs: BTreeMap<JobId, JobHistory>,
}

fn run(plan: Plan, keep_trace: bool) -> RunResult {
    let mut simulation = Simulation {
        random: Random::new(plan.seed),
        recorder: Recorder::new(plan.seed, keep_trace),
        has_faulty_agents: plan.has_faulty_agents,
        now_ms: 0,
        coordinator: OnlyCoordinator::new(plan.seed),
        nodes: Vec::new(),
        jobs: BTreeMap::new(),
    };
    let result = catch_panic(|| simulation.simulate(plan.fault));
    let now_ms = simulation.now_ms;
    simulation
        .recorder
        .finish(result, now_ms * 1_000, now_ms / TICK_MS)
}

impl Simulation {
    fn simulate(&mut self, fault: Fault) -> CheckResult {
        self.coordinator.start(self.now_ms);
        self.add_node(false);
        for _ in 0..self.random.between(1, 3) {
            let node = self.add_node(matches!(fault, Fault::SpotNotice));
            self.pass_time(1_000)?;
            for _ in 0..self.random.between(2, 5) {
                self.submit();
            }
            let delay_ms = self.random.between(200, 8_000);
            self.pass_time(delay_ms)?;
            match fault {
                Fault::SpotNotice => self.reclaim(node)?,
                Fault::AgentRestart if self.random.chance(200) => self.cut_off(node)?,
                Fault::AgentRestart => self.restart_agent_unseen(node)?,
            }
        }
        self.end_all_jobs()
    }

    fn submit(&mut self) {
        let command = json!({
            "arguments": ["true"],
            "max_restarts": self.random.pick(&[0, 2]),
            "resumable": self.random.chance(500),
        });
        let spec = json!({"name": "command", "command": command}).to_string();
        let spec = StoredSpec::new(&JobSpec::from_json(&spec).unwrap()).unwrap();
        let submission = Command::SubmitJob {
            spec,
            workers: self.random.pick(&[1, 1, 2]),
            request: JobRequest::default(),
        };
        self.coordinator.running().propose(submission);
    }

    /// Gives the notice, and takes the machine away when its time is up or its agent has exited.
    fn reclaim(&mut self, node: usize) -> CheckResult {
        let (cloud, notice_ms) = self
            .random
            .pick(&[(SpotCloud::Aws, 120_000), (SpotCloud::Gcp, 30_000)]);
        let deadline_ms = self.now_ms + notice_ms;
        let has_outage = self.random.chance(300);
        if has_outage {
            self.stop_coordinator();
        }
        self.give_notice(node, cloud);
        if has_outage {
            self.recorder.cover("notices without a coordinator", 1);
            self.pass_time(5_000)?;
            self.coordinator.start(self.now_ms);
        }
        while self.now_ms < deadline_ms && self.nodes[node].has_agent() {
            self.pass_time(TICK_MS)?;
        }
        self.trace(format!("node {node} is reclaimed"));
        self.record_unsaved_files(node);
        self.nodes[node].destroy();
        self.check_files()
    }

    /// Restarts the agent while no coordinator runs, so that some exits are never reported.
    fn restart_agent_unseen(&mut self, node: usize) -> CheckResult {
        self.stop_coordinator();
        let outage_ms = self.random.between(1_000, 8_000);
        self.pass_time(outage_ms)?;
        self.trace(format!("the agent of node {node} restarts"));
        self.start_agent(node);
        self.coordinator.start(self.now_ms);
        self.pass_time(3_000)
    }

    /// Cuts the node off until the leader has given up on its workers.
    fn cut_off(&mut self, node: usize) -> CheckResult {
        self.trace(format!("node {node} is cut off"));
        self.recorder.cover("nodes that were given up", 1);
        self.nodes[node].disconnect(self.now_ms);
        self.nodes[node].is_cut_off = true;
        self.pass_time(LEASE.as_millis() as u64)?;
        self.stop_all_processes(node);
        self.pass_time((LOST_NODE_TIMEOUT - LEASE).as_millis() as u64 + 10_000)?;
        // Those that could not be restarted have failed, even if they succeeded unseen.
        for job in self.coordinator.running().cluster().jobs() {
            if let Some(history) = self.jobs.get_mut(&job.id) {
                history.was_given_up |= job.state() == PhaseName::Failed;
            }
        }
        self.nodes[node].is_cut_off = false;
        self.pass_time(3_000)
    }

    fn stop_coordinator(&mut self) {
        self.trace("the coordinator is killed".to_owned());
        self.coordinator.kill();
        for node in &mut self.nodes {
            node.disconnect(self.now_ms);
        }
    }

    fn pass_time(&mut self, duration_ms: u64) -> CheckResult {
        for _ in 0..duration_ms.div_ceil(TICK_MS) {
            self.now_ms += TICK_MS;
            self.coordinator.tick(self.now_ms);
            for node in 0..self.nodes.len() {
                self.tick_node(node)?;
            }
        }
        Ok(())
    }

    fn end_all_jobs(&mut self) -> CheckResult {
        let deadline_ms = self.now_ms + END_MS;
        while self.coordinator.running().cluster().open_job_count() > 0 {
            if self.now_ms > deadline_ms {
                let open = self.coordinator.running().cluster().open_jobs();
                let open = Vec::from_iter(open.map(|job| &job.id));
                return violated(format!("these jobs never end: {open:?}"));
            }
            for node in &mut self.nodes {
                node.hasten_commands(self.now_ms);
            }
            self.pass_time(1_000)?;
        }
        let cluster = self.coordinator.running().cluster();
        for (id, history) in &self.jobs {
            let state = cluster.job(id).unwrap().state();
            let is_finished = state == PhaseName::Finished;
            if history.has_succeeded() != is_finished && !history.was_given_up {
                return violated(format!("{id} is {state:?}, which is not what happened"));
            }
        }
        self.check_files()
    }

    fn check_files(&self) -> CheckResult {
        for (id, history) in &self.jobs {
            let kept = Files::from_iter(self.nodes.iter().flat_map(|node| node.files_of(id)));
            if let Some(file) = history.files.difference(&kept).next() {
                return violated(format!("file {file} of {id} is lost"));
            }
        }
        Ok(())
    }

    fn trace(&mut self, line: String) {
        self.recorder.trace(self.now_ms * 1_000, || line);
    }
}
