//! Ends a replay that hangs, with the worker's stacks. The timeouts are those that a job has.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::JobSpec;
use convoy_engine::EngineLoader;
use convoy_inputs::Progress;
use convoy_process::STARTUP_TIMEOUT;
use convoy_replay::protocol::Request;
use convoy_step::activity;

use crate::watchdog::{WorkState, wait_for_hang};

const SUBJECT: &str = "the replay";

/// What the worker is doing, which decides how long it may go without progress.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    /// Loading the job or a state, or writing a profile.
    Loading,
    Computing,
    /// Waiting for a request, or for the user of a debugger.
    Waiting,
    Ended,
}

impl Task {
    pub(super) fn for_request(request: &Request) -> Self {
        match request {
            Request::Restore { .. } | Request::FinishProfile { .. } => Self::Loading,
            Request::Debug { .. } => Self::Waiting,
            Request::Train { .. }
            | Request::Inspect { .. }
            | Request::Compare { .. }
            | Request::Digest
            | Request::StartProfile
            | Request::Describe { .. } => Self::Computing,
        }
    }
}

/// Shared by the thread that serves requests and the one that watches it.
pub(super) struct HangWatch {
    /// Ticks whenever a file is read, or a part of a step is done.
    pub(super) progress: Arc<Progress>,
    step_timeout: Duration,
    state: Mutex<State>,
}

struct State {
    task: Task,
    /// The number of complete steps, once a request or a step has shown it.
    step: Option<u64>,
}

impl HangWatch {
    pub(super) fn new(spec: &JobSpec) -> Self {
        Self {
            progress: Arc::default(),
            step_timeout: Duration::from_secs(spec.elastic.step_timeout_s.into()),
            state: Mutex::new(State {
                task: Task::Loading,
                step: None,
            }),
        }
    }

    pub(super) fn start_task(&self, task: Task) {
        self.progress.tick();
        self.state().task = task;
    }

    pub(super) fn set_step(&self, step: u64) {
        self.progress.tick();
        self.state().step = Some(step);
    }

    /// Blocks until the worker hangs, and returns the error for the user. Returns `None` after
    /// [`Task::Ended`].
    pub(super) fn wait(&self, loader: &dyn EngineLoader) -> Option<Diagnostic> {
        let stacks = || loader.stacks(self.describe_activity());
        let hang = wait_for_hang(SUBJECT, || self.work_state(), stacks)?;
        let advice = if self.state().task == Task::Loading {
            format!("if it is just slow, raise {}", STARTUP_TIMEOUT.name)
        } else {
            "if it is just slow, raise --step-timeout".to_owned()
        };
        Some(hang.diagnose(SUBJECT).hint(advice))
    }

    fn work_state(&self) -> WorkState<(u64, String)> {
        let timeout = match self.state().task {
            Task::Loading => STARTUP_TIMEOUT.get(),
            Task::Computing => self.step_timeout,
            Task::Waiting => return WorkState::Untimed,
            Task::Ended => return WorkState::Ended,
        };
        let progress = (self.progress.ticks(), activity::current());
        WorkState::Timed { progress, timeout }
    }

    /// A phrase that follows "it is".
    fn describe_activity(&self) -> String {
        let state = self.state();
        let task = match state.step {
            _ if state.task == Task::Loading => "loading".to_owned(),
            Some(step) => format!("computing after step {step}"),
            None => "computing".to_owned(),
        };
        match activity::current().as_str() {
            "" => task,
            detail => format!("{task}, {detail}"),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
