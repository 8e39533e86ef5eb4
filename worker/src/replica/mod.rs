//! The thread that owns the model: it takes commands, trains, and tells what happened.
//!
//! **Boundary:** the only thread of a worker that calls libtorch. It blocks in training for as long as its group lasts; what must
//! end that sooner goes through the collective's abort handle, what is to follow lies ready in `next`, never in the queue of commands.

mod announcement;
mod background;
mod batches;
mod benchmark;
mod canary;
mod classes;
mod comparisons;
mod curves;
mod epoch_end;
mod folders;
mod generations;
mod greeting;
mod group;
mod handover;
mod liveness;
mod load;
mod next;
mod progress;
mod reducer;
mod restore;
mod ring;
mod saving;
mod stopwatch;
mod teller;
#[cfg(test)]
mod tests;
mod training;

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use convoy_checkpoint::SliceRecord;
use convoy_collective::{AbortHandle, GpuTimeouts, RingListener, WorkerGpus};
use convoy_common::best::RankingMetric;
use convoy_common::ids::{Attempt, EpochIndex, Generation, Rank, StepIndex, WorkerRef};
use convoy_common::metrics::Metric;
use convoy_common::spec::JobSpec;
use convoy_data::Fingerprint;
use convoy_membership::Input;
use convoy_torch::DeviceType;
use tokio::sync::{mpsc, watch};

use background::Background;
pub(crate) use batches::{BATCHES_AHEAD_PER_SHARD, DATA_THREADS};
pub(crate) use canary::NumericsClass;
pub(crate) use classes::ClassResult;
pub(crate) use comparisons::{ShardComputed, StateHeld};
use epoch_end::EpochEnd;
use folders::Folders;
pub(crate) use group::Group;
pub(crate) use liveness::{Liveness, LivenessSample};
use next::Next;
pub(crate) use next::Plan;
pub(crate) use progress::Progress;
pub(crate) use reducer::{GroupReducer, Lent};
pub(crate) use restore::Checkpoint;
use teller::{Events, Teller, WeakEvents};

use crate::room::Unwritten;

/// Commands come one per membership change; more than this many unanswered ones mean that the other side is broken.
const MAX_COMMANDS: usize = 64;
/// Events come a few per epoch.
const MAX_EVENTS: usize = 64;

/// NCCL lets go of a GPU within a second, if it does.
const GPU_ABORT_LIMIT: Duration = Duration::from_secs(10);

/// What the thread is told.
#[derive(Debug)]
pub(crate) enum Command {
    /// Leave the group, if there is one, and say where you stand.
    Stand { attempt: Attempt },
    /// Build the group of this attempt, and hold the state of its start.
    Join {
        group: Box<Group>,
        abort: AbortHandle,
    },
    /// Train from the start until the job's end or the group's.
    Train {
        attempt: Attempt,
        generation: Generation,
    },
    /// Wait in the next group of this attempt for those that train, and train with them.
    Follow {
        attempt: Attempt,
        generation: Generation,
    },
}

/// What the thread tells.
#[derive(Debug)]
pub(crate) enum Event {
    /// Data and model are loaded; comes first and once.
    Loaded {
        dataset: Fingerprint,
        numerics: NumericsClass,
    },
    /// What came of a command or became of the group, in the words of membership.
    Group(Input<Checkpoint>),
    /// All members evaluated an epoch.
    Evaluated(Box<Evaluated>),
    /// The state after some step.
    StateHeld(StateHeld),
    /// What is made of a data shard about which two members differ.
    ShardComputed(ShardComputed),
    /// The own slice of a checkpoint is durable.
    SliceWritten(WrittenSlice),
    /// The worker can't go on.
    Failed { reason: String },
}

/// What came of an epoch.
#[derive(Debug)]
pub(crate) struct Evaluated {
    /// That of who tells it.
    pub(crate) generation: Generation,
    pub(crate) end: EpochEnd,
    /// All that `end` measured.
    pub(crate) metrics: Vec<Metric>,
    pub(crate) ranking: RankingMetric,
    /// What it made of single classes; one member tells.
    pub(crate) classes: Vec<ClassResult>,
}

/// A slice that is durable.
#[derive(Clone, Debug)]
pub(crate) struct WrittenSlice {
    pub(crate) generation: Generation,
    pub(crate) attempt: Attempt,
    pub(crate) step: StepIndex,
    /// Completed epochs.
    pub(crate) epochs: EpochIndex,
    pub(crate) slice: SliceRecord,
    pub(crate) weights_sha256: [u8; 32],
    pub(crate) folder: PathBuf,
    pub(crate) is_final: bool,
    /// The ranks that each write all of it; none where each rank writes its own slice.
    pub(crate) copy_ranks: Vec<Rank>,
}

/// The handle to the thread.
pub(crate) struct Replica {
    commands: mpsc::Sender<Command>,
    thread: Option<JoinHandle<()>>,
    next: Arc<Next>,
    events: WeakEvents,
}

/// What the thread sends and publishes.
pub(crate) struct Outlets {
    pub(crate) events: mpsc::Receiver<Event>,
    /// The newest progress; written at every step, read when someone wants it.
    pub(crate) progress: watch::Receiver<Progress>,
    /// Where the thread stands at this moment.
    pub(crate) liveness: Arc<Liveness>,
    /// What of a checkpoint can't be written at this moment.
    pub(crate) unwritten: Unwritten,
}

impl Replica {
    /// Starts the thread, which loads the data and builds the model before it takes its first command.
    ///
    /// # Errors
    /// If the thread can't be started.
    pub(crate) fn start(
        spec: JobSpec,
        files: convoy_data::Files,
        me: WorkerRef,
        listener: RingListener,
        processor: DeviceType,
    ) -> std::io::Result<(Self, Outlets)> {
        let (commands, inbox) = mpsc::channel(MAX_COMMANDS);
        let (outbox, events) = mpsc::channel(MAX_EVENTS);
        let (publish, progress) = watch::channel(Progress::default());
        let folders = Folders::new(spec.checkpoints.folder.clone(), me.job.clone());
        let gpus = processor.is_gpu().then(|| {
            WorkerGpus::new(
                spec.training.gpus_per_worker() as usize,
                gpu_limits(spec.elastic.step_timeout_s),
            )
        });
        let liveness = Arc::new(Liveness::default());
        let teller = Teller::new(Events::into(outbox), publish);
        let unwritten = teller.events().unwritten;
        let replica = Self {
            commands,
            thread: None,
            next: Arc::new(Next::new(listener, folders, gpus)),
            events: teller.events().downgrade(),
        };
        let (next, own_liveness) = (Arc::clone(&replica.next), Arc::clone(&liveness));
        let thread = std::thread::Builder::new()
            .name("replica".to_owned())
            .spawn(move || {
                run(
                    (spec, files, me, processor),
                    next,
                    inbox,
                    &teller,
                    own_liveness,
                )
            })?;
        let thread = Some(thread);
        let outlets = Outlets {
            events,
            progress,
            liveness,
            unwritten,
        };
        Ok((Self { thread, ..replica }, outlets))
    }

    /// Queues a command; a thread that ended has said why in an event.
    pub(crate) fn tell(&self, command: Command) {
        if let Err(error) = self.commands.try_send(command) {
            tracing::warn!(%error, "the replica takes no more commands");
        }
    }

    /// Has the next group built on a thread of its own, while training goes on; an event says what came of it. The one before must have
    /// been aborted.
    pub(crate) fn prepare_next(&self, plan: Plan, abort: AbortHandle) {
        let Some(events) = self.events.upgrade() else {
            return tracing::warn!("the replica takes no more groups");
        };
        let next = Arc::clone(&self.next);
        let build = move || events.tell(Event::Group(next.build(plan, &abort)));
        if let Err(error) = Background::spawn("next-group", build) {
            tracing::warn!(%error, "there is no thread to build the next group");
        }
    }

    /// The next group of this attempt is committed as this generation: switch to it as soon as all members hold it.
    pub(crate) fn hold(&self, attempt: Attempt, generation: Generation) {
        self.next.hold(attempt, generation);
    }

    /// Ends the thread and waits for it. The group's abort handle must have been used, or the thread trains on.
    pub(crate) fn end(mut self) {
        drop(self.commands);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the replica thread panicked");
        }
    }
}

/// How long a group of GPUs may take for its parts, where a step has so many seconds.
pub(crate) fn gpu_limits(step_timeout_s: u32) -> GpuTimeouts {
    GpuTimeouts {
        connect: convoy_process::STARTUP_TIMEOUT.get(),
        // Whoever stands still is given up on first.
        operation: 2 * Duration::from_secs(step_timeout_s.into()),
        abort: GPU_ABORT_LIMIT,
        // Its agent starts the next life.
        on_hang: Arc::new(|| {
            if let Err(error) = convoy_process::force_exit_after(Duration::ZERO) {
                tracing::error!(%error, "this worker can't end itself");
            }
        }),
    }
}

fn run(
    (spec, files, me, processor): (JobSpec, convoy_data::Files, WorkerRef, DeviceType),
    next: Arc<Next>,
    mut inbox: mpsc::Receiver<Command>,
    teller: &Teller,
    liveness: Arc<Liveness>,
) {
    let loaded = load::load(Arc::new(spec), &files, me, processor).and_then(|mut loaded| {
        let numerics = canary::numerics_class(&mut loaded)?;
        Ok((loaded, numerics))
    });
    let (mut training, numerics) = match loaded {
        Ok((loaded, numerics)) => (training::Training::new(loaded, next, liveness), numerics),
        Err(error) => {
            return teller.tell(Event::Failed {
                reason: error.to_string(),
            });
        }
    };
    teller.tell(Event::Loaded {
        dataset: training.loaded.splits.fingerprint(),
        numerics,
    });
    while let Some(command) = inbox.blocking_recv() {
        let answer = match command {
            Command::Stand { attempt } => training.stand(attempt),
            Command::Join { group, abort } => training.join(*group, &abort),
            Command::Train {
                attempt,
                generation,
            } => training.train(attempt, generation, teller),
            Command::Follow {
                attempt,
                generation,
            } => training.follow(attempt, generation, teller),
        };
        teller.tell(answer);
    }
    training.curves.finish();
}
