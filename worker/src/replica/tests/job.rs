//! A job, and its workers without their sessions.

mod loading;
mod switch;

pub(super) use switch::Planned;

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
use convoy_membership::{Input, Member, StartPoint, StateSource};
use convoy_torch::DeviceType;
use convoy_training::EvaluationCounts;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};

use crate::replica::{
    Checkpoint, Command, Event, Group, Liveness, LivenessSample, Outlets, Progress, Replica,
    ShardComputed, StateHeld, WrittenSlice,
};

pub(super) const EPOCHS: u32 = 12;
pub(super) const STEPS_PER_EPOCH: u64 = 5;
pub(super) const CHECKPOINT_EPOCHS: u32 = 8;
const DATA_SHARDS: u32 = 5;
/// Only a hang takes so long.
const PATIENCE: Duration = Duration::from_secs(120);

/// Where a worker stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WorkerState {
    pub(super) position: Position,
    state_digest: StateDigest,
}

/// How a job ends.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct End {
    state_digest: StateDigest,
    weights_sha256: [u8; 32],
    /// By step, as samples, right answers and the bits of loss and macro F1.
    evaluations: BTreeMap<u64, [u64; 4]>,
}

impl End {
    /// As of those who came in the end of an epoch.
    pub(super) fn from(mut self, step: StepIndex) -> Self {
        self.evaluations = self.evaluations.split_off(&step.0);
        self
    }
}

/// A group that was formed.
#[derive(Clone, Debug)]
pub(super) struct Formed {
    pub(super) attempt: Attempt,
    /// Where it starts.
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
    processor: DeviceType,
}

impl Job {
    /// With all in play that could tell members apart: shards that nobody has equally many of, augmentation, dropout, BatchNorm,
    /// momentum, clipping, an average.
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
            processor: DeviceType::Cpu,
        }
    }

    /// Its workers compute on the GPU of the test's process.
    pub(super) fn on_gpus(self) -> Self {
        Self {
            processor: DeviceType::Gpu,
            ..self
        }
    }

    /// A new process that has loaded.
    pub(super) fn worker(&mut self, id: u32) -> Worker {
        let mut worker = self.unloaded_worker(id);
        worker.wait_until_loaded();
        worker
    }

    /// The same where one pixel of every training image is another one.
    pub(super) fn worker_with_spoilt_images(&mut self, id: u32) -> Worker {
        let path = |name: &str| self.folder.path().join(name);
        let mut bytes = std::fs::read(path("train-images-idx3-ubyte")).unwrap();
        // The header has 16 bytes, an image 12 x 12.
        for image in bytes[16..].chunks_mut(144) {
            image[78] ^= 1;
        }
        std::fs::write(path("spoilt-images"), bytes).unwrap();
        let spoilt = self.spec.to_json().unwrap();
        let spoilt = spoilt.replace("train-images-idx3-ubyte", "spoilt-images");
        let whole = std::mem::replace(&mut self.spec, serde_json::from_str(&spoilt).unwrap());
        let worker = self.worker(id);
        self.spec = whole;
        worker
    }

    /// A new process that may still be loading.
    pub(super) fn unloaded_worker(&mut self, id: u32) -> Worker {
        self.incarnations += 1;
        let me = WorkerRef {
            job: JobId::try_from("tiny-1".to_owned()).unwrap(),
            worker: WorkerId(id),
            incarnation: Incarnation(self.incarnations),
        };
        let listener = RingListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let address = listener.local_addr();
        let (replica, outlets) = Replica::start(
            self.spec.clone(),
            Default::default(),
            me.clone(),
            listener,
            self.processor,
        )
        .unwrap();
        let Outlets {
            events,
            progress,
            liveness,
            unwritten: _,
        } = outlets;
        Worker {
            me,
            address,
            replica,
            events,
            progress,
            liveness,
            runtime: self.runtime.handle().clone(),
            aborts: Vec::new(),
            is_loaded: false,
            follows: false,
            entered: Vec::new(),
            next_groups: Vec::new(),
            evaluations: Vec::new(),
            slices: Vec::new(),
            states: Vec::new(),
            computed: Vec::new(),
        }
    }

    /// Begins an attempt: everyone leaves what it does and says where it stands.
    pub(super) fn stop(&mut self, workers: &mut [Worker]) -> Vec<WorkerState> {
        self.attempts += 1;
        let attempt = self.attempt();
        for worker in workers.iter_mut() {
            worker.abort(&format!("attempt {attempt} begins"));
            worker.replica.tell(Command::Stand { attempt });
        }
        workers
            .iter_mut()
            .map(|worker| worker.worker_state(attempt))
            .collect()
    }

    fn attempt(&self) -> Attempt {
        Attempt {
            term: 1,
            counter: self.attempts,
        }
    }

    /// What each of the workers is told to build, to start where the first of those stand who are furthest.
    pub(super) fn groups(
        &self,
        workers: &[Worker],
        worker_state: &[WorkerState],
        state: StateSource<Checkpoint>,
    ) -> Vec<Group> {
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
        let group = |own| Group {
            attempt: self.attempt(),
            members: members.clone(),
            own,
            start: start.clone(),
        };
        (0..workers.len()).map(group).collect()
    }

    /// Stop, and a group that stands and holds the state of those who are furthest.
    pub(super) fn prepare(&mut self, workers: &mut [Worker]) -> Formed {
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
        let digest = build(workers, groups);
        assert_eq!(digest, winner.state_digest);
        Formed {
            attempt: self.attempt(),
            position: winner.position,
            receivers,
        }
    }

    /// The same, and all train.
    pub(super) fn form(&mut self, workers: &mut [Worker]) -> Formed {
        let formed = self.prepare(workers);
        self.go(workers);
        formed
    }

    /// All train from a checkpoint.
    pub(super) fn restore(&mut self, workers: &mut [Worker], checkpoint: &Checkpoint) -> Formed {
        let formed = self.prepare_restored(workers, checkpoint);
        self.go(workers);
        formed
    }

    /// The same, and nobody trains yet.
    pub(super) fn prepare_restored(
        &mut self,
        workers: &mut [Worker],
        checkpoint: &Checkpoint,
    ) -> Formed {
        let worker_state = self.stop(workers);
        let state = StateSource::Checkpoint {
            source: Rank(0),
            checkpoint: checkpoint.clone(),
        };
        // The generation of the restore itself.
        self.generation += 1;
        let groups = self.groups(workers, &worker_state, state);
        build(workers, groups);
        Formed {
            attempt: self.attempt(),
            position: Position {
                generation: Generation(self.generation),
                step: checkpoint.manifest.step,
                phase: Phase::Evaluate,
            },
            receivers: Vec::new(),
        }
    }

    pub(super) fn go(&mut self, workers: &mut [Worker]) {
        self.generation += 1;
        for worker in workers {
            worker.replica.tell(Command::Train {
                attempt: self.attempt(),
                generation: Generation(self.generation),
            });
        }
    }

    /// Waits until everyone has trained everything; all end alike.
    pub(super) fn finish(&mut self, workers: &mut [Worker]) -> End {
        for worker in workers.iter_mut() {
            let event = worker.next();
            let Event::Group(Input::TrainingDone { position, .. }) = event else {
                panic!("{event:?} instead of the end")
            };
            let last = StepIndex(u64::from(EPOCHS) * STEPS_PER_EPOCH);
            assert_eq!((position.step, position.phase), (last, Phase::Finish));
        }
        let evaluations = workers.iter().flat_map(Worker::evaluations).collect();
        let told: BTreeSet<_> = workers.iter().flat_map(Worker::evaluations).collect();
        let slices = workers.iter().map(|worker| worker.slices.last().unwrap());
        let weights: BTreeSet<_> = slices.map(|slice| slice.weights_sha256).collect();
        let worker_state = self.stop(workers);
        assert!(worker_state.iter().all(|other| *other == worker_state[0]));
        let end = End {
            state_digest: worker_state[0].state_digest,
            weights_sha256: *weights.first().unwrap(),
            evaluations,
        };
        assert_eq!(weights.len(), 1, "everyone says the same of the weights");
        assert_eq!(told.len(), end.evaluations.len(), "and of the evaluations");
        end
    }

    /// Those that the workers wrote in the generation that trained to the end.
    pub(super) fn checkpoints(&self, workers: &[Worker]) -> Vec<Checkpoint> {
        let steps: BTreeSet<_> = workers[0].slices.iter().map(|slice| slice.step).collect();
        let checkpoint = |step: StepIndex| {
            let of_step = |worker: &Worker| {
                let mut slices = worker.slices.iter();
                slices.rfind(|slice| slice.step == step).cloned().unwrap()
            };
            let slices: Vec<WrittenSlice> = workers.iter().map(of_step).collect();
            let one = slices[0].clone();
            let manifest = Manifest {
                format_version: FORMAT_VERSION,
                job: workers[0].me.job.clone(),
                step,
                epoch: one.epochs,
                generation: one.generation,
                attempt: one.attempt,
                slices: slices.into_iter().map(|written| written.slice).collect(),
                weights_sha256: Digest(one.weights_sha256),
                is_final: one.is_final,
                holders: Vec::new(),
            };
            let folder = one.folder;
            assert!(folder.starts_with(self.folder.path()));
            Checkpoint { manifest, folder }
        };
        steps.into_iter().map(checkpoint).collect()
    }
}

/// Builds a group; the digest of the state that all of it hold.
fn build(workers: &mut [Worker], groups: Vec<Group>) -> StateDigest {
    for (worker, group) in workers.iter_mut().zip(groups) {
        worker.join(group);
    }
    let joined = |worker: &mut Worker| {
        let event = worker.next();
        let Event::Group(Input::CollectiveBuilt { state_digest, .. }) = event else {
            panic!("{event:?} instead of a group")
        };
        state_digest
    };
    let digests: Vec<StateDigest> = workers.iter_mut().map(joined).collect();
    assert!(digests.iter().all(|digest| *digest == digests[0]));
    digests[0]
}

/// A process, as its session would hold it.
pub(super) struct Worker {
    me: WorkerRef,
    address: SocketAddr,
    replica: Replica,
    events: mpsc::Receiver<Event>,
    progress: watch::Receiver<Progress>,
    liveness: Arc<Liveness>,
    runtime: tokio::runtime::Handle,
    /// Of all its groups since it was stopped.
    aborts: Vec<AbortHandle>,
    is_loaded: bool,
    /// It had no group when the next one was built.
    follows: bool,
    /// The generations that it trained, with their starts.
    pub(super) entered: Vec<(Generation, StepIndex)>,
    /// What came of the groups that were built beside the running one.
    next_groups: Vec<Input<Checkpoint>>,
    evaluations: Vec<(StepIndex, EvaluationCounts)>,
    pub(super) slices: Vec<WrittenSlice>,
    pub(super) states: Vec<StateHeld>,
    pub(super) computed: Vec<ShardComputed>,
}

impl Worker {
    /// Where its thread is once it waits for the others of this group.
    pub(super) fn wait_until_it_waits(&self, planned: Planned) -> LivenessSample {
        let began = Instant::now();
        loop {
            let sample = self.liveness.now();
            let waits = |sample: &LivenessSample| {
                sample.waits_for_others && sample.position.generation == planned.generation
            };
            if let Some(sample) = sample.filter(waits) {
                return sample;
            }
            assert!(began.elapsed() < PATIENCE, "{sample:?}");
            std::thread::yield_now();
        }
    }

    fn wait_until_loaded(&mut self) {
        while !self.is_loaded {
            self.hear();
        }
    }

    /// One event; facts are kept.
    fn hear(&mut self) -> Option<Event> {
        let event = self.events.recv();
        let heard = self
            .runtime
            .block_on(async { tokio::time::timeout(PATIENCE, event).await });
        match heard.unwrap().unwrap() {
            Event::Loaded { .. } => self.is_loaded = true,
            Event::Evaluated(evaluated) => {
                let end = evaluated.end;
                self.evaluations.push((end.step, end.counts));
            }
            Event::SliceWritten(slice) => self.slices.push(slice),
            Event::StateHeld(held) => self.states.push(held),
            Event::ShardComputed(computed) => self.computed.push(computed),
            Event::Group(Input::Entered {
                generation, start, ..
            }) => self.entered.push((generation, start)),
            Event::Group(next @ (Input::NextBuilt { .. } | Input::NextFailed { .. })) => {
                self.next_groups.push(next);
            }
            event @ (Event::Group(_) | Event::Failed { .. }) => return Some(event),
        }
        None
    }

    /// The next event that is no fact.
    pub(super) fn next(&mut self) -> Event {
        loop {
            if let Some(event) = self.hear() {
                return event;
            }
        }
    }

    /// Its answer to a stop; what its old group came to is passed over.
    fn worker_state(&mut self, attempt: Attempt) -> WorkerState {
        loop {
            let event = self.next();
            if let Event::Failed { reason } = event {
                panic!("{reason}");
            }
            if let Event::Group(Input::WorkerState {
                attempt: asked,
                position,
                state_digest,
                ..
            }) = event
                && asked == attempt
            {
                return WorkerState {
                    position,
                    state_digest,
                };
            }
        }
    }

    pub(super) fn join(&mut self, group: Group) {
        let abort = self.new_abort();
        self.replica.tell(Command::Join {
            group: Box::new(group),
            abort,
        });
    }

    fn new_abort(&mut self) -> AbortHandle {
        let abort = AbortHandle::new();
        self.aborts.push(abort.clone());
        abort
    }

    /// Ends all its groups.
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

    /// In a position that it has not reached yet.
    pub(super) fn wait_for_phase(&mut self, phase: Phase) {
        let seen = self.step();
        self.wait_for(|progress| {
            progress.position.step.0 > seen && progress.position.phase == phase
        });
    }

    fn wait_for(&mut self, reached: impl FnMut(&Progress) -> bool) {
        let (runtime, waiting) = (self.runtime.clone(), self.progress.wait_for(reached));
        let waited = runtime.block_on(async { tokio::time::timeout(PATIENCE, waiting).await });
        waited.unwrap().unwrap();
    }

    fn evaluations(&self) -> impl Iterator<Item = (u64, [u64; 4])> {
        self.evaluations.iter().map(|(step, counts)| {
            let [loss, f1] = [counts.loss, counts.metrics[0]].map(f64::to_bits);
            (step.0, [counts.samples, counts.correct, loss, f1])
        })
    }

    /// Its connections close, and nothing of it is heard any more.
    pub(super) fn kill(mut self) {
        self.abort("killed");
        drop(self.events);
        self.replica.end();
    }
}
