//! Tests how the leader shows the steps of a watched command, and reports and ends its hangs.

use convoy_common::diagnostic::Code;
use convoy_common::stacks::ProcessStack;
use convoy_common::watch::WatchedSteps;
use convoy_state_machine::job::Job;

use super::fixture::{Fixture, job_id};
use crate::command_log::InMemoryLog;
use crate::leader::{AgentDirective, AgentReport, LoadReport, WireLoad, WorkerLoad};

const OWN_LINE: &str = "train.py, line 7, in main";

/// A command with two workers, of which the second hangs if they make no progress.
struct Watched {
    fixture: Fixture<InMemoryLog>,
    steps: WatchedSteps,
}

impl Watched {
    /// `keys` are further entries of `[command]`, as JSON.
    fn start(keys: &str) -> Self {
        let spec = format!(r#"{{"name": "talk", "command": {{"arguments": ["a"], {keys}}}}}"#);
        let mut watched = Self {
            fixture: Fixture::placed_for(&spec),
            steps: WatchedSteps::default(),
        };
        watched.start_run();
        watched
    }

    fn start_run(&mut self) {
        self.steps = WatchedSteps::default();
        for worker in Vec::from_iter(self.job().live_workers()) {
            self.fixture.agent_reports(AgentReport::Started {
                worker,
                token: None,
                pid: 7,
                log_path: "log".to_owned(),
                master_port: Some(29_500),
            });
        }
    }

    /// Reports the exits of the stopped run, and starts the next one if there is one.
    fn end_run(&mut self) {
        assert_eq!(self.job().live_workers().count(), 0);
        for worker in [0, 1] {
            self.fixture
                .report_exit(worker, "it was stopped by a signal");
        }
        self.fixture.advance_ms(3_000, &[]);
        if !self.job().phase.is_over() {
            for worker in [0, 1] {
                self.fixture.expect_replacement_in_state(worker);
            }
            self.start_run();
        }
    }

    fn train_for_s(&mut self, seconds: u64) {
        for _ in 0..seconds / 2 {
            self.steps = WatchedSteps {
                steps: self.steps.steps + 2,
                steps_per_second: 1.0,
                moves: self.steps.moves + 1,
                is_stepping: true,
                is_compiling: false,
            };
            self.wait_for_s(2);
        }
    }

    /// The agent repeats its report, and answers requests for stacks.
    fn wait_for_s(&mut self, seconds: u64) {
        for _ in 0..seconds / 2 {
            let workers = self.job().live_workers().map(|worker| WorkerLoad {
                worker,
                gpus: None,
                restart_reason: None,
                steps: Some(self.steps),
            });
            let load = Some(LoadReport {
                encoded: WireLoad(Vec::new()),
                fault: None,
                upload_retry: None,
                workers: workers.collect(),
            });
            let withheld = None;
            self.fixture
                .agent_reports(AgentReport::Heartbeat { load, withheld });
            self.fixture.advance_ms(1_000, &[]);
            self.answer();
            self.fixture.advance_ms(1_000, &[]);
        }
    }

    fn answer(&mut self) {
        for directive in self.fixture.take_agent_directives() {
            let AgentDirective::ReportStacks(worker) = directive else {
                continue;
            };
            let innermost = ["torch/a.py, line 1, in barrier", OWN_LINE][worker.worker.0 as usize];
            let stacks = vec![ProcessStack {
                location: OWN_LINE.to_owned(),
                frames: format!("at {innermost}\n"),
                ..ProcessStack::without_frames("running a rank")
            }];
            self.fixture
                .agent_reports(AgentReport::Stacks { worker, stacks });
        }
    }

    fn job(&self) -> &Job {
        self.fixture.leader.cluster.job(&job_id("talk-1")).unwrap()
    }

    fn is_running(&self) -> bool {
        self.job().live_workers().count() == 2
    }
}

#[test]
fn stall_is_reported_with_the_likeliest_worker_but_not_ended() {
    let mut job = Watched::start(r#""watch": true"#);
    job.train_for_s(20);
    assert!(job.fixture.reason().ends_with("; step 20, 1.0 steps/s"));
    job.wait_for_s(400);
    let reason = job.fixture.reason();
    let location = format!("after step 20: worker 1 is at {OWN_LINE}");
    assert!(
        reason.starts_with("stalled") && reason.contains(&location),
        "{reason}"
    );
    assert!(job.is_running());
    job.train_for_s(2);
    assert!(job.fixture.reason().starts_with("running"));
}

#[test]
fn nothing_is_timed_before_the_first_step_or_after_the_training_has_exited() {
    let mut job = Watched::start(r#""fail_on_hang": true, "step_timeout_s": 20"#);
    job.wait_for_s(40);
    assert!(job.fixture.reason().ends_with("; no optimizer step yet"));
    job.train_for_s(10);
    job.steps = job.steps.updated([]);
    job.wait_for_s(40);
    assert!(job.fixture.reason().ends_with("; step 10"));
}

#[test]
fn hang_uses_a_restart_and_only_the_full_timeout_fails_the_job() {
    let mut job = Watched::start(r#""fail_on_hang": true, "max_restarts": 1, "resumable": true"#);
    job.train_for_s(20);
    job.wait_for_s(56);
    assert!(job.is_running());
    job.wait_for_s(8);
    job.end_run();
    assert_eq!(job.job().runs.restarts, 1);

    job.train_for_s(40);
    job.wait_for_s(296);
    assert!(job.is_running());
    job.wait_for_s(8);
    job.end_run();
    job.fixture
        .assert_failed_with(&["the command hung", OWN_LINE, "--step-timeout"]);
    assert_eq!(job.job().failure.as_ref().unwrap().code, Code::WORKER_HUNG);
}

#[test]
fn longer_step_timeout_also_lengthens_the_learned_one() {
    let keys = r#""fail_on_hang": true, "max_restarts": 1, "step_timeout_s": 1000"#;
    let mut job = Watched::start(keys);
    job.train_for_s(20);
    job.wait_for_s(196);
    assert!(job.is_running());
    job.wait_for_s(8);
    assert!(!job.is_running());
}

#[test]
fn agent_that_cannot_read_the_steps_causes_no_hang() {
    let mut job = Watched::start(r#""fail_on_hang": true, "step_timeout_s": 20"#);
    job.train_for_s(10);
    job.fixture.advance_ms(60_000, &[]);
    job.wait_for_s(10);
    assert!(job.is_running());
}
