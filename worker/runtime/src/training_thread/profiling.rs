//! Records a few steps for `convoy profile`. Only starting and stopping the profilers happens on
//! the training thread; another thread sums up what they have recorded.
//!
//! **Invariant:** no error here ends training. It becomes a note on the recording.
//! **Invariant:** the delay that a profile causes looks like neither a hang nor a slow worker.

mod summary;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use convoy_common::hangs::Work;
use convoy_common::ids::StepIndex;
use convoy_common::profile::{MAX_SECONDS, MAX_STEPS};
use convoy_engine::{Engine, EngineLoader, LineSampler, ProfileDetail};
use convoy_membership::WorkerTask;
use convoy_proto::v1;
use convoy_replay::profile::Span;
use convoy_step::pauses;
use convoy_step::times::StepTimes;
use tempfile::TempDir;

use super::liveness::Liveness;
use super::{Event, EventSender};

const MAX_DURATION: Duration = Duration::from_secs(MAX_SECONDS);
/// The name of the operators' trace in its temporary folder.
const TRACE_FILE: &str = "trace.json";

/// Passes a request from the session to the training thread. A newer one replaces it.
#[derive(Clone, Default)]
pub(super) struct ProfileRequests(Arc<Mutex<Option<v1::RecordProfile>>>);

impl ProfileRequests {
    pub(super) fn slot(&self) -> MutexGuard<'_, Option<v1::RecordProfile>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Profiler {
    requests: ProfileRequests,
    loader: Arc<dyn EngineLoader>,
    liveness: Arc<Liveness>,
    active: Option<ActiveProfile>,
}

struct ActiveProfile {
    request: v1::RecordProfile,
    /// Counted from 1.
    first_step: u64,
    start: Instant,
    start_unix_ns: u64,
    /// When the current step or checkpoint began.
    task_start: Instant,
    steps: Vec<Span>,
    times: StepTimes,
    sampler: Option<Box<dyn LineSampler>>,
    /// The folder for [`TRACE_FILE`]; `None` if operators are not recorded.
    folder: Option<TempDir>,
    notes: Vec<String>,
}

impl Profiler {
    pub(super) fn new(
        requests: ProfileRequests,
        loader: Arc<dyn EngineLoader>,
        liveness: Arc<Liveness>,
    ) -> Self {
        Self {
            requests,
            loader,
            liveness,
            active: None,
        }
    }

    pub(super) fn is_recording(&self) -> bool {
        self.active.is_some()
    }

    /// Call before each task. Starts a requested profile before a step, and ends one before
    /// anything but a step or a checkpoint: an evaluation may call too many operators to record.
    pub(super) fn before_task(
        &mut self,
        task: WorkerTask,
        step: StepIndex,
        engine: &mut dyn Engine,
        sender: &EventSender,
    ) {
        self.add_completed_step(step, engine, sender);
        match task {
            WorkerTask::Step { .. } if !self.is_recording() => {
                let request = self.requests.slot().take();
                if let Some(request) = request {
                    self.start(request, step, engine);
                }
            }
            WorkerTask::Step { .. } | WorkerTask::Save(_) => {}
            WorkerTask::Evaluate { .. } => self.end(Some("the epoch ended"), engine, sender),
            WorkerTask::Switch | WorkerTask::Done => self.interrupt(engine, sender),
        }
    }

    /// Adds the latest task to the profile if it was a step, and ends a profile that is complete.
    fn add_completed_step(
        &mut self,
        step: StepIndex,
        engine: &mut dyn Engine,
        sender: &EventSender,
    ) {
        let Some(active) = &mut self.active else {
            return;
        };
        let task_start = std::mem::replace(&mut active.task_start, Instant::now());
        if step.0 < active.first_step + active.steps.len() as u64 {
            return;
        }
        let offset = task_start.duration_since(active.start);
        active.steps.push(Span {
            name: format!("step {step}"),
            start_unix_ns: active.start_unix_ns + offset.as_nanos() as u64,
            duration_ns: active.task_start.duration_since(task_start).as_nanos() as u64,
        });
        active.times += engine.times();
        if active.steps.len() >= active.request.steps.min(MAX_STEPS) as usize {
            self.end(None, engine, sender);
        } else if active.start.elapsed() >= MAX_DURATION {
            self.end(Some(&format!("{MAX_SECONDS} s had passed")), engine, sender);
        }
    }

    /// Ends the profile, if there is one, because this worker's group has ended.
    pub(super) fn interrupt(&mut self, engine: &mut dyn Engine, sender: &EventSender) {
        self.end(
            Some("the job stopped or its workers changed"),
            engine,
            sender,
        );
    }

    fn start(&mut self, request: v1::RecordProfile, step: StepIndex, engine: &mut dyn Engine) {
        tracing::info!(steps = request.steps, "recording a profile");
        pauses::set_work(Work::Profiling);
        let mut notes = Vec::new();
        let folder = start_operators(engine).inspect_err(|error| {
            notes.push(format!("no operators were recorded: {error:#}"));
        });
        let liveness = Arc::clone(&self.liveness);
        let is_waiting = Box::new(move || liveness.is_waiting());
        let sampler = self.loader.sample_lines(is_waiting);
        let sampler = sampler.unwrap_or_else(|error| {
            notes.push(format!("no lines were sampled: {error}"));
            None
        });
        let unix_time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let start = Instant::now();
        self.active = Some(ActiveProfile {
            request,
            first_step: step.0 + 1,
            start,
            start_unix_ns: unix_time.unwrap_or_default().as_nanos() as u64,
            task_start: start,
            steps: Vec::new(),
            times: StepTimes::default(),
            sampler,
            folder: folder.ok(),
            notes,
        });
    }

    /// `early_reason` says why the profile has fewer steps than were requested.
    fn end(&mut self, early_reason: Option<&str>, engine: &mut dyn Engine, sender: &EventSender) {
        let Some(mut profile) = self.active.take() else {
            return;
        };
        let duration = profile.start.elapsed();
        pauses::set_work(Work::Profiling);
        if let Some(sampler) = &mut profile.sampler {
            sampler.stop();
        }
        if let Some(reason) = early_reason {
            let (recorded, requested) = (profile.steps.len(), profile.request.steps);
            let note = format!("{recorded} of {requested} steps were recorded, because {reason}");
            profile.notes.push(note);
        }
        if let Some(folder) = profile.folder.take() {
            let trace = folder.path().join(TRACE_FILE);
            let limitation = match engine.finish_profile(&trace) {
                Ok(limitation) => limitation,
                Err(error) => Some(format!("no operators were recorded: {error}")),
            };
            // A missing trace needs only one note.
            if limitation.is_none() || trace.exists() {
                profile.folder = Some(folder);
            }
            profile.notes.extend(limitation);
        }
        pauses::set_work(Work::Other);
        let events = sender.events();
        let summarize = move || {
            let recording = summary::summarize(profile, duration);
            events.send(Event::Profiled(Box::new(recording)));
        };
        let builder = std::thread::Builder::new().name("profile".to_owned());
        if let Err(error) = builder.spawn(summarize) {
            tracing::warn!(%error, "cannot start the thread that sums up a profile");
        }
    }
}

/// Returns the folder for the trace.
fn start_operators(engine: &mut dyn Engine) -> anyhow::Result<TempDir> {
    let folder = TempDir::with_prefix("convoy-profile-")?;
    engine.start_profile(ProfileDetail::Limited)?;
    Ok(folder)
}
