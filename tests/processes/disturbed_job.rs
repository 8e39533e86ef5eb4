//! A job that trains while a test disturbs it, and what must be true of it in the end: it is the job that an undisturbed
//! worker would have made of it, to the last bit.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use convoy_checkpoint::{
    Digest, StoredCheckpoint, find_manifest, read_manifest, weights_sha256 as sha256,
};
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_status::JobState;
use harness::{Bench, Run, convoy, signal};

use crate::cluster::Cluster;
use crate::leaders::{start_node, step};

/// The file that a bench writes.
pub(crate) const SPEC: &str = "tiny.toml";
pub(crate) const EPOCHS: u32 = 8;
const IMAGES: u32 = 2_400;
/// Of 24 images each.
pub(crate) const STEPS_PER_EPOCH: u64 = 100;
/// In the middle of an epoch, with a checkpoint behind it.
const EARLY: u64 = STEPS_PER_EPOCH + 50;
/// Longer than any part of a step, as small as they are.
const STEP_TIMEOUT_S: u32 = 5;

/// Lines of each log that are shown when a test fails.
const LAST_LINES: usize = 150;

/// What may differ between two jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) workers: u32,
    pub(crate) shards: u32,
    pub(crate) epochs: u32,
    pub(crate) network: Network,
}

/// What a job trains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Network {
    SmallCnn,
    /// From a file.
    Own,
}

impl Shape {
    /// As long as it takes to lose workers and to get others.
    pub(crate) const fn new(workers: u32, shards: u32) -> Self {
        Self {
            workers,
            shards,
            epochs: EPOCHS,
            network: Network::SmallCnn,
        }
    }

    /// A dataset and a spec for it.
    fn bench(self) -> (Bench, JobSpec) {
        bench_with(self.shards, self.epochs, self.network)
    }

    /// What the final checkpoint holds where one worker trained and nothing happened to it.
    pub(crate) fn undisturbed(self) -> String {
        type States = BTreeMap<(u32, u32, Network), String>;
        static STATES: Mutex<States> = Mutex::new(BTreeMap::new());
        // Where one test failed to train it, the next one tries again.
        let mut states = STATES.lock().unwrap_or_else(PoisonError::into_inner);
        let train = || {
            let (bench, _) = self.bench();
            let spec = bench.folder.path().join(SPEC);
            let ended = bench.run(&spec, 1, &[]).wait();
            assert_eq!(ended.code, Some(0), "{}", ended.text);
            let summary = bench.summary();
            state_sha256(Path::new(summary["checkpoint"].as_str().unwrap()))
        };
        let known = states.entry((self.shards, self.epochs, self.network));
        known.or_insert_with(train).clone()
    }
}

/// The usual spec with all in play that could tell workers apart: random draws in data and network, and state of every kind.
pub(crate) fn with_all_in_play(spec: &str, shards: u32) -> String {
    let shards = format!("data_shards = {shards}");
    spec.replace("data_shards = 2", &shards)
        .replace("max_workers = 2", "max_workers = 4")
        .replace("classes = 4", "classes = 4\ndropout = 0.2")
        .replace(
            "nesterov = true",
            "nesterov = true\nweight_decay = 5e-4\nclip_norm = 1.0\nema_decay = 0.9",
        )
        + "[data.augment]\ncrop_padding = 2\nflip = true\n"
}

/// SHA-256 over all that a checkpoint holds, by name: weights, what the optimizer keeps, and what training goes on with.
pub(crate) fn state_sha256(checkpoint: &Path) -> String {
    let manifest = find_manifest(checkpoint).unwrap();
    let folder = manifest.parent().unwrap();
    let stored = StoredCheckpoint::open(folder, &read_manifest(&manifest).unwrap()).unwrap();
    let optimizer = stored.names("optimizer.").count();
    assert!(optimizer > 0, "{} holds no momentum", folder.display());
    Digest(sha256(stored.tensors(""))).to_string()
}

/// A small dataset, and the spec of a job for it that lies in the same folder.
pub(crate) fn bench(shards: u32, epochs: u32) -> (Bench, JobSpec) {
    bench_with(shards, epochs, Network::SmallCnn)
}

fn bench_with(shards: u32, epochs: u32, network: Network) -> (Bench, JobSpec) {
    let bench = Bench::new();
    let data = bench.folder.path().join("data");
    fs::remove_dir_all(&data).unwrap();
    harness::dataset(&data, IMAGES);
    let data = format!("\"{}/", data.display());
    let file = bench.folder.path().join("net.graph");
    let side = harness::SIDE as usize;
    let own = format!("file = \"{}\"", file.display());
    convoy_network::example::write(&file, [1, side, side], 4).unwrap();
    let spec = bench.spec(epochs, |text| {
        let text = with_all_in_play(&text, shards).replace("\"data/", &data);
        match network {
            Network::SmallCnn => text,
            Network::Own => text
                .replace("name = \"small_cnn\"", &own)
                .replace("dropout = 0.2\n", ""),
        }
    });
    let text = fs::read_to_string(spec).unwrap();
    (bench, JobSpec::parse(&text, SPEC).unwrap())
}

/// What the final checkpoint of such a job holds where one worker trained and nothing happened to it.
pub(crate) fn undisturbed(shards: u32, epochs: u32) -> String {
    let shape = Shape::new(1, shards);
    Shape { epochs, ..shape }.undisturbed()
}

/// One life of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Life {
    pub(crate) worker: u32,
    pub(crate) incarnation: u64,
    pub(crate) pid: u32,
}

/// A job that trains.
pub(crate) struct Training {
    /// First, as the folders of the logs go with the others.
    _logs: ShownOnFailure,
    pub(crate) cluster: Cluster,
    bench: Bench,
    /// Of each node, by its number.
    agents: BTreeMap<u32, Run>,
    jobs: JobsClient,
    job: JobId,
    shape: Shape,
}

impl Training {
    /// All workers are on one node. Returns when the job has trained for a while.
    pub(crate) fn start(shape: Shape) -> Self {
        let (bench, mut spec) = shape.bench();
        spec.resolve_paths(bench.folder.path());
        Self::start_on(Cluster::start(), 1, shape, bench, &spec)
    }

    /// All workers are on one node, which shares no folder with those that come later.
    pub(crate) fn start_alone(shape: Shape) -> Self {
        let (bench, spec) = shape.bench();
        Self::start_on(Cluster::start(), 1, shape, bench, &spec)
    }

    /// All workers are on one node, which shares its checkpoint folder with those that come later.
    pub(crate) fn start_sharing(shape: Shape) -> Self {
        let (bench, mut spec) = shape.bench();
        spec.checkpoints.folder = bench.folder.path().join("shared");
        Self::start_on(Cluster::start(), 1, shape, bench, &spec)
    }

    /// Each worker is on a node of its own, and these share no folder. Who stands still inside a step is soon given up on.
    pub(crate) fn start_apart(shape: Shape) -> Self {
        Self::start_apart_in(Cluster::start(), shape)
    }

    /// The same on nodes of this cluster, which has none yet.
    pub(crate) fn start_apart_in(cluster: Cluster, shape: Shape) -> Self {
        let (bench, mut spec) = shape.bench();
        spec.elastic.step_timeout_s = STEP_TIMEOUT_S;
        Self::start_on(cluster, shape.workers, shape, bench, &spec)
    }

    fn start_on(cluster: Cluster, nodes: u32, shape: Shape, bench: Bench, spec: &JobSpec) -> Self {
        let jobs = cluster.client();
        let submitted = jobs.submit(spec.to_json().unwrap(), shape.workers);
        let job = cluster.wait_on(submitted).unwrap();
        let folders = [cluster.coordinators.folder(), bench.folder.path()];
        let mut training = Self {
            _logs: ShownOnFailure(folders.map(Path::to_owned)),
            cluster,
            bench,
            agents: BTreeMap::new(),
            jobs,
            job,
            shape,
        };
        for node in 1..=nodes {
            training.start_agent(node, shape.workers / nodes);
        }
        training.wait_for_step(EARLY);
        training
    }

    /// What somebody asks of the cluster at the command line.
    pub(crate) fn order(&self, arguments: &[&str]) {
        let endpoints = self.cluster.coordinators.endpoints();
        let mut order = convoy();
        order.args(arguments).args(["--coordinators", &endpoints]);
        let done = order.output().unwrap();
        let told = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "{arguments:?}: {told}");
    }

    pub(crate) fn view(&self) -> v1::JobView {
        let view = self.cluster.wait_on(self.jobs.describe(&self.job));
        view.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Looks at the job until there is something to see, which must be before its end.
    pub(crate) fn until<T>(
        &self,
        what: &str,
        mut look: impl FnMut(&v1::JobView) -> Option<T>,
    ) -> T {
        let mut reasons = Vec::new();
        self.cluster.eventually(what, || {
            let view = self.view();
            let found = look(&view);
            reasons.push(view.reason.clone());
            reasons.dedup();
            assert!(
                found.is_some() || !JobState::from(view.state()).has_ended(),
                "the end before {what}: {reasons:#?}"
            );
            found
        })
    }

    pub(crate) fn wait_for_step(&self, past: u64) {
        self.until("the next steps", |view| (step(view) > past).then_some(()));
    }

    pub(crate) fn wait_for_reason(&self, words: &str) {
        self.until(words, |view| view.reason.contains(words).then_some(()));
    }

    /// The lines of the coordinators' logs with these words.
    pub(crate) fn coordinators_say(&self, words: &str) -> String {
        let coordinators = &self.cluster.coordinators;
        let logs = coordinators
            .ids()
            .into_iter()
            .map(|id| coordinators.log(id));
        let lines = logs.flat_map(|log| {
            let lines = log.lines().filter(|line| line.contains(words));
            lines.map(str::to_owned).collect::<Vec<_>>()
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Lives that have a process.
    pub(crate) fn lives(&self) -> Vec<Life> {
        lives(&self.view())
    }

    /// The life of this worker after that.
    pub(crate) fn next_life(&self, before: Life) -> Life {
        self.until("the worker's next life", |view| {
            let mut lives = lives(view).into_iter();
            lives.find(|life| life.worker == before.worker && life.incarnation > before.incarnation)
        })
    }

    /// Starts the agent of another node; returns the oldest one, which goes on.
    pub(crate) fn add_node(&mut self) -> Run {
        let (newest, _) = self.agents.last_key_value().unwrap();
        let node = newest + 1;
        self.start_agent(node, self.shape.workers);
        self.cluster.eventually("another node", || {
            let nodes = self.cluster.wait_on(self.jobs.list_nodes()).unwrap();
            let mut nodes = nodes.iter();
            nodes.find(|known| known.node_id == name(node)).map(|_| ())
        });
        self.agents.pop_first().unwrap().1
    }

    /// Kills coordinators, agents and workers, all before any of them starts again; where there were several workers, with a slot less.
    pub(crate) fn cut_power(&mut self) {
        let agents = self.agents.values().map(Run::pid);
        let workers = self.lives().into_iter().map(|life| life.pid);
        let pids = agents.chain(workers).map(|pid| pid.to_string());
        let mut kill = Command::new("kill");
        // One that ended meanwhile is as good as killed.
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

    /// Everything of a node.
    pub(crate) fn node_folder(&self, name: &str) -> PathBuf {
        self.bench.folder.path().join(name)
    }

    fn start_agent(&mut self, node: u32, slots: u32) {
        let folder = self.node_folder(&name(node));
        fs::create_dir_all(&folder).unwrap();
        let agent = start_node(&name(node), &self.cluster, &folder, slots);
        self.agents.insert(node, agent);
    }

    /// Ends the newest node's agent as whoever takes a machine away does.
    pub(crate) fn take_node_away(&self) {
        let (_, newest) = self.agents.last_key_value().unwrap();
        signal(newest.pid(), "TERM");
    }

    /// Waits for the end of the job: these lives have seen all of it. Returns what its time was worth.
    pub(crate) fn finish(self, survivors: &[Life]) -> v1::Goodput {
        let view = self.cluster.eventually("the end of the job", || {
            Some(self.view()).filter(|view| JobState::from(view.state()).has_ended())
        });
        assert_eq!(view.state(), v1::JobState::Finished, "{}", view.reason);
        let last = lives(&view);
        for survivor in survivors {
            assert!(last.contains(survivor), "{survivor:?} is none of {last:?}");
        }
        let evaluated: Vec<u64> = view.evaluations.iter().map(|at| at.step).collect();
        let expected: Vec<u64> = (1..=u64::from(self.shape.epochs))
            .map(|epoch| epoch * STEPS_PER_EPOCH)
            .collect();
        assert_eq!(evaluated, expected, "each epoch's evaluation counts once");
        let checkpoint = view.checkpoints.last().unwrap();
        assert!(checkpoint.r#final, "{checkpoint:?}");
        let state = state_sha256(Path::new(&checkpoint.folder));
        assert_eq!(state, self.shape.undisturbed());
        let progress = view.progress.as_ref().unwrap();
        assert_eq!(progress.samples, u64::from(self.shape.epochs * IMAGES));
        assert_eq!(progress.coordinator_waits, 0);
        self.audit();
        for agent in self.agents.into_values() {
            signal(agent.pid(), "TERM");
            is_gone(agent);
        }
        let goodput = view.goodput.expect("the job has trained");
        let times = view.times.unwrap();
        let trained_ms = times.ended_unix_ms.unwrap() - times.started_unix_ms.unwrap();
        // The coordinator's clock is read at other moments than the workers'.
        let most_seconds = trained_ms as f64 / 1e3 + 0.1;
        assert!(
            goodput.wall_seconds < most_seconds,
            "{goodput:?} within {trained_ms} ms"
        );
        goodput
    }
}

impl Training {
    /// `convoy audit` proves the finished job.
    fn audit(&self) {
        let audited = convoy()
            .args(["audit", self.job.as_str(), "--output", "json"])
            .args(["--coordinators", &self.cluster.coordinators.endpoints()])
            .output()
            .unwrap();
        let told = String::from_utf8_lossy(&audited.stderr);
        assert_eq!(audited.status.code(), Some(0), "{told}");
        let audit: serde_json::Value = serde_json::from_slice(&audited.stdout).unwrap();
        assert_eq!(audit["clean"], true, "{audit:#}");
        assert_eq!(audit["proven_epochs"], self.shape.epochs, "{audit:#}");
        assert_eq!(
            audit["proven_samples"],
            self.shape.epochs * IMAGES,
            "{audit:#}"
        );
    }

    /// Flips a bit in the middle of a slice of the newest checkpoint that the job may go back to; returns its step.
    pub(crate) fn damage_newest_checkpoint(&self) -> u64 {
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

fn name(node: u32) -> String {
    format!("n{node}")
}

/// Waits for an agent that was told to end, and for all its processes.
pub(crate) fn is_gone(agent: Run) {
    let ended = agent.wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
}

pub(crate) fn lives(view: &v1::JobView) -> Vec<Life> {
    let workers = view.workers.iter().filter(|worker| worker.pid > 0);
    workers
        .map(|worker| Life {
            worker: worker.worker_id,
            incarnation: worker.incarnation,
            pid: worker.pid,
        })
        .collect()
}

/// Folders whose logs are shown when the test fails: they go with it.
struct ShownOnFailure([PathBuf; 2]);

impl Drop for ShownOnFailure {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for folder in &self.0 {
            for log in harness::files_below(folder) {
                if log.extension().is_some_and(|extension| extension == "log") {
                    let text = fs::read_to_string(folder.join(&log)).unwrap_or_default();
                    let lines: Vec<&str> = text.lines().collect();
                    let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
                    println!("---- {}\n{}", log.display(), last.join("\n"));
                }
            }
        }
    }
}
