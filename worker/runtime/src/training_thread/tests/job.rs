//! The harness for these tests: [`Job`] plays the coordinator, and [`Worker`] drives a real
//! training thread as its session would.

mod loading;
mod shortcuts;
mod switch;

pub(super) use switch::PlannedGroup;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use convoy_checkpoint::{Digest, FORMAT_VERSION, Manifest};
use convoy_collective::{AbortHandle, RingListener};
use convoy_common::digest::StateDigest;
use convoy_common::ids::{
    Attempt, Generation, Incarnation, JobId, Phase, Position, Rank, StepIndex, WorkerId, WorkerRef,
};
use convoy_common::partition::owned_shards;
use convoy_common::spec::JobSpec;
use convoy_data::synthetic::write_idx_dataset;
use convoy_membership::{Input, Member, MemberList, StartPoint, StateSource};
use convoy_step::report::EvaluationCounts;
use convoy_torch::DeviceType;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};

use crate::training_thread::{
    Checkpoint, Command, Event, GroupSpec, Liveness, LivenessSample, LoadingThread, Progress,
    ShardDigestReport, StateDigestReport, TrainingOutputs, TrainingThread, WrittenSlice,
};

pub(super) const EPOCHS: u32 = 12;
pub(super) const STEPS_PER_EPOCH: u64 = 5;
pub(super) const CHECKPOINT_EPOCHS: u32 = 8;
const DATA_SHARDS: u32 = 5;
/// Only a hang takes this long.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The position and state digest of a stopped worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WorkerState {
    pub(super) position: Position,
    state_digest: StateDigest,
}

/// The results that must be identical between runs.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct JobResult {
    state_digest: StateDigest,
    weights_sha256: [u8; 32],
    /// By step: samples, correct predictions, and the bits of loss and macro F1.
    evaluations: BTreeMap<u64, [u64; 4]>,
}

impl JobResult {
    /// Drops the evaluations before `step`, which workers restored at that step never see.
    pub(super) fn since(mut self, step: StepIndex) -> Self {
        self.evaluations = self.evaluations.split_off(&step.0);
        self
    }
}

#[derive(Clone, Debug)]
pub(super) struct FormedGroup {
    pub(super) attempt: Attempt,
    /// The group's starting position.
    pub(super) position: Position,
    pub(super) receivers: Vec<Rank>,
}

/// Everything that a coordinator knows of a job.
pub(super) struct Job {
    folder: TempDir,
    spec: JobSpec,
    runtime: Runtime,
    attempts: u64,
    generation: u64,
    incarnations: u64,
    device_type: DeviceType,
}

impl Job {
    /// A job with every feature that could make members diverge: unevenly divided shards,
    /// augmentation, dropout, BatchNorm, momentum, clipping and EMA.
    pub(super) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        write_idx_dataset(folder.path(), 203, 61, 12, 4, 7).unwrap();
        let path = |name: &str| format!("{:?}", folder.path().join(name));
        let text = format!(
            "name = \"tiny\"\n[model]\nname = \"small_cnn\"\nclasses = 4\ndropout = 0.2\n[data]\nformat = \"idx\"\n\
             train_images = {}\ntrain_labels = {}\ntest_images = {}\ntest_labels = {}\nmean = [0.25]\nstd = [0.25]\n\
             [data.augment]\ncrop_padding = 2\nflip = true\n\
             [training]\nepochs = {EPOCHS}\nglobal_batch = 41\ndata_shards = {DATA_SHARDS}\nreproducibility = \"bitwise\"\n\
             [optimizer]\nname = \"sgd\"\nlearning_rate = 0.05\nmomentum = 0.9\nnesterov = true\nweight_decay = 5e-4\nclip_norm = 0.5\n\
             ema_decay = 0.9\n[elastic]\nmin_workers = 1\nmax_workers = 5\n\
             [checkpoints]\nfolder = {}\nevery_epochs = {CHECKPOINT_EPOCHS}\n\
             [checks]\ndigest_every_steps = 2\nrecompute_every_steps = 3\n",
            path("train-images-idx3-ubyte"),
            path("train-labels-idx1-ubyte"),
            path("t10k-images-idx3-ubyte"),
            path("t10k-labels-idx1-ubyte"),
            path("checkpoints"),
        );
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        Self {
            spec: JobSpec::parse(&text, "tiny.toml").unwrap_or_else(|error| panic!("{error}")),
            folder,
            runtime: runtime.unwrap(),
            attempts: 0,
            generation: 0,
            incarnations: 0,
            device_type: DeviceType::Cpu,
        }
    }

    /// Makes the workers use the test process's GPU.
    pub(super) fn on_gpus(self) -> Self {
        Self {
            device_type: DeviceType::Gpu,
            ..self
        }
    }

    /// Starts a worker and waits until it has loaded.
    pub(super) fn worker(&mut self, id: u32) -> Worker {
        let mut worker = self.unloaded_worker(id);
        worker.wait_until_loaded();
        worker
    }

    /// Starts a worker whose training images each differ in one pixel.
    pub(super) fn worker_with_corrupt_images(&mut self, id: u32) -> Worker {
        let path = |name: &str| self.folder.path().join(name);
        let mut bytes = std::fs::read(path("train-images-idx3-ubyte")).unwrap();
        // The header has 16 bytes, an image 12 x 12.
        for image in bytes[16..].chunks_mut(144) {
            image[78] ^= 1;
        }
        std::fs::write(path("spoilt-images"), bytes).unwrap();
        let corrupt_spec = self.spec.to_json().unwrap();
        let corrupt_spec = corrupt_spec.replace("train-images-idx3-ubyte", "spoilt-images");
        let original_spec =
            std::mem::replace(&mut self.spec, serde_json::from_str(&corrupt_spec).unwrap());
        let worker = self.worker(id);
        self.spec = original_spec;
        worker
    }

    /// Starts a worker without waiting for it to load.
    pub(super) fn unloaded_worker(&mut self, id: u32) -> Worker {
        self.incarnations += 1;
        let me = WorkerRef {
            job: JobId::try_from("tiny-1".to_owned()).unwrap(),
            worker: WorkerId(id),
            incarnation: Incarnation(self.incarnations),
        };
        let listener = RingListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let address = listener.local_addr();
        let (loading, outputs) = LoadingThread::start(
            self.spec.clone(),
            Default::default(),
            Arc::new(convoy_graph::GraphLoader(self.device_type)),
        )
        .unwrap();
        let training_thread = loading.assign(me.clone(), listener);
        let TrainingOutputs {
            events,
            progress,
            liveness,
            write_errors: _,
        } = outputs;
        Worker {
            me,
            address,
            training_thread,
            events,
            progress,
            liveness,
            runtime: self.runtime.handle().clone(),
            aborts: Vec::new(),
            is_loaded: false,
            is_joiner: false,
            entered: Vec::new(),
            next_groups: Vec::new(),
            evaluations: Vec::new(),
            slices: Vec::new(),
            states: Vec::new(),
            computed: Vec::new(),
        }
    }

    /// Starts a new attempt: stops all workers and returns their states.
    pub(super) fn stop(&mut self, workers: &mut [Worker]) -> Vec<WorkerState> {
        self.attempts += 1;
        let attempt = self.attempt();
        for worker in workers.iter_mut() {
            worker.abort(&format!("attempt {attempt} begins"));
            worker.training_thread.send(Command::Stop { attempt });
        }
        workers
            .iter_mut()
            .map(|worker| worker.wait_for_state(attempt))
            .collect()
    }

    fn attempt(&self) -> Attempt {
        Attempt {
            term: 1,
            counter: self.attempts,
        }
    }

    /// The group spec for each worker, starting from the furthest position of any.
    pub(super) fn groups(
        &self,
        workers: &[Worker],
        worker_state: &[WorkerState],
        state: StateSource<Checkpoint>,
    ) -> Vec<GroupSpec> {
        let world = workers.len() as u32;
        let members: Vec<_> = workers
            .iter()
            .zip(0..)
            .map(|(worker, rank)| Member {
                worker: worker.me.clone(),
                rank: Rank(rank),
                data_address: worker.address.to_string(),
                shards: owned_shards(DATA_SHARDS, world, Rank(rank)),
            })
            .collect();
        let furthest = worker_state
            .iter()
            .map(|worker_state| worker_state.position)
            .max();
        let Position { step, phase, .. } = furthest.unwrap();
        let start = StartPoint {
            parent: Generation(self.generation),
            step,
            phase,
            state,
        };
        let group = |own_index| GroupSpec {
            attempt: self.attempt(),
            members: MemberList::complete(members.clone()),
            own_index,
            start: start.clone(),
        };
        (0..workers.len())
            .map(group)
            .map(shortcuts::narrow_group)
            .collect()
    }

    /// Stops the workers and connects them in a new group with the furthest worker's state.
    pub(super) fn prepare(&mut self, workers: &mut [Worker]) -> FormedGroup {
        let worker_state = self.stop(workers);
        let furthest = worker_state
            .iter()
            .max_by_key(|worker_state| worker_state.position);
        let winner = *furthest.unwrap();
        let (holders, receivers): (Vec<_>, Vec<_>) = (0..)
            .map(Rank)
            .zip(&worker_state)
            .partition(|(_, worker_state)| **worker_state == winner);
        let receivers: Vec<Rank> = receivers.into_iter().map(|(rank, _)| rank).collect();
        let state = if receivers.is_empty() {
            StateSource::AllMembers
        } else {
            StateSource::Members {
                source: holders[0].0,
                receivers: receivers.clone(),
            }
        };
        let groups = self.groups(workers, &worker_state, state);
        let digest = join_all(workers, groups);
        assert_eq!(digest, winner.state_digest);
        FormedGroup {
            attempt: self.attempt(),
            position: winner.position,
            receivers,
        }
    }

    /// Prepares a group and starts training.
    pub(super) fn form(&mut self, workers: &mut [Worker]) -> FormedGroup {
        let formed = self.prepare(workers);
        self.start_training(workers);
        formed
    }

    /// Restores a checkpoint and starts training.
    pub(super) fn restore(
        &mut self,
        workers: &mut [Worker],
        checkpoint: &Checkpoint,
    ) -> FormedGroup {
        let formed = self.prepare_restored(workers, checkpoint);
        self.start_training(workers);
        formed
    }

    /// Restores a checkpoint without starting to train.
    pub(super) fn prepare_restored(
        &mut self,
        workers: &mut [Worker],
        checkpoint: &Checkpoint,
    ) -> FormedGroup {
        let states = self.stop(workers);
        let state = StateSource::Checkpoint {
            source: Rank(0),
            checkpoint: checkpoint.clone(),
        };
        // The generation of the restore itself.
        self.generation += 1;
        let groups = self.groups(workers, &states, state);
        join_all(workers, groups);
        FormedGroup {
            attempt: self.attempt(),
            position: Position {
                generation: Generation(self.generation),
                step: checkpoint.manifest.step,
                phase: Phase::Evaluate,
            },
            receivers: Vec::new(),
        }
    }

    pub(super) fn start_training(&mut self, workers: &mut [Worker]) {
        self.generation += 1;
        for worker in workers {
            worker.training_thread.send(Command::Train {
                attempt: self.attempt(),
                generation: Generation(self.generation),
            });
        }
    }

    /// Waits for training to finish, and asserts that all workers have the same result.
    pub(super) fn finish(&mut self, workers: &mut [Worker]) -> JobResult {
        for worker in workers.iter_mut() {
            let event = worker.next_event();
            let Event::Membership(Input::TrainingDone { position, .. }) = event else {
                panic!("{event:?} instead of the end")
            };
            let last = StepIndex(u64::from(EPOCHS) * STEPS_PER_EPOCH);
            assert_eq!((position.step, position.phase), (last, Phase::Finish));
        }
        let evaluations = workers.iter().flat_map(Worker::evaluations).collect();
        let reported: BTreeSet<_> = workers.iter().flat_map(Worker::evaluations).collect();
        let slices = workers.iter().map(|worker| worker.slices.last().unwrap());
        let weights: BTreeSet<_> = slices.map(|slice| slice.weights_sha256).collect();
        let states = self.stop(workers);
        assert!(states.iter().all(|other| *other == states[0]));
        let result = JobResult {
            state_digest: states[0].state_digest,
            weights_sha256: *weights.first().unwrap(),
            evaluations,
        };
        assert_eq!(weights.len(), 1, "everyone says the same of the weights");
        assert_eq!(
            reported.len(),
            result.evaluations.len(),
            "and of the evaluations"
        );
        result
    }

    /// The checkpoints written by the generation that trained to the end.
    pub(super) fn checkpoints(&self, workers: &[Worker]) -> Vec<Checkpoint> {
        let steps: BTreeSet<_> = workers[0].slices.iter().map(|slice| slice.step).collect();
        let checkpoint = |step: StepIndex| {
            let slice_at_step = |worker: &Worker| {
                let mut slices = worker.slices.iter();
                slices.rfind(|slice| slice.step == step).cloned().unwrap()
            };
            let slices: Vec<WrittenSlice> = workers.iter().map(slice_at_step).collect();
            let first = slices[0].clone();
            let manifest = Manifest {
                format_version: FORMAT_VERSION,
                job: workers[0].me.job.clone(),
                step,
                epoch: first.epochs,
                generation: first.generation,
                attempt: first.attempt,
                slices: slices.into_iter().map(|written| written.slice).collect(),
                weights_sha256: Digest(first.weights_sha256),
                is_final: first.is_final,
                holders: Vec::new(),
            };
            let folder = first.folder;
            assert!(folder.starts_with(self.folder.path()));
            Checkpoint { manifest, folder }
        };
        steps.into_iter().map(checkpoint).collect()
    }
}

/// Joins all workers to a group. Returns their common state digest.
pub(super) fn join_all(workers: &mut [Worker], groups: Vec<GroupSpec>) -> StateDigest {
    for (worker, group) in workers.iter_mut().zip(groups) {
        worker.join(group);
    }
    let joined = |worker: &mut Worker| {
        let event = worker.next_event();
        let Event::Membership(Input::CollectiveBuilt { state_digest, .. }) = event else {
            panic!("{event:?} instead of a group")
        };
        state_digest
    };
    let digests: Vec<StateDigest> = workers.iter_mut().map(joined).collect();
    assert!(digests.iter().all(|digest| *digest == digests[0]));
    digests[0]
}

/// A training thread and the events received from it.
pub(super) struct Worker {
    me: WorkerRef,
    address: SocketAddr,
    training_thread: TrainingThread,
    events: mpsc::Receiver<Event>,
    progress: watch::Receiver<Progress>,
    liveness: Arc<Liveness>,
    runtime: tokio::runtime::Handle,
    /// The abort handles of all groups since the last stop.
    aborts: Vec<AbortHandle>,
    is_loaded: bool,
    /// Whether the worker had no group when the next one was built.
    is_joiner: bool,
    /// The generations that the worker entered, with their starting steps.
    pub(super) entered: Vec<(Generation, StepIndex)>,
    /// The results of building next groups alongside the running one.
    next_groups: Vec<Input<Checkpoint>>,
    evaluations: Vec<(StepIndex, EvaluationCounts)>,
    pub(super) slices: Vec<WrittenSlice>,
    pub(super) states: Vec<StateDigestReport>,
    pub(super) computed: Vec<ShardDigestReport>,
}

impl Worker {
    /// Waits until the training thread blocks on the other members of the planned group.
    pub(super) fn wait_until_blocked(&self, planned: PlannedGroup) -> LivenessSample {
        let started_at = Instant::now();
        loop {
            let sample = self.liveness.sample();
            let is_blocked = |sample: &LivenessSample| {
                sample.waits_for_others && sample.position.generation == planned.generation
            };
            if let Some(sample) = sample.filter(is_blocked) {
                return sample;
            }
            assert!(started_at.elapsed() < TIMEOUT, "{sample:?}");
            std::thread::yield_now();
        }
    }

    fn wait_until_loaded(&mut self) {
        while !self.is_loaded {
            self.receive_event();
        }
    }

    /// Receives one event. Informational events are recorded; others are returned.
    fn receive_event(&mut self) -> Option<Event> {
        let event = self.events.recv();
        let result = self
            .runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, event).await });
        match result.unwrap().unwrap() {
            Event::Loaded { .. } => self.is_loaded = true,
            Event::Evaluated(evaluated) => {
                let end = evaluated.end;
                self.evaluations.push((end.step, end.counts));
            }
            Event::SliceWritten(slice) => self.slices.push(slice),
            Event::StateDigest(held) => self.states.push(held),
            Event::ShardDigest(computed) => self.computed.push(computed),
            Event::NotFinite(diagnosis) => panic!("{diagnosis}"),
            Event::Profiled(_) => panic!("no profile was requested"),
            Event::SaveStarted | Event::StateSaved(_) => panic!("no save was requested"),
            Event::AwaitsSave => {}
            Event::Membership(Input::Entered {
                generation, start, ..
            }) => self.entered.push((generation, start)),
            Event::Membership(next @ (Input::NextBuilt { .. } | Input::NextFailed { .. })) => {
                self.next_groups.push(next);
            }
            event @ (Event::Membership(_) | Event::Failed(_) | Event::ScriptFailed(_)) => {
                return Some(event);
            }
        }
        None
    }

    /// The next event that is not merely informational.
    pub(super) fn next_event(&mut self) -> Event {
        loop {
            if let Some(event) = self.receive_event() {
                return event;
            }
        }
    }

    /// Waits for the reply to a stop, skipping events from the old group.
    fn wait_for_state(&mut self, attempt: Attempt) -> WorkerState {
        loop {
            let event = self.next_event();
            if let Event::Failed(failure) = event {
                panic!("{failure}");
            }
            if let Event::Membership(Input::WorkerState {
                attempt: reported_attempt,
                position,
                state_digest,
                ..
            }) = event
                && reported_attempt == attempt
            {
                return WorkerState {
                    position,
                    state_digest,
                };
            }
        }
    }

    pub(super) fn join(&mut self, group: GroupSpec) {
        let abort = self.new_abort();
        self.training_thread.send(Command::Join {
            group: Box::new(group),
            abort,
        });
    }

    fn new_abort(&mut self) -> AbortHandle {
        let abort = AbortHandle::new();
        self.aborts.push(abort.clone());
        abort
    }

    /// Aborts all of the worker's groups.
    fn abort(&mut self, reason: &str) {
        for abort in self.aborts.drain(..) {
            abort.abort(reason);
        }
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress.borrow().clone()
    }

    pub(super) fn step(&self) -> u64 {
        self.progress().position.step.0
    }

    pub(super) fn wait_for_step(&mut self, step: u64) {
        self.wait_for(|progress| progress.position.step.0 >= step);
    }

    /// Waits for `phase` at a step after the current one.
    pub(super) fn wait_for_phase(&mut self, phase: Phase) {
        let current_step = self.step();
        self.wait_for(|progress| {
            progress.position.step.0 > current_step && progress.position.phase == phase
        });
    }

    fn wait_for(&mut self, reached: impl FnMut(&Progress) -> bool) {
        let (runtime, waiting) = (self.runtime.clone(), self.progress.wait_for(reached));
        let result = runtime.block_on(async { tokio::time::timeout(TIMEOUT, waiting).await });
        result.unwrap().unwrap();
    }

    fn evaluations(&self) -> impl Iterator<Item = (u64, [u64; 4])> {
        self.evaluations.iter().map(|(step, counts)| {
            let [loss, f1] = [counts.loss, counts.metrics[0]].map(f64::to_bits);
            (step.0, [counts.samples, counts.correct, loss, f1])
        })
    }

    /// Simulates a crash: closes the worker's connections and discards its events.
    pub(super) fn kill(mut self) {
        self.abort("killed");
        drop(self.events);
        self.training_thread.shut_down();
    }
}
