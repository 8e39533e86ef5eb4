//! Fetches the steps and stacks of watched commands from their supervisors.
//!
//! **Invariant:** the job can write the same files, so no link is followed and every read has a
//! limit. They may be on a file server that hangs, so the agent's loop never touches them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use convoy_cleanup::OpenFolder;
use convoy_client::inputs::run_on_thread;
use convoy_common::ids::WorkerRef;
use convoy_common::stacks::ProcessStack;
use convoy_common::watch::WatchedSteps;
use serde::de::DeserializeOwned;

use crate::supervisor::WatchFiles;
use crate::sync::locked;

/// Shorter than the period of load reports, so that each of them finds new steps.
const STEPS_PERIOD: Duration = Duration::from_secs(1);
/// The leader waits slightly longer than this for the agent.
const STACKS_TIMEOUT: Duration = Duration::from_millis(3_500);
const STACKS_POLL_PERIOD: Duration = Duration::from_millis(100);
/// More than the stacks of one worker as JSON.
const MAX_FILE_BYTES: u64 = 512 << 10;

/// The running workers of watched commands.
#[derive(Debug, Default)]
pub(crate) struct WatchedWorkers(Mutex<BTreeMap<WorkerRef, WatchedWorker>>);

#[derive(Debug)]
struct WatchedWorker {
    files: WatchFiles,
    unreported: Option<WatchedSteps>,
}

/// Removes a worker from [`WatchedWorkers`] when dropped.
struct Registration<'a> {
    workers: &'a WatchedWorkers,
    worker: &'a WorkerRef,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        locked(&self.workers.0).remove(self.worker);
    }
}

impl WatchedWorkers {
    /// Keeps reading the worker's steps until the future is dropped. `files` is `None` for a worker
    /// that is not watched.
    pub(crate) async fn follow(&self, worker: &WorkerRef, files: Option<WatchFiles>) -> ! {
        let Some(files) = files else {
            std::future::pending::<!>().await
        };
        let _registration = Registration {
            workers: self,
            worker,
        };
        let mut unreported = None;
        loop {
            let entry = WatchedWorker {
                files: files.clone(),
                unreported,
            };
            locked(&self.0).insert(worker.clone(), entry);
            tokio::time::sleep(STEPS_PERIOD).await;
            let files = files.clone();
            unreported = run_on_thread(move || read_json(&files.folder, &files.steps)).await;
        }
    }

    /// Returns each reading only once, so that a blocked read doesn't look like a hung command.
    pub(crate) fn take_steps(&self, worker: &WorkerRef) -> Option<WatchedSteps> {
        locked(&self.0).get_mut(worker)?.unreported.take()
    }

    /// Asks the worker's supervisor for stacks, and blocks until they have arrived.
    pub(crate) fn read_stacks(&self, worker: &WorkerRef) -> Vec<ProcessStack> {
        let files = locked(&self.0).get(worker).map(|entry| entry.files.clone());
        let Some(files) = files else {
            return vec![ProcessStack::without_frames("not running")];
        };
        request_stacks(&files).unwrap_or_else(|| vec![ProcessStack::without_frames("no answer")])
    }
}

fn request_stacks(files: &WatchFiles) -> Option<Vec<ProcessStack>> {
    let folder = OpenFolder::open(&files.folder).ok()?;
    // Either call fails if an earlier request has left the files as they should be.
    let _ = folder.with_entry(&files.stacks, false, |path| fs::remove_file(path));
    let _ = folder.with_entry(&files.stack_request, false, |path| File::create_new(path));
    let start = Instant::now();
    while start.elapsed() < STACKS_TIMEOUT {
        thread::sleep(STACKS_POLL_PERIOD);
        if let Some(stacks) = read_json(&files.folder, &files.stacks) {
            return Some(stacks);
        }
    }
    None
}

/// Deletes the files, once the supervisor has ended.
pub(super) fn remove(files: &WatchFiles) {
    let Ok(folder) = OpenFolder::open(&files.folder) else {
        return;
    };
    for name in [&files.steps, &files.stack_request, &files.stacks] {
        let _ = folder.with_entry(name, false, |path| fs::remove_file(path));
    }
}

/// `None` also while the file is being written.
fn read_json<T: DeserializeOwned>(folder: &Path, name: &Path) -> Option<T> {
    let file = OpenFolder::open(folder).ok()?.open_file(name).ok()?;
    let mut json = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut json).ok()?;
    serde_json::from_slice(&json).ok()
}
