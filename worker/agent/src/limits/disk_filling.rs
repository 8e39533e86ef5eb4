//! Finds the worker whose job is filling a disk, before the disk is full for the other jobs on the
//! node.
//!
//! Measuring a job's files is slow, so it happens only when the free space has halved or doubled. A
//! job is at fault if the disk is then nearly full, and the job took most of the space that was
//! used up.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use convoy_common::ids::JobId;
use convoy_common::owner::OwnerToken;
use convoy_files::folder_tree::{INODE_BYTES, allocated_bytes, used_bytes};
use tokio::task::spawn_blocking;

use super::{POLL_PERIOD, Violation};
use crate::memory::children_of;
use crate::sync::locked;

/// A disk is nearly full below this, or below a tenth of what was free when the job first started.
const MAX_RESERVE_BYTES: u64 = 10_000_000_000;
const RESERVE_DIVISOR: u64 = 10;

/// How much of `free_bytes` one job may not take.
pub(crate) fn reserve_bytes(free_bytes: u64) -> u64 {
    MAX_RESERVE_BYTES.min(free_bytes / RESERVE_DIVISOR)
}

/// The histories of this many jobs and disks are kept. The least recently started ones are dropped.
const MAX_HISTORIES: usize = 4_096;

/// Each job's samples of each disk. They outlive its workers, so that many short runs add up.
#[derive(Debug, Default)]
pub(crate) struct DiskHistories(Mutex<VecDeque<(JobDisk, SharedHistory)>>);

#[derive(Debug, PartialEq)]
struct JobDisk {
    job: JobId,
    token: OwnerToken,
    device: u64,
}

type SharedHistory = Arc<Mutex<History>>;

/// Watches the disks of a job's folders while one of its workers runs.
#[derive(Debug, Default)]
pub(crate) struct DiskMonitor(Vec<Disk>);

#[derive(Debug)]
struct Disk {
    device: u64,
    /// The job's folders on this disk; none contains another.
    folders: Vec<PathBuf>,
    history: SharedHistory,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    free_bytes: u64,
    job_bytes: u64,
}

#[derive(Debug)]
struct History {
    first: Sample,
    last: Sample,
}

impl DiskHistories {
    /// Makes `monitor` continue the histories of the job's earlier workers, if there were any.
    pub(crate) fn attach(&self, monitor: &mut DiskMonitor, job: &JobId, token: OwnerToken) {
        let mut histories = locked(&self.0);
        for disk in &mut monitor.0 {
            let key = JobDisk {
                job: job.clone(),
                token,
                device: disk.device,
            };
            let index = histories.iter().position(|(other, _)| *other == key);
            if let Some((_, earlier)) = index.and_then(|index| histories.remove(index)) {
                disk.history = earlier;
            }
            if histories.len() == MAX_HISTORIES {
                histories.pop_front();
            }
            histories.push_back((key, Arc::clone(&disk.history)));
        }
    }
}

impl DiskMonitor {
    /// Takes the first sample. Blocks.
    pub(crate) fn new(folders: &[PathBuf]) -> Self {
        let mut real = Vec::from_iter(folders.iter().flat_map(fs::canonicalize));
        // After sorting, a folder precedes those inside it, which `dedup_by` then drops.
        real.sort_unstable();
        real.dedup_by(|inner, outer| inner.starts_with(outer));
        let mut by_device: BTreeMap<u64, Vec<PathBuf>> = BTreeMap::new();
        for folder in real {
            if let Ok(metadata) = folder.metadata() {
                by_device.entry(metadata.dev()).or_default().push(folder);
            }
        }
        let disks = by_device.into_iter().filter_map(|(device, folders)| {
            let first = Sample {
                free_bytes: free_bytes(&folders[0])?,
                job_bytes: folders.iter().filter_map(|folder| used_bytes(folder)).sum(),
            };
            let history = Arc::new(Mutex::new(History::new(first)));
            Some(Disk {
                device,
                folders,
                history,
            })
        });
        Self(disks.collect())
    }

    /// Completes when the job of the process `pid` is filling a disk.
    pub(crate) async fn wait_until_filling(mut self, pid: u32) -> Violation {
        while !self.0.is_empty() {
            // The monitor moves to the blocking thread, and comes back with the result. If that
            // thread panics, an empty monitor takes its place, which ends the loop.
            let check = move || (self.0.iter().find_map(|disk| disk.check(pid)), self);
            self = match spawn_blocking(check).await.unwrap_or_default() {
                (Some(violation), _) => return violation,
                (None, monitor) => monitor,
            };
            tokio::time::sleep(POLL_PERIOD).await;
        }
        std::future::pending().await
    }
}

impl Disk {
    fn check(&self, pid: u32) -> Option<Violation> {
        let mut history = locked(&self.history);
        let free_bytes = free_bytes(&self.folders[0])?;
        if !history.is_sample_due(free_bytes) {
            return None;
        }
        // If a folder can't be measured, assume that it holds all the space that was used up.
        let gone = history.first.free_bytes.saturating_sub(free_bytes);
        let size = |folder: &PathBuf| used_bytes(folder).unwrap_or(gone);
        let sizes = Vec::from_iter(self.folders.iter().map(|folder| (size(folder), folder)));
        let named_bytes: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();
        let grown_bytes = history.record(Sample {
            free_bytes,
            job_bytes: named_bytes + unlinked_bytes(pid, self.device),
        })?;
        Some(Violation::Disk {
            folder: sizes.into_iter().max()?.1.clone(),
            grown_mb: grown_bytes / 1_000_000,
            free_mb: free_bytes / 1_000_000,
        })
    }
}

impl History {
    fn new(first: Sample) -> Self {
        Self { first, last: first }
    }

    fn is_sample_due(&self, free_bytes: u64) -> bool {
        free_bytes < self.last.free_bytes / 2 || free_bytes / 2 > self.last.free_bytes
    }

    /// Records a sample, unless the job is at fault. Then it returns how many bytes the job has
    /// grown since the first sample, and a resumed job is stopped again until space is freed.
    fn record(&mut self, now: Sample) -> Option<u64> {
        let grown_bytes = self.growth_if_at_fault(now);
        if grown_bytes.is_none() {
            self.last = now;
        }
        grown_bytes
    }

    fn growth_if_at_fault(&self, now: Sample) -> Option<u64> {
        let last = self.last;
        let reserve = reserve_bytes(self.first.free_bytes);
        // `taken` is the space used up since the last sample. If space was freed, nobody is at
        // fault.
        let taken = last.free_bytes.checked_sub(now.free_bytes)?;
        let growth_since = |sample: Sample| now.job_bytes.saturating_sub(sample.job_bytes);
        // A small job is not to blame for taking the last bytes that others have left.
        let is_at_fault = growth_since(last) > taken / 2 && growth_since(self.first) > reserve;
        (now.free_bytes < reserve && is_at_fault).then(|| growth_since(self.first))
    }
}

/// The free space of the folder's disk. If inodes are scarcer, returns the free inodes times
/// `INODE_BYTES` instead.
fn free_bytes(folder: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    let bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    // Some file systems have no limit on inodes.
    Some(match disk.f_files {
        0 => bytes,
        _ => bytes.min(disk.f_favail.saturating_mul(INODE_BYTES)),
    })
}

/// The space used by deleted files on `device` that `pid` or its descendants still hold open.
fn unlinked_bytes(pid: u32, device: u64) -> u64 {
    let processes = children_of(pid).into_iter().chain([pid]);
    let descriptors = processes.flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")));
    let files = descriptors.flatten().flatten();
    let files = files.flat_map(|descriptor| fs::metadata(descriptor.path()));
    let unlinked = files.filter(|file| file.dev() == device && file.nlink() == 0);
    let by_inode = BTreeMap::from_iter(unlinked.map(|file| (file.ino(), allocated_bytes(&file))));
    by_inode.into_values().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample is the free space and the job's size. Returns the free space at which the job is
    /// stopped.
    fn stopped_at(samples: &[(u64, u64)]) -> Option<u64> {
        let mut samples = samples.iter().map(|&(free_bytes, job_bytes)| Sample {
            free_bytes,
            job_bytes,
        });
        let mut history = History::new(samples.next().unwrap());
        let stop = samples.find(|sample| {
            history.is_sample_due(sample.free_bytes) && history.record(*sample).is_some()
        });
        stop.map(|sample| sample.free_bytes)
    }

    #[test]
    fn job_that_takes_the_space_is_stopped_only_when_the_disk_is_nearly_full() {
        assert_eq!(stopped_at(&[(1000, 0), (400, 600), (150, 850)]), None);
        assert_eq!(stopped_at(&[(1000, 0), (150, 850), (70, 930)]), Some(70));
    }

    #[test]
    fn job_is_stopped_although_others_took_more_before_it() {
        assert_eq!(stopped_at(&[(1000, 0), (200, 0), (60, 140)]), Some(60));
    }

    #[test]
    fn neighbours_of_the_job_that_fills_the_disk_are_not_stopped() {
        let large = [(1000, 0), (400, 600), (150, 600), (70, 610), (0, 620)];
        assert_eq!(stopped_at(&large), None);
        assert_eq!(stopped_at(&[(1000, 0), (20, 0), (5, 15)]), None);
    }
}
