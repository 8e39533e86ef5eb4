//! Checks that training never waits for a coordinator, even while coordinators restart, crash or
//! freeze. Also has helpers that other tests use to start agents.

use std::fs;
use std::path::Path;
use std::process::Command;

use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_status::JobState;
use harness::{Run, TestBench, binary, signal};

use crate::ENDLESS_EPOCHS;
use crate::cluster::Cluster;

/// Enough training images that workers don't report epochs more often than in real jobs.
const IMAGES: u32 = 4_800;
/// With a batch size of 24.
const STEPS_PER_EPOCH: u64 = 200;

const LEADER_KILLS: u32 = 3;

/// Three coordinators and one node, which runs a job on two workers until the test ends it.
pub(crate) struct EndlessJob {
    pub(crate) cluster: Cluster,
    bench: TestBench,
    agent: Run,
    jobs: JobsClient,
    pub(crate) job: JobId,
    /// `(worker id, incarnation, pid)` of each worker when training started.
    workers: Vec<(u32, u64, u32)>,
}

impl EndlessJob {
    /// Returns once the job has completed a step.
    pub(crate) fn start() -> Self {
        let (cluster, bench) = (Cluster::start(), TestBench::new());
        let folder = bench.folder.path();
        let data = folder.join("data");
        fs::remove_dir_all(&data).unwrap();
        harness::write_dataset(&data, IMAGES);
        let agent = start_agent(&cluster, &bench, 2);
        let jobs = cluster.client();
        let spec = spec(&bench, ENDLESS_EPOCHS);
        let job = cluster.block_on(jobs.submit(spec, 2)).unwrap();
        let mut training = Self {
            cluster,
            bench,
            agent,
            jobs,
            job,
            workers: Vec::new(),
        };
        training.wait_for_step(0);
        training.workers = workers(&training.view());
        assert_eq!(training.workers.len(), 2);
        training
    }

    fn view(&self) -> v1::JobView {
        let view = self.cluster.block_on(self.jobs.describe(&self.job));
        view.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits until the job is past `after_step`, and returns its current step.
    fn wait_for_step(&self, after_step: u64) -> u64 {
        self.cluster.eventually("the next step", || {
            let view = self.view();
            let state = view.state();
            assert!(
                !JobState::from(state).has_ended(),
                "{state:?} after {after_step} steps: {view:#?}"
            );
            Some(completed_steps(&view)).filter(|step| *step > after_step)
        })
    }

    /// Asserts that the original workers still make progress, and never waited for a coordinator.
    fn assert_still_training(&self) {
        let step = completed_steps(&self.view());
        let step = self.wait_for_step(step);
        let view = self.view();
        assert_eq!(view.state(), v1::JobState::Training, "after {step} steps");
        self.assert_same_workers(&view);
    }

    fn assert_same_workers(&self, view: &v1::JobView) {
        assert_eq!(workers(view), self.workers, "{view:#?}");
        assert_eq!(view.generation, 1);
        let waits = view
            .progress
            .as_ref()
            .map(|progress| progress.coordinator_waits);
        assert_eq!(waits, Some(0), "{view:#?}");
    }

    /// Cancels the job, checks its evaluations, and stops the agent.
    fn cancel_and_verify(self) {
        let running = self.agent.processes("convoy-worker");
        assert_eq!(running.len(), 2, "{running:?}");
        let epochs = completed_steps(&self.view()) / STEPS_PER_EPOCH;
        assert!(epochs > 0, "the job has done more than an epoch");
        self.cluster.eventually("their evaluations", || {
            let evaluated = self.view().evaluations.len() as u64;
            (evaluated >= epochs).then_some(())
        });
        let cancelled = self.jobs.cancel(&self.job, "the test has seen all of it");
        self.cluster.block_on(cancelled).unwrap();
        let view = self.cluster.eventually("the end of the job", || {
            Some(self.view()).filter(|view| JobState::from(view.state()).has_ended())
        });
        assert_eq!(view.state(), v1::JobState::Cancelled, "{}", view.reason);
        self.assert_same_workers(&view);
        let evaluated: Vec<u64> = view
            .evaluations
            .iter()
            .map(|evaluation| evaluation.step)
            .collect();
        let expected: Vec<u64> = (1..=evaluated.len() as u64)
            .map(|epoch| epoch * STEPS_PER_EPOCH)
            .collect();
        assert_eq!(evaluated, expected, "each epoch's evaluation counts once");
        signal(self.agent.pid(), "TERM");
        let outcome = self.agent.wait();
        assert_eq!(outcome.code, Some(0), "{}", outcome.text);
        drop(self.bench);
    }
}

/// Starts node `n1`, with its work folder inside `bench`'s folder.
pub(crate) fn start_agent(cluster: &Cluster, bench: &TestBench, slots: u32) -> Run {
    start_node("n1", cluster, bench.folder.path(), slots)
}

/// Starts an agent for `node`. No other agent may use `folder`.
pub(crate) fn start_node(node: &str, cluster: &Cluster, folder: &Path, slots: u32) -> Run {
    Run::start(node_command(node, cluster, folder, slots), folder)
}

/// Writes the agent's configuration, and returns the command that [`start_node`] runs.
pub(crate) fn node_command(node: &str, cluster: &Cluster, folder: &Path, slots: u32) -> Command {
    let coordinators: Vec<String> = cluster
        .coordinators
        .ids()
        .iter()
        .map(|id| format!("{:?}", cluster.coordinators.endpoint(*id)))
        .collect();
    let config = folder.join("agent.toml");
    let text = format!(
        "node_id = \"{node}\"\ncoordinators = [{}]\nslots = {slots}\nwork_dir = \"work\"\nallow_chaos = {}\n",
        coordinators.join(", "),
        cluster.coordinators.allows_chaos()
    );
    fs::write(&config, text).unwrap();
    let mut command = Command::new(binary("convoy-agent"));
    command.arg("--config").arg(config);
    command
}

pub(crate) fn spec(bench: &TestBench, epochs: u32) -> String {
    let path = bench.spec(epochs, |text| text);
    let text = fs::read_to_string(&path).unwrap();
    let mut spec = JobSpec::parse(&text, "tiny.toml").unwrap();
    spec.resolve_paths(bench.folder.path());
    spec.to_json().unwrap()
}

fn workers(view: &v1::JobView) -> Vec<(u32, u64, u32)> {
    let workers = view.workers.iter();
    workers
        .map(|worker| (worker.worker_id, worker.incarnation, worker.pid))
        .collect()
}

pub(crate) fn completed_steps(view: &v1::JobView) -> u64 {
    let progress = view.progress.as_ref();
    let position = progress.and_then(|progress| progress.position.as_ref());
    position.map_or(0, |position| position.step)
}

#[test]
fn job_keeps_training_while_coordinators_restart_crash_and_freeze() {
    let mut training = EndlessJob::start();
    for id in training.cluster.coordinators.ids() {
        let was_leader = training.cluster.leader() == id;
        let status = training.cluster.coordinators.terminate(id);
        let log = training.cluster.coordinators.log(id);
        assert_eq!(status.code(), Some(0), "{log}");
        assert_eq!(was_leader, log.contains("another leads"), "{log}");
        training.cluster.coordinators.restart(id);
        training.cluster.wait_until_caught_up();
        training.assert_still_training();
    }
    for _ in 0..LEADER_KILLS {
        let leader = training.cluster.leader();
        training.cluster.coordinators.kill(&[leader]);
        training.assert_still_training();
        training.cluster.coordinators.restart(leader);
        training.cluster.wait_until_caught_up();
    }
    let leader = training.cluster.leader();
    training.cluster.coordinators.pause(leader);
    // This queries the new leader, so the workers must have reconnected to it.
    training.assert_still_training();
    assert_ne!(training.cluster.leader(), leader);
    training.cluster.coordinators.resume(leader);
    training.cluster.wait_until_caught_up();
    training.assert_still_training();
    training.cancel_and_verify();
}
