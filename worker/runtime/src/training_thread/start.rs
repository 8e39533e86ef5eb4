//! Starts the training thread. It loads the job, learns which worker it is, and then executes
//! commands. A standby may wait long between the first two.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use convoy_collective::{GpuTimeouts, RingListener, WorkerGpus};
use convoy_common::ids::WorkerRef;
use convoy_common::spec::JobSpec;
use convoy_data::Files;
use convoy_engine::EngineLoader;
use tokio::sync::{mpsc, oneshot, watch};

use super::events::{EventQueue, EventSender, WeakEventQueue};
use super::folders::FolderDetector;
use super::load::LoadedJob;
use super::next_group::GroupBuilder;
use super::profiling::{ProfileRequests, Profiler};
use super::training::Training;
use super::{
    Command, Event, Liveness, Progress, TrainingOutputs, TrainingThread, assertions, gpu_timeouts,
};
use crate::failure::diagnose_panic;

/// There is one command per membership change, so a longer backlog indicates a bug.
const MAX_COMMANDS: usize = 64;
/// There are only a few events per epoch.
const MAX_EVENTS: usize = 64;

/// A training thread that does not know its worker yet.
pub(crate) struct LoadingThread {
    commands: mpsc::Sender<Command>,
    thread: JoinHandle<()>,
    events: WeakEventQueue,
    profile_requests: ProfileRequests,
    identity: oneshot::Sender<(WorkerRef, Arc<GroupBuilder>)>,
    spec: JobSpec,
    gpus: Option<Arc<WorkerGpus>>,
}

impl LoadingThread {
    /// Starts the thread, which loads the data and builds the model. If that fails, it sends an
    /// event and ends.
    ///
    /// # Errors
    /// If the thread can't be started.
    pub(crate) fn start(
        spec: JobSpec,
        files: Files,
        loader: Arc<dyn EngineLoader>,
    ) -> std::io::Result<(Self, TrainingOutputs)> {
        let (commands, command_receiver) = mpsc::channel(MAX_COMMANDS);
        let (event_sender, events) = mpsc::channel(MAX_EVENTS);
        let (progress_sender, progress) = watch::channel(Progress::default());
        let (identity, identity_receiver) = oneshot::channel();
        let gpus = loader.is_on_gpu().then(|| worker_gpus(&spec, &files));
        let liveness = Arc::new(Liveness::new(files.is_streamed()));
        let sender = EventSender::new(EventQueue::new(event_sender), progress_sender);
        let outputs = TrainingOutputs {
            events,
            progress,
            liveness: Arc::clone(&liveness),
            write_errors: sender.events().write_errors,
        };
        let events = sender.events().downgrade();
        if loader.is_on_gpu() {
            assertions::watch(events.clone());
        }
        let profile_requests = ProfileRequests::default();
        let requests = profile_requests.clone();
        let profiler = Profiler::new(requests, Arc::clone(&loader), Arc::clone(&liveness));
        let (runner, own_spec) = (Arc::clone(&loader), spec.clone());
        let body = move || {
            report_panic(&sender, || {
                let loaded = match LoadedJob::load(own_spec, &files, &*loader) {
                    Ok(loaded) => loaded,
                    Err(error) => return sender.send(assertions::review(error.into())),
                };
                if let Ok((me, builder)) = identity_receiver.blocking_recv() {
                    let training = Training::new(loaded, me, builder, liveness, profiler);
                    run(training, command_receiver, &sender);
                }
            });
        };
        let thread = std::thread::Builder::new()
            .name("training".to_owned())
            // The loader chooses where `body` runs: a script's loader moves it to Python's main
            // thread.
            .spawn(move || runner.run(Box::new(body)))?;
        let loading = Self {
            commands,
            thread,
            events,
            profile_requests,
            identity,
            spec,
            gpus,
        };
        Ok((loading, outputs))
    }

    /// Once it has loaded the job, the thread reports that and takes commands as the worker `me`.
    pub(crate) fn assign(self, me: WorkerRef, listener: RingListener) -> TrainingThread {
        let folder_detector = FolderDetector::new(self.spec.checkpoints.folder, me.job.clone());
        let builder = Arc::new(GroupBuilder::new(listener, folder_detector, self.gpus));
        // If the thread has ended, it has reported why.
        let _ = self.identity.send((me, Arc::clone(&builder)));
        TrainingThread {
            commands: self.commands,
            thread: Some(self.thread),
            builder,
            events: self.events,
            profile_requests: self.profile_requests,
        }
    }
}

fn worker_gpus(spec: &JobSpec, files: &Files) -> Arc<WorkerGpus> {
    let timeouts = GpuTimeouts {
        // With streamed data a rank may lag for any time. The coordinator, and not a timeout here,
        // then tells a wait for the store from a deadlock.
        allows_lag: files.is_streamed(),
        ..gpu_timeouts(spec.elastic.step_timeout_s)
    };
    WorkerGpus::new(spec.training.gpus_per_worker() as usize, timeouts)
}

/// Reports a panic of `body` as a failure, since most tch calls turn a GPU error into a panic.
fn report_panic(sender: &EventSender, body: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(body)) {
        sender.send(assertions::review(Event::Failed(diagnose_panic(&*panic))));
    }
}

/// Executes commands until their channel closes.
fn run(
    mut training: Training,
    mut command_receiver: mpsc::Receiver<Command>,
    sender: &EventSender,
) {
    sender.send(Event::Loaded {
        dataset: training.loaded.job.dataset.clone(),
        numerics: training.loaded.numerics.clone(),
    });
    while let Some(command) = command_receiver.blocking_recv() {
        let event = match command {
            Command::Stop { attempt } => training.stop(attempt),
            Command::Join { group, abort } => training.join(*group, &abort),
            Command::Train {
                attempt,
                generation,
            } => training.train(attempt, generation, sender),
            Command::Follow {
                attempt,
                generation,
            } => training.follow(attempt, generation, sender),
            Command::SaveState { checkpoint, abort } => {
                training.save_last_step(checkpoint, &abort, sender)
            }
        };
        sender.send(assertions::review(event));
        training
            .profiler
            .interrupt(&mut *training.loaded.engine, sender);
    }
    training.curves.finish();
    training.loss_file.finish();
}
