//! Checks that the agent's folders are writable and have enough free space.

pub(crate) mod largest_jobs;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::folders::Folders;
use crate::worker_process::WorkerContext;

/// A disk with less free space counts as full: specs and logs must still fit.
const RESERVE_BYTES: u64 = 64_000_000;
/// On a small disk, the reserve is capped at the disk's size divided by this.
const RESERVE_DIVISOR: u64 = 50;
/// If a check takes longer, the previous status is kept.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the disks of `work_dir`, `log_dir` and `input_dir`.
#[derive(Debug, Default)]
pub(crate) struct DiskStatus {
    /// Free space on the fullest disk.
    pub(crate) free_bytes: Option<u64>,
    /// Why no worker can start. The text must change rarely, because every change is committed to
    /// the cluster state.
    pub(crate) problem: Option<String>,
}

/// Checks all disks. Returns `None` on timeout.
pub(crate) async fn check(context: &WorkerContext) -> Option<DiskStatus> {
    // Run one check at a time, so that a hung file server can't exhaust the blocking threads.
    static ONE_AT_A_TIME: Semaphore = Semaphore::const_new(1);
    let mut folders = vec![context.work_dir.clone(), context.store.folder().to_owned()];
    folders.extend(context.log_dir.clone());
    let job_folders = context.folders.clone();
    let task = async {
        let permit = ONE_AT_A_TIME.acquire().await.ok()?;
        let check = move || {
            let _permit = permit;
            check_folders(&folders, &job_folders)
        };
        spawn_blocking(check).await.ok()
    };
    timeout(CHECK_TIMEOUT, task).await.ok()?
}

fn check_folders(folders: &[PathBuf], job_folders: &Folders) -> DiskStatus {
    let mut folders = Vec::from_iter(folders.iter().map(|folder| existing_ancestor(folder)));
    folders.dedup();
    let result = folders.iter().try_for_each(|folder| {
        // With 0 bytes, this checks only that the reserve is free.
        if let Err(error) = check_free_space(folder, 0) {
            return Err(match largest_jobs::describe(job_folders, folder) {
                Some(jobs) => anyhow!("{error}. The largest jobs there are {jobs}"),
                None => error,
            });
        }
        // No fsync, which would put load on a shared file server.
        let written = tempfile::tempfile_in(folder).and_then(|mut file| file.write_all(&[0]));
        written.map_err(|error| anyhow!("cannot write to {}: {}", folder.display(), error.kind()))
    });
    if result.is_ok() {
        largest_jobs::forget();
    }
    DiskStatus {
        free_bytes: folders
            .into_iter()
            .filter_map(convoy_files::free_bytes)
            .min(),
        problem: result.err().map(|error| error.to_string()),
    }
}

/// Fails unless `bytes` fit on the folder's disk without making it full.
pub(crate) fn check_free_space(folder: &Path, bytes: u64) -> anyhow::Result<()> {
    let disk = rustix::fs::statvfs(existing_ancestor(folder));
    // Some file systems report no size; only a write reveals whether they are full.
    let Some(disk) = disk.ok().filter(|disk| disk.f_blocks > 0) else {
        return Ok(());
    };
    let reserve = RESERVE_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / RESERVE_DIVISOR);
    let needed = bytes.saturating_add(reserve);
    ensure!(
        disk.f_bavail.saturating_mul(disk.f_frsize) >= needed,
        "the disk of {} is full, with less than {} MB free; delete the files of an ended job \
         with `convoy rm JOB --files`, or of old jobs on all nodes with \
         `convoy prune --older-than 7d --files` (try --dry-run first)",
        folder.display(),
        needed.div_ceil(1_000_000)
    );
    Ok(())
}

fn existing_ancestor(folder: &Path) -> &Path {
    folder
        .ancestors()
        .find(|path| path.exists())
        .unwrap_or(folder)
}
