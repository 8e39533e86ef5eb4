//! Manages the folder with the Raft logs of a run's coordinators, on a shared disk or on each node.
//!
//! Each *launch* (start or resume) of a run is a new cluster, whose coordinators use the subfolders
//! `launch-{launch}-{id}`. A local run (one node, no rendezvous) counts as launch 0, and keeps its
//! log in the folder itself.
//!
//! Nodes with a coordinator hold a shared lock on the folder; local runs and `convoy rm` lock it
//! exclusively.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_coordinator::LOCK_FILE;

use super::roster::{LOCAL_LAUNCH, ResumeCandidate};

const PREFIX: &str = "launch-";
/// Holds the last recorded step, in each coordinator's data folder.
const STEP_FILE: &str = ".step";

#[derive(Debug)]
pub struct ReplicaFolders {
    folder: PathBuf,
    lock: Option<File>,
}

impl ReplicaFolders {
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, lock: None }
    }

    /// Describes the state from which this node could resume the job.
    pub(crate) fn resume_candidate(&self, job_number: u64) -> ResumeCandidate {
        let launches = self.launches();
        let folders = launches
            .iter()
            .flat_map(|(launch, folders)| folders.iter().map(move |folder| (*launch, folder)));
        let progress = folders.filter_map(|(launch, folder)| match launch {
            // A local run records no step; it has the only log of its launch.
            LOCAL_LAUNCH => Some((launch, 0)),
            _ => Some((launch, recorded_step(folder)?)),
        });
        ResumeCandidate {
            job_number,
            progress: progress.max(),
            newest_launch: launches.keys().copied().max().unwrap_or(0),
        }
    }

    /// Records that coordinator `id` has the job's state at `step`. The logs themselves can't be
    /// compared before the rendezvous, because nodes that share them would lock each other out.
    pub(super) fn record_step(&self, launch: u64, id: u64, step: u64) -> std::io::Result<()> {
        fs::write(self.data_dir(launch, id).join(STEP_FILE), step.to_string())
    }

    /// Whether the run has ever been launched through a rendezvous.
    pub(crate) fn has_rendezvous_launch(&self) -> bool {
        self.launches().keys().any(|launch| *launch != LOCAL_LAUNCH)
    }

    pub(super) fn data_dir(&self, launch: u64, id: u64) -> PathBuf {
        match launch {
            LOCAL_LAUNCH => self.folder.clone(),
            _ => self.folder.join(format!("{PREFIX}{launch}-{id}")),
        }
    }

    /// The data folders of each launch before this one, the newest first.
    pub(super) fn folders_before(&self, launch: u64) -> Vec<Vec<PathBuf>> {
        let mut launches = self.launches();
        launches.retain(|earlier, _| *earlier < launch);
        launches.into_values().rev().collect()
    }

    /// Deletes earlier logs once `launch` has the state. Leftovers are harmless, since the newer
    /// launch is always preferred.
    pub(super) fn remove_before(&self, launch: u64) {
        for folder in self.folders_before(launch).concat() {
            if folder != self.folder {
                let _ = fs::remove_dir_all(folder);
                continue;
            }
            // A local run's log lies beside the folders of later launches.
            for file in self.entries().filter(|path| is_log_file(path)) {
                let _ = fs::remove_file(file);
            }
        }
    }

    /// Marks the run as running, until this is dropped.
    pub(super) fn lock(&mut self) -> anyhow::Result<()> {
        convoy_files::ensure_folder(&self.folder)?;
        let path = self.folder.join(LOCK_FILE);
        let mut options = File::options();
        let file = options.read(true).append(true).create(true).open(&path);
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        let locked = file.try_lock_shared();
        locked.map_err(|error| {
            Diagnostic::error(Code::JOB_STATE, format!("cannot lock {}", path.display()))
                .cause(error)
                .hint("is another `convoy run` already training this job?")
        })?;
        self.lock = Some(file);
        Ok(())
    }

    /// Whether no other node holds the shared lock of [`Self::lock`]. Finds out by releasing it and
    /// trying to lock exclusively.
    pub(super) fn is_last_lock_holder(&self) -> bool {
        let is_last = |lock: &File| lock.unlock().is_ok() && lock.try_lock().is_ok();
        self.lock.as_ref().is_some_and(is_last)
    }

    /// Removes all logs, after which the run can't be resumed.
    pub(crate) fn remove(self) {
        // A cleanup error should not fail the run.
        let _ = fs::remove_dir_all(&self.folder);
    }

    fn entries(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        entries.map(|entry| entry.path())
    }

    /// The data folders of the coordinators, by launch.
    fn launches(&self) -> BTreeMap<u64, Vec<PathBuf>> {
        let mut launches: BTreeMap<u64, Vec<PathBuf>> = BTreeMap::new();
        for path in self.entries() {
            if let Some(launch) = launch_number(&path) {
                launches.entry(launch).or_default().push(path);
            } else if is_log_file(&path) {
                launches.insert(LOCAL_LAUNCH, vec![self.folder.clone()]);
            }
        }
        launches
    }
}

/// `None` if the coordinator never had the job's state.
fn recorded_step(data_dir: &Path) -> Option<u64> {
    let text = fs::read_to_string(data_dir.join(STEP_FILE)).ok()?;
    Some(text.parse().unwrap_or(0))
}

fn launch_number(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?.strip_prefix(PREFIX)?;
    name.split_once('-')?.0.parse().ok()
}

/// Hidden files, such as the lock, are not part of a Raft log.
fn is_log_file(path: &Path) -> bool {
    let is_hidden = |name: &std::ffi::OsStr| name.as_encoded_bytes().starts_with(b".");
    path.is_file() && !path.file_name().is_some_and(is_hidden)
}
