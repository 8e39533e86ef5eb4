//! Detects whether the workers of a group share one checkpoint folder.
//!
//! Members first exchange folder ids, which is enough on a single machine. Folders on different
//! machines may still be the same one on a file server, so rank 0 then writes a probe file and
//! everyone looks for it. The result is cached: a re-formed group needs no disk access if one of
//! its members took part before.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use convoy_checkpoint::probe::{Probe, ProbeResult, StorageMode, choose_storage_mode, read_probe};
use convoy_collective::{Collective, CollectiveError};
use convoy_common::ids::{Attempt, JobId, Rank};

use super::exchange::{GroupExchange, Topic};

/// How many times members look for the probe file, since a network file system may show it late.
const MAX_POLLS: u32 = 10;
const POLL_PERIOD: Duration = Duration::from_millis(50);

/// Whether the probe file is visible in a member's folder. `UNKNOWN` is the lowest, so that any
/// member's answer overrides it in a `Max` reduction.
const UNKNOWN: i64 = 0;
const VISIBLE: i64 = 1;
const NOT_VISIBLE: i64 = 2;

/// This worker's checkpoint folder and the cached probe results.
#[derive(Clone, Debug)]
pub(super) struct FolderDetector {
    root: PathBuf,
    job: JobId,
    /// The id of this worker's folder, once known.
    id: Option<i64>,
    /// By folder id, whether the latest probe file was visible there.
    cache: BTreeMap<i64, bool>,
}

/// The result of the detection for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FolderLayout {
    pub(super) storage_mode: StorageMode,
    /// Each rank's folder id. Empty if all are equal.
    ids: Vec<i64>,
}

impl FolderLayout {
    const SHARED: Self = Self {
        storage_mode: StorageMode::SharedFolder,
        ids: Vec::new(),
    };

    /// The ranks that should try to read a checkpoint, in order, starting with `first`.
    pub(super) fn readers(&self, first: Rank) -> Vec<Rank> {
        self.storage_mode.readers(first, &self.ids)
    }
}

impl FolderDetector {
    pub(super) fn new(root: PathBuf, job: JobId) -> Self {
        Self {
            root,
            job,
            id: None,
            cache: BTreeMap::new(),
        }
    }

    /// Determines how the group stores checkpoints. All members must call this together.
    ///
    /// # Errors
    /// If a collective operation fails. A folder that can't be read or written counts as not
    /// shared.
    pub(super) fn detect(
        &mut self,
        group: &dyn Collective,
        attempt: Attempt,
    ) -> Result<FolderLayout, CollectiveError> {
        let mut exchange = GroupExchange::new(Topic::Folders, group);
        if group.world() == 1 {
            return Ok(FolderLayout::SHARED);
        }
        let ids = exchange.all_gather(self.own_id(group.rank()))?;
        if ids.iter().all(|id| *id == ids[0]) {
            return Ok(FolderLayout::SHARED);
        }
        // Both vectors have one entry per rank. The reduction shares any member's cached result
        // with those that have none.
        let cached = self.cached_visibility(&ids);
        let mut visibility = exchange.all_reduce_max(cached.clone())?;
        // Probe unless some member has a cached result for all these folders. Also probe if the
        // last probe file was visible in none of them, which means that its writer has left.
        if visibility.contains(&UNKNOWN) || !visibility.contains(&VISIBLE) {
            visibility = self.run_probe(&mut exchange, attempt)?;
        }
        if cached != visibility {
            let visible = visibility.iter().map(|value| *value == VISIBLE);
            self.cache = ids.iter().copied().zip(visible).collect();
        }
        let visible: Vec<bool> = visibility.iter().map(|value| *value == VISIBLE).collect();
        let storage_mode = choose_storage_mode(&visible);
        if let (StorageMode::Copies([first, second]), Rank(0)) = (storage_mode, group.rank()) {
            let folder = self.root.display();
            tracing::info!(
                %folder,
                "checkpoints.folder is not shared by all workers, so ranks {first} and {second} \
                 each keep a full copy of every checkpoint"
            );
        }
        Ok(FolderLayout { storage_mode, ids })
    }

    /// The nonzero id of this worker's folder. It is cached, because the file system may hang just
    /// when the group has to recover.
    fn own_id(&mut self, rank: Rank) -> i64 {
        self.id = self.id.or_else(|| folder_id(&self.root, &self.job));
        // An inaccessible folder gets an id that no other member has.
        self.id.unwrap_or(i64::from(rank.0) + 1)
    }

    /// The cached visibility of each folder, or all `UNKNOWN` if any is missing.
    fn cached_visibility(&self, ids: &[i64]) -> Vec<i64> {
        let visibility = |id: &i64| {
            let visible = self.cache.get(id)?;
            Some(if *visible { VISIBLE } else { NOT_VISIBLE })
        };
        let cached: Option<Vec<i64>> = ids.iter().map(visibility).collect();
        cached.unwrap_or_else(|| vec![UNKNOWN; ids.len()])
    }

    /// Rank 0 writes a probe file, and all members poll for it. Returns its visibility by rank.
    fn run_probe(
        &self,
        exchange: &mut GroupExchange<'_>,
        attempt: Attempt,
    ) -> Result<Vec<i64>, CollectiveError> {
        let is_writer = exchange.rank() == Rank(0);
        let probe_file = if is_writer {
            ProbeFile::create(&self.root, &self.job, attempt)
        } else {
            None
        };
        // The random number in rank 0's file, or 0 if the file couldn't be written.
        let own_nonce = probe_file.as_ref().map_or(0, |file| file.nonce());
        let nonce = exchange.all_gather(own_nonce)?[0];
        let visible = || {
            let found = read_probe(&self.root, &self.job, attempt);
            let is_match =
                matches!(found, Ok(ProbeResult::Nonce(found)) if found.cast_signed() == nonce);
            is_writer || (nonce != 0 && is_match)
        };
        // While polling, each member sends 1 (`VISIBLE`) or 0, which becomes `NOT_VISIBLE` below.
        let mut visibility = exchange.all_gather(i64::from(visible()))?;
        for _ in 1..MAX_POLLS {
            if nonce == 0 || visibility.iter().all(|visible| *visible == VISIBLE) {
                break;
            }
            std::thread::sleep(POLL_PERIOD);
            visibility = exchange.all_gather(i64::from(visible()))?;
        }
        let to_visibility = |visible: i64| {
            if visible == VISIBLE {
                VISIBLE
            } else {
                // A file that is still not visible after the last poll counts as not visible.
                NOT_VISIBLE
            }
        };
        Ok(visibility.into_iter().map(to_visibility).collect())
    }
}

/// Creates the folder if needed and returns an id that is the same for all processes on this
/// machine. `None` if the folder is inaccessible.
fn folder_id(root: &Path, job: &JobId) -> Option<i64> {
    let metadata = fs::create_dir_all(root).and_then(|()| fs::metadata(root));
    // In a sandbox, `root` is an in-memory folder and only the job's folder is mounted from the
    // host, so identify that mount.
    let metadata = metadata.map(
        |parent| match fs::symlink_metadata(root.join(job.as_str())) {
            Ok(mounted) if mounted.dev() != parent.dev() => mounted,
            Ok(_) | Err(_) => parent,
        },
    );
    let boot_id = fs::read("/proc/sys/kernel/random/boot_id");
    match (metadata, boot_id) {
        (Ok(folder), Ok(boot_id)) => {
            let mut hasher = DefaultHasher::new();
            (boot_id, folder.dev(), folder.ino()).hash(&mut hasher);
            // Positive, as `all_gather` requires.
            Some((hasher.finish() >> 1).cast_signed().max(1))
        }
        (metadata, boot_id) => {
            // Writing a checkpoint will fail later and report the cause.
            let error = metadata
                .err()
                .or(boot_id.err())
                .map(|error| error.to_string());
            tracing::warn!(folder = %root.display(), error, "cannot access checkpoints.folder");
            None
        }
    }
}

/// The probe file of rank 0. It is removed on drop.
struct ProbeFile<'f> {
    probe: Probe,
    root: &'f Path,
}

impl<'f> ProbeFile<'f> {
    /// Logs a warning and returns `None` if the file can't be written.
    fn create(root: &'f Path, job: &JobId, attempt: Attempt) -> Option<Self> {
        let random = RandomState::new().hash_one(attempt);
        let probe = Probe {
            job: job.clone(),
            attempt,
            // Positive as an `i64`, because 0 stands for no file.
            nonce: (random >> 1).max(1),
        };
        match probe.write(root) {
            Ok(()) => Some(Self { probe, root }),
            Err(error) => {
                tracing::warn!(%error, "cannot determine whether checkpoints.folder is shared");
                None
            }
        }
    }

    fn nonce(&self) -> i64 {
        self.probe.nonce.cast_signed()
    }
}

impl Drop for ProbeFile<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.probe.remove(self.root) {
            tracing::warn!(%error, "cannot remove a temporary test file from checkpoints.folder");
        }
    }
}

#[cfg(test)]
mod tests;
