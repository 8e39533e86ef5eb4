//! Jobs that train while coordinators come and go: no step waits for any of them.

use std::fs;
use std::path::Path;
use std::process::Command;

use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_status::JobState;
use harness::{Bench, Run, binary, signal};

use crate::ENDLESS;
use crate::cluster::Cluster;

/// Images of the training split: an epoch takes long enough that workers report no faster than in earnest.
const IMAGES: u32 = 4_800;
/// Of 24 images each.
const STEPS_PER_EPOCH: u64 = 200;

/// Times that a leader is killed while one job trains.
const KILLS: u32 = 3;

/// Three coordinators and one node, which runs a job on two workers until the test ends it.
pub(crate) struct Training {
    pub(crate) cluster: Cluster,
    bench: Bench,
    agent: Run,
    jobs: JobsClient,
    pub(crate) job: JobId,
    /// Incarnation and process of each worker when training began.
    workers: Vec<(u32, u64, u32)>,
}

impl Training {
    /// Returns when the job trains.
    pub(crate) fn start() -> Self {
        let (cluster, bench) = (Cluster::start(), Bench::new());
        let folder = bench.folder.path();
        let data = folder.join("data");
        fs::remove_dir_all(&data).unwrap();
        harness::dataset(&data, IMAGES);
        let agent = start_agent(&cluster, &bench, 2);
        let jobs = cluster.client();
        let spec = spec(&bench, ENDLESS);
        let job = cluster.wait_on(jobs.submit(spec, 2)).unwrap();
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
        let view = self.cluster.wait_on(self.jobs.describe(&self.job));
        view.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits until more than so many steps are done; how many are.
    fn wait_for_step(&self, past: u64) -> u64 {
        self.cluster.eventually("the next step", || {
            let view = self.view();
            let state = view.state();
            assert!(
                !JobState::from(state).has_ended(),
                "{state:?} after {past} steps: {view:#?}"
            );
            Some(step(&view)).filter(|step| *step > past)
        })
    }

    /// That the same processes train on, and have not waited.
    fn assert_undisturbed(&self) {
        let step = step(&self.view());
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

    /// Ends the job, and then everything else.
    fn end(self) {
        let running = self.agent.processes("convoy-worker");
        assert_eq!(running.len(), 2, "{running:?}");
        let epochs = step(&self.view()) / STEPS_PER_EPOCH;
        assert!(epochs > 0, "the job has done more than an epoch");
        self.cluster.eventually("their evaluations", || {
            let evaluated = self.view().evaluations.len() as u64;
            (evaluated >= epochs).then_some(())
        });
        let cancelled = self.jobs.cancel(&self.job, "the test has seen all of it");
        self.cluster.wait_on(cancelled).unwrap();
        let view = self.cluster.eventually("the end of the job", || {
            Some(self.view()).filter(|view| JobState::from(view.state()).has_ended())
        });
        assert_eq!(view.state(), v1::JobState::Cancelled, "{}", view.reason);
        self.assert_same_workers(&view);
        let evaluated: Vec<u64> = view.evaluations.iter().map(|at| at.step).collect();
        let expected: Vec<u64> = (1..=evaluated.len() as u64)
            .map(|epoch| epoch * STEPS_PER_EPOCH)
            .collect();
        assert_eq!(evaluated, expected, "each epoch's evaluation counts once");
        signal(self.agent.pid(), "TERM");
        let ended = self.agent.wait();
        assert_eq!(ended.code, Some(0), "{}", ended.text);
        drop(self.bench);
    }
}

/// An agent with so many slots that works in the folder `work` of `bench`.
pub(crate) fn start_agent(cluster: &Cluster, bench: &Bench, slots: u32) -> Run {
    start_node("n1", cluster, bench.folder.path(), slots)
}

/// The agent of this node, with so many slots; it works below `folder`, which no other one does.
pub(crate) fn start_node(node: &str, cluster: &Cluster, folder: &Path, slots: u32) -> Run {
    Run::start(node_command(node, cluster, folder, slots), folder)
}

/// As [`start_node`], before it is started.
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

pub(crate) fn spec(bench: &Bench, epochs: u32) -> String {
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

/// Completed steps.
pub(crate) fn step(view: &v1::JobView) -> u64 {
    let progress = view.progress.as_ref();
    let position = progress.and_then(|progress| progress.position.as_ref());
    position.map_or(0, |position| position.step)
}

#[test]
fn job_trains_on_while_coordinators_are_restarted_killed_and_stand_still() {
    let mut training = Training::start();
    for id in training.cluster.coordinators.ids() {
        let led = training.cluster.leader() == id;
        let status = training.cluster.coordinators.terminate(id);
        let log = training.cluster.coordinators.log(id);
        assert_eq!(status.code(), Some(0), "{log}");
        assert_eq!(led, log.contains("another leads"), "{log}");
        training.cluster.coordinators.restart(id);
        training.cluster.all_caught_up();
        training.assert_undisturbed();
    }
    for _ in 0..KILLS {
        let leader = training.cluster.leader();
        training.cluster.coordinators.kill(&[leader]);
        training.assert_undisturbed();
        training.cluster.coordinators.restart(leader);
        training.cluster.all_caught_up();
    }
    let leader = training.cluster.leader();
    training.cluster.coordinators.pause(leader);
    // Seen at the next leader, to which the workers have come.
    training.assert_undisturbed();
    assert_ne!(training.cluster.leader(), leader);
    training.cluster.coordinators.resume(leader);
    training.cluster.all_caught_up();
    training.assert_undisturbed();
    training.end();
}
