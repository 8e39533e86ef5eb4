//! A fixture for fault-tolerance tests: a job that trains on a real cluster while the test injects
//! faults. Its final state must be bit-identical to that of a fault-free run on one worker.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use convoy_checkpoint::{
    Digest, MANIFEST_FILE, StoredCheckpoint, find_manifest, read_manifest, weights_sha256 as sha256,
};
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_state_machine::cluster::SKIPPED_NUMBERS;
use convoy_status::JobState;
use harness::{Run, TestBench, convoy, signal};

use crate::cluster::Cluster;
use crate::leaders::{completed_steps, start_node};

/// The name under which `TestBench::spec` writes the spec.
pub(crate) const SPEC_FILE: &str = "tiny.toml";
pub(crate) const EPOCHS: u32 = 8;
const IMAGES: u32 = 2_400;
/// With a batch size of 24.
pub(crate) const STEPS_PER_EPOCH: u64 = 100;
/// Steps before a test starts injecting faults: mid-epoch, after the first checkpoint.
const INITIAL_STEPS: u64 = STEPS_PER_EPOCH + 50;
/// Longer than any phase of these tiny steps.
const STEP_TIMEOUT_S: u32 = 5;

/// The parameters that vary between test jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JobShape {
    pub(crate) workers: u32,
    pub(crate) shards: u32,
    pub(crate) epochs: u32,
    pub(crate) network: Network,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Network {
    SmallCnn,
    /// Loaded from a network file.
    Custom,
}

impl JobShape {
    /// A job that runs long enough for workers to be lost and replaced.
    pub(crate) const fn new(workers: u32, shards: u32) -> Self {
        Self {
            workers,
            shards,
            epochs: EPOCHS,
            network: Network::SmallCnn,
        }
    }

    /// A dataset and a spec for it.
    fn bench(self) -> (TestBench, JobSpec) {
        bench_with(self.shards, self.epochs, self.network)
    }

    /// The [`state_sha256`] of a fault-free run on one worker. Cached across tests.
    pub(crate) fn reference_digest(self) -> String {
        type States = BTreeMap<(u32, u32, Network), String>;
        static STATES: Mutex<States> = Mutex::new(BTreeMap::new());
        // Ignore poisoning: if one test's reference run failed, the next test retries it.
        let mut states = STATES.lock().unwrap_or_else(PoisonError::into_inner);
        let train = || {
            let (bench, _) = self.bench();
            let spec = bench.folder.path().join(SPEC_FILE);
            let outcome = bench.run(&spec, 1, &[]).wait();
            assert_eq!(outcome.code, Some(0), "{}", outcome.text);
            let summary = bench.summary();
            state_sha256(Path::new(summary["checkpoint"].as_str().unwrap()))
        };
        let entry = states.entry((self.shards, self.epochs, self.network));
        entry.or_insert_with(train).clone()
    }
}

/// Enables everything that could make workers diverge: randomness in the data and network, and
/// every kind of state.
pub(crate) fn with_randomness_and_state(spec: &str, shards: u32) -> String {
    let max_workers = format!("max_workers = {}", shards.min(4));
    let shards = format!("data_shards = {shards}");
    spec.replace("data_shards = 2", &shards)
        .replace("max_workers = 2", &max_workers)
        .replace("classes = 4", "classes = 4\ndropout = 0.2")
        .replace(
            "nesterov = true",
            "nesterov = true\nweight_decay = 5e-4\nclip_norm = 1.0\nema_decay = 0.9",
        )
        + "[data.augment]\ncrop_padding = 2\nflip = true\n"
}

/// SHA-256 of all named tensors in a checkpoint: weights, optimizer state and other training state.
pub(crate) fn state_sha256(checkpoint: &Path) -> String {
    let manifest = find_manifest(checkpoint).unwrap();
    let folder = manifest.parent().unwrap();
    let stored = StoredCheckpoint::open(folder, &read_manifest(&manifest).unwrap()).unwrap();
    let optimizer_tensors = stored.names("optimizer.").count();
    assert!(
        optimizer_tensors > 0,
        "{} holds no momentum",
        folder.display()
    );
    Digest(sha256(stored.tensors(""))).to_string()
}

/// How many holders have written the manifest. A checkpoint is listed as soon as one has.
pub(crate) fn complete_copies(checkpoint: &v1::Manifest) -> usize {
    let folders = checkpoint.holders.iter().map(|holder| &holder.folder);
    let manifests = folders.map(|folder| Path::new(folder).join(MANIFEST_FILE));
    manifests.filter(|manifest| manifest.exists()).count()
}

/// Writes a small dataset and a spec for it into a new folder.
pub(crate) fn bench(shards: u32, epochs: u32) -> (TestBench, JobSpec) {
    bench_with(shards, epochs, Network::SmallCnn)
}

fn bench_with(shards: u32, epochs: u32, network: Network) -> (TestBench, JobSpec) {
    let bench = TestBench::new();
    let data = bench.folder.path().join("data");
    fs::remove_dir_all(&data).unwrap();
    harness::write_dataset(&data, IMAGES);
    let data = format!("\"{}/", data.display());
    let file = bench.folder.path().join("net.graph");
    let side = harness::SIDE as usize;
    let file_line = format!("file = \"{}\"", file.display());
    convoy_network::example::write(&file, [1, side, side], 4).unwrap();
    let spec = bench.spec(epochs, |text| {
        let text = with_randomness_and_state(&text, shards).replace("\"data/", &data);
        match network {
            Network::SmallCnn => text,
            Network::Custom => text
                .replace("name = \"small_cnn\"", &file_line)
                .replace("dropout = 0.2\n", ""),
        }
    });
    let text = fs::read_to_string(spec).unwrap();
    (bench, JobSpec::parse(&text, SPEC_FILE).unwrap())
}

/// [`JobShape::reference_digest`] for the default network.
pub(crate) fn reference_digest(shards: u32, epochs: u32) -> String {
    let shape = JobShape::new(1, shards);
    JobShape { epochs, ..shape }.reference_digest()
}

/// One incarnation of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WorkerProcess {
    pub(crate) worker: u32,
    pub(crate) incarnation: u64,
    pub(crate) pid: u32,
}

/// A running job, with its coordinators and agents.
pub(crate) struct TrainingJob {
    pub(crate) cluster: Cluster,
    bench: TestBench,
    /// Keyed by node number.
    agents: BTreeMap<u32, Run>,
    jobs: JobsClient,
    job: JobId,
    shape: JobShape,
}

impl TrainingJob {
    /// Starts all workers on one node. Returns after [`INITIAL_STEPS`].
    pub(crate) fn start(shape: JobShape) -> Self {
        let (bench, mut spec) = shape.bench();
        spec.resolve_paths(bench.folder.path());
        Self::start_on(Cluster::start(), 1, shape, bench, &spec)
    }

    /// Like [`Self::start`], with a spare and a slot for it.
    pub(crate) fn start_with_spare(shape: JobShape) -> Self {
        let (bench, mut spec) = shape.bench();
        spec.resolve_paths(bench.folder.path());
        spec.elastic.spares = 1;
        Self::start_on(Cluster::start(), 1, shape, bench, &spec)
    }

    /// Starts all workers on one node, which shares no folder with nodes added later.
    pub(crate) fn start_with_private_folders(shape: JobShape) -> Self {
        Self::start_with(shape, |_| {})
    }

    /// Like [`Self::start_with_private_folders`], with a `change` that affects no result.
    pub(crate) fn start_with(shape: JobShape, change: impl FnOnce(&mut JobSpec)) -> Self {
        let (bench, mut spec) = shape.bench();
        change(&mut spec);
        Self::start_on(Cluster::start(), 1, shape, bench, &spec)
    }

    /// Starts all workers on one node, which shares its checkpoint folder with nodes added later.
    pub(crate) fn start_with_shared_folder(shape: JobShape) -> Self {
        let (bench, mut spec) = shape.bench();
        spec.checkpoints.folder = bench.folder.path().join("shared");
        Self::start_on(Cluster::start(), 1, shape, bench, &spec)
    }

    /// Starts each worker on its own node, without shared folders and with a short step timeout.
    pub(crate) fn start_on_separate_nodes(shape: JobShape) -> Self {
        Self::start_on_separate_nodes_in(Cluster::start(), shape)
    }

    /// Like [`Self::start_on_separate_nodes`], in a given cluster that has no nodes yet.
    pub(crate) fn start_on_separate_nodes_in(cluster: Cluster, shape: JobShape) -> Self {
        let (bench, mut spec) = shape.bench();
        spec.elastic.step_timeout_s = STEP_TIMEOUT_S;
        Self::start_on(cluster, shape.workers, shape, bench, &spec)
    }

    fn start_on(
        cluster: Cluster,
        nodes: u32,
        shape: JobShape,
        bench: TestBench,
        spec: &JobSpec,
    ) -> Self {
        let jobs = cluster.client();
        let submitted = jobs.submit(spec.to_json().unwrap(), shape.workers);
        let job = cluster.block_on(submitted).unwrap();
        let mut training = Self {
            cluster,
            bench,
            agents: BTreeMap::new(),
            jobs,
            job,
            shape,
        };
        for node in 1..=nodes {
            training.start_agent(node, shape.workers / nodes + spec.elastic.spares);
        }
        training.wait_for_step(INITIAL_STEPS);
        training
    }

    /// Runs `convoy` against the cluster and asserts that it succeeds.
    pub(crate) fn run_cli(&self, arguments: &[&str]) {
        let endpoints = self.cluster.coordinators.endpoints();
        let mut command = convoy();
        command.args(arguments).args(["--coordinators", &endpoints]);
        let output = command.output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {stderr}");
    }

    pub(crate) fn view(&self) -> v1::JobView {
        let view = self.cluster.block_on(self.jobs.describe(&self.job));
        view.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Polls the job until `poll` returns a value. Panics if the job ends first.
    pub(crate) fn wait_until<T>(
        &self,
        description: &str,
        mut poll: impl FnMut(&v1::JobView) -> Option<T>,
    ) -> T {
        let mut reasons = Vec::new();
        self.cluster.eventually(description, || {
            let view = self.view();
            let value = poll(&view);
            reasons.push(view.reason.clone());
            reasons.dedup();
            assert!(
                value.is_some() || !JobState::from(view.state()).has_ended(),
                "the end before {description}: {reasons:#?}"
            );
            value
        })
    }

    pub(crate) fn wait_for_step(&self, after_step: u64) {
        self.wait_until("the next steps", |view| {
            (completed_steps(view) > after_step).then_some(())
        });
    }

    pub(crate) fn wait_for_reason(&self, phrase: &str) {
        self.wait_until(phrase, |view| view.reason.contains(phrase).then_some(()));
    }

    /// The lines in all coordinators' logs that contain `phrase`.
    pub(crate) fn grep_coordinator_logs(&self, phrase: &str) -> String {
        let coordinators = &self.cluster.coordinators;
        let logs = coordinators
            .ids()
            .into_iter()
            .map(|id| coordinators.log(id));
        let lines = logs.flat_map(|log| {
            let lines = log.lines().filter(|line| line.contains(phrase));
            lines.map(str::to_owned).collect::<Vec<_>>()
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// The workers that have a pid.
    pub(crate) fn worker_processes(&self) -> Vec<WorkerProcess> {
        worker_processes(&self.view())
    }

    /// Waits for a later incarnation of the same worker.
    pub(crate) fn wait_for_replacement(&self, previous: WorkerProcess) -> WorkerProcess {
        self.wait_until("the worker's next life", |view| {
            let mut processes = worker_processes(view).into_iter();
            processes.find(|process| {
                process.worker == previous.worker && process.incarnation > previous.incarnation
            })
        })
    }

    /// Starts another node, and hands the oldest node's agent, still running, to the caller.
    pub(crate) fn add_node(&mut self) -> Run {
        let (newest, _) = self.agents.last_key_value().unwrap();
        let node = newest + 1;
        self.start_agent(node, self.shape.workers);
        self.cluster.eventually("another node", || {
            let nodes = self.cluster.block_on(self.jobs.list_nodes()).unwrap();
            let mut nodes = nodes.iter();
            nodes
                .find(|entry| entry.node_id == node_name(node))
                .map(|_| ())
        });
        self.agents.pop_first().unwrap().1
    }

    /// Kills all coordinators, agents and workers, then restarts the cluster. For a job with
    /// several workers, each node returns with one slot fewer than the job has workers.
    pub(crate) fn cut_power(&mut self) {
        let agents = self.agents.values().map(Run::pid);
        let workers = self
            .worker_processes()
            .into_iter()
            .map(|process| process.pid);
        let pids = agents.chain(workers).map(|pid| pid.to_string());
        let mut kill = Command::new("kill");
        // Ignore errors about processes that have already exited.
        kill.args(["-s", "KILL"]).args(pids).stderr(Stdio::null());
        kill.status().unwrap();
        let ids = self.cluster.coordinators.ids();
        self.cluster.coordinators.kill(&ids);
        for id in ids {
            self.cluster.coordinators.restart(id);
        }
        for (node, killed) in std::mem::take(&mut self.agents) {
            assert_eq!(killed.wait().code, None);
            self.start_agent(node, (self.shape.workers - 1).max(1));
        }
    }

    /// The folder with all of a node's files.
    pub(crate) fn node_folder(&self, name: &str) -> PathBuf {
        self.bench.folder.path().join(name)
    }

    fn start_agent(&mut self, node: u32, slots: u32) {
        let folder = self.node_folder(&node_name(node));
        fs::create_dir_all(&folder).unwrap();
        let agent = start_node(&node_name(node), &self.cluster, &folder, slots);
        self.agents.insert(node, agent);
    }

    /// Sends SIGTERM to the newest node's agent, as a machine shutdown would.
    pub(crate) fn terminate_newest_node(&self) {
        let (_, newest) = self.agents.last_key_value().unwrap();
        signal(newest.pid(), "TERM");
    }

    /// Waits for the job to finish, verifies its result, and returns its goodput. `survivors` must
    /// never have been replaced.
    pub(crate) fn finish(self, survivors: &[WorkerProcess]) -> v1::Goodput {
        let view = self.cluster.eventually("the end of the job", || {
            Some(self.view()).filter(|view| JobState::from(view.state()).has_ended())
        });
        assert_eq!(view.state(), v1::JobState::Finished, "{}", view.reason);
        let final_processes = worker_processes(&view);
        for survivor in survivors {
            assert!(
                final_processes.contains(survivor),
                "{survivor:?} is none of {final_processes:?}"
            );
        }
        let evaluated_steps: Vec<u64> = view
            .evaluations
            .iter()
            .map(|evaluation| evaluation.step)
            .collect();
        let expected: Vec<u64> = (1..=u64::from(self.shape.epochs))
            .map(|epoch| epoch * STEPS_PER_EPOCH)
            .collect();
        assert_eq!(
            evaluated_steps, expected,
            "each epoch's evaluation counts once"
        );
        let checkpoint = view.checkpoints.last().unwrap();
        assert!(checkpoint.r#final, "{checkpoint:?}");
        let state = state_sha256(Path::new(&checkpoint.folder));
        assert_eq!(state, self.shape.reference_digest());
        let progress = view.progress.as_ref().unwrap();
        assert_eq!(progress.samples, u64::from(self.shape.epochs * IMAGES));
        assert_eq!(progress.coordinator_waits, 0);
        self.audit();
        for agent in self.agents.into_values() {
            signal(agent.pid(), "TERM");
            assert_clean_exit(agent);
        }
        let goodput = view.goodput.expect("the job has trained");
        let times = view.times.unwrap();
        let trained_ms = times.ended_unix_ms.unwrap() - times.started_unix_ms.unwrap();
        // Allow some slack: the coordinator and the workers read their clocks at different times.
        let max_seconds = trained_ms as f64 / 1e3 + 0.1;
        assert!(
            goodput.wall_seconds < max_seconds,
            "{goodput:?} within {trained_ms} ms"
        );
        // The recovery of a cluster skips generation numbers.
        let was_idle = times.idle_ms > 0 || view.generation > SKIPPED_NUMBERS;
        let time = view.time.expect("the job has had slots");
        assert_time_adds_up(&time, times, was_idle);
        goodput
    }
}

impl TrainingJob {
    /// Asserts that `convoy audit` verifies every epoch and sample of the finished job.
    fn audit(&self) {
        let output = convoy()
            .args(["audit", self.job.as_str(), "--output", "json"])
            .args(["--coordinators", &self.cluster.coordinators.endpoints()])
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{stderr}");
        let audit: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(audit["clean"], true, "{audit:#}");
        assert_eq!(audit["proven_epochs"], self.shape.epochs, "{audit:#}");
        assert_eq!(
            audit["proven_samples"],
            self.shape.epochs * IMAGES,
            "{audit:#}"
        );
    }

    /// Flips a bit in the first slice file of the newest checkpoint. Returns the checkpoint's step.
    pub(crate) fn corrupt_newest_checkpoint(&self) -> u64 {
        let view = self.view();
        let newest = view.checkpoints.last().expect("an epoch is complete");
        let slice = Path::new(&newest.folder).join(&newest.slices[0].file);
        let mut bytes = fs::read(&slice).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&slice, bytes).unwrap();
        newest.step
    }
}

fn node_name(node: u32) -> String {
    format!("n{node}")
}

/// Waits for a terminated agent and its children, and asserts exit code 0.
pub(crate) fn assert_clean_exit(agent: Run) {
    let outcome = agent.wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
}

pub(crate) fn worker_processes(view: &v1::JobView) -> Vec<WorkerProcess> {
    let workers = view.workers.iter().filter(|worker| worker.pid > 0);
    workers
        .map(|worker| WorkerProcess {
            worker: worker.worker_id,
            incarnation: worker.incarnation,
            pid: worker.pid,
        })
        .collect()
}

/// Asserts that the parts of an ended job's time cover all from its start-up to its end.
/// `was_idle` if it held no slots for a part of that time, which is not counted.
fn assert_time_adds_up(time: &v1::JobTime, times: v1::JobTimes, was_idle: bool) {
    let whole_job = time.whole_job.as_ref().unwrap();
    let total_ms = whole_job.productive_ms + whole_job.lost_ms.values().sum::<u64>();
    let since = |unix_ms: Option<u64>| times.ended_unix_ms.unwrap() - unix_ms.unwrap();
    // The job got its slots between its submission and its first generation. The slack is for the
    // workers' clocks.
    let min_ms = if was_idle {
        0
    } else {
        since(times.started_unix_ms)
    };
    let expected = min_ms..since(times.submitted_unix_ms) + 100;
    assert!(
        expected.contains(&total_ms),
        "{time:?} is not in {expected:?}"
    );
    assert!(whole_job.lost_ms["startup"] > 0, "{time:?}");
}
