//! Starts loading a job, and monitors the reading of its files. It detects whether loading is
//! making progress, since the coordinator's load timeout counts only time without progress. It also
//! reports waits for the remote store of streamed data.

use std::sync::Arc;

use anyhow::Context;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::JobSpec;
use convoy_data::Files;
use convoy_data::stream::SOCKET_VARIABLE;
use convoy_engine::EngineLoader;
use convoy_inputs::{PinnedFiles, Progress};

use crate::training_thread::{Event, LoadingThread, TrainingOutputs};

/// A job that the training thread is loading, or has loaded.
pub(crate) struct Loading {
    pub(super) thread: LoadingThread,
    pub(super) outputs: TrainingOutputs,
    pub(super) monitor: LoadingMonitor,
}

impl Loading {
    pub(crate) fn start(spec: JobSpec, loader: Arc<dyn EngineLoader>) -> anyhow::Result<Self> {
        let (files, monitor) = LoadingMonitor::start(&spec)?;
        let (thread, outputs) = LoadingThread::start(spec, files, loader)
            .context("cannot start the training thread")?;
        Ok(Self {
            thread,
            outputs,
            monitor,
        })
    }

    /// Completes only if loading fails, since a thread without a worker sends no other event.
    pub(crate) async fn failure(&mut self) -> Diagnostic {
        match self.outputs.events.recv().await {
            Some(Event::Failed(failure) | Event::ScriptFailed(failure)) => failure,
            _ => Diagnostic::bug("the training thread exited unexpectedly"),
        }
    }
}

/// The job's files: those staged by the agent, or else those on disk.
pub(crate) fn open_files(spec: &JobSpec, progress: Arc<Progress>) -> anyhow::Result<Files> {
    let pinned = PinnedFiles::from_environment().context("cannot open the job's dataset")?;
    let mut files = Files::new(pinned, progress);
    if spec.streaming().is_some() {
        let socket = std::env::var_os(SOCKET_VARIABLE).with_context(|| format!(
                "data.stream needs the node's data cache, but the agent did not set {SOCKET_VARIABLE}; upgrade the node's agent to the same version as the worker"
            ))?;
        files = files.with_block_socket(socket.into());
    }
    Ok(files)
}

pub(super) struct LoadingMonitor {
    pub(super) files: Files,
    progress: Arc<Progress>,
    last_count: u64,
    was_waiting: bool,
}

impl LoadingMonitor {
    /// Returns the job's files and a monitor of the work done on them.
    fn start(spec: &JobSpec) -> anyhow::Result<(Files, Self)> {
        let progress = Arc::<Progress>::default();
        let files = open_files(spec, Arc::clone(&progress))?;
        let monitor = Self {
            files: files.clone(),
            progress,
            last_count: 0,
            was_waiting: false,
        };
        Ok((files, monitor))
    }

    /// What to report as `Heartbeat.data_wait`: the reason while a read blocks the worker, an empty
    /// string once when that wait has ended, and otherwise `None`.
    pub(super) fn data_wait(&mut self, is_blocked: bool) -> Option<String> {
        let reason = self.files.wait_reason().filter(|_| is_blocked);
        let was_waiting = std::mem::replace(&mut self.was_waiting, reason.is_some());
        reason.or(was_waiting.then(String::new))
    }

    /// Cancels any reads that are waiting for the store.
    pub(super) fn cancel_waits(&self) {
        if self.files.is_streamed() {
            self.progress.cancel();
        }
    }

    /// Whether loading has advanced since the last call.
    pub(super) fn has_progressed(&mut self) -> bool {
        let count = self.progress.ticks();
        let has_changed = count != self.last_count;
        self.last_count = count;
        has_changed
    }
}
