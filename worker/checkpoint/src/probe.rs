//! Detects whether all workers of a group share one checkpoint folder.
//!
//! Rank 0 writes a small probe file, every rank tries to read it, and [`choose_storage_mode`]
//! decides from the results which ranks store checkpoints. A network file system may show a new
//! file late (`acregmax` in nfs(5)), so a rank that finds no file should retry.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use convoy_common::ids::{Attempt, JobId, Rank};
use convoy_files::{CreateOutcome, FileError};
use rustix::fs::OFlags;

use crate::error::CheckpointError;

/// The read limit; a valid probe has about a hundred bytes.
const MAX_PROBE_BYTES: u64 = 4096;

/// Contents of the probe file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub job: JobId,
    /// Identifies this try to form the group of workers. Each try has its own probe file.
    pub attempt: Attempt,
    /// Random, chosen by rank 0. Distinguishes this probe from a file of the same name in another
    /// folder or from another run.
    pub nonce: u64,
}

/// The result of reading the probe file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    Missing,
    /// A valid probe with this nonce.
    Nonce(u64),
    /// The file is not a probe of this job and attempt.
    Invalid,
}

/// How a group stores its checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageMode {
    /// Each rank writes its slice to the shared folder.
    SharedFolder,
    /// There is no shared folder. These two ranks have different folders and each write a full
    /// copy.
    Copies([Rank; 2]),
}

impl StorageMode {
    /// The slice that `rank` writes, as `(slice rank, slice count)`, or `None` if it writes
    /// nothing.
    #[must_use]
    pub fn slice_of(self, rank: Rank, world: u32) -> Option<(Rank, u32)> {
        match self {
            Self::SharedFolder => Some((rank, world)),
            Self::Copies(holders) => holders.contains(&rank).then_some((Rank(0), 1)),
        }
    }

    /// The ranks that should try to read a checkpoint, in order: `first`, then one rank for each
    /// other folder. `folders` identifies each rank's folder, and is indexed by rank.
    #[must_use]
    pub fn readers<F: Ord>(self, first: Rank, folders: &[F]) -> Vec<Rank> {
        if self == Self::SharedFolder {
            return vec![first];
        }
        let mut seen = BTreeSet::new();
        let has_unseen_folder = |rank: &Rank| seen.insert(folders.get(rank.0 as usize));
        let ranks = (0..).take(folders.len()).map(Rank);
        let candidates = [first].into_iter().chain(ranks);
        candidates.filter(has_unseen_folder).collect()
    }
}

impl Probe {
    /// Durably writes the probe file under `root`, creating folders as needed.
    ///
    /// # Errors
    /// If the write fails, or a probe of this attempt exists with a different nonce.
    pub fn write(&self, root: &Path) -> Result<(), CheckpointError> {
        let path = probe_path(root, &self.job, self.attempt);
        if let Some(folder) = path.parent() {
            convoy_files::ensure_folder(folder)?;
        }
        let text = self.text();
        match convoy_files::create_new(&path, |writer| writer.write_all(text.as_bytes()))? {
            CreateOutcome::New => Ok(()),
            CreateOutcome::AlreadyExists => match read_probe(root, &self.job, self.attempt)? {
                ProbeResult::Nonce(nonce) if nonce == self.nonce => Ok(()),
                ProbeResult::Nonce(_) | ProbeResult::Missing | ProbeResult::Invalid => {
                    let message =
                        "an earlier run left this shared-storage test file behind: delete the file";
                    let error = io::Error::new(io::ErrorKind::AlreadyExists, message);
                    Err(FileError::new("write", &path, error).into())
                }
            },
        }
    }

    /// Removes the probe file. Idempotent.
    ///
    /// # Errors
    /// If it can't be removed.
    pub fn remove(&self, root: &Path) -> Result<(), CheckpointError> {
        let path = probe_path(root, &self.job, self.attempt);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(FileError::new("remove", &path, error).into())
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn text(&self) -> String {
        let Self {
            job,
            attempt,
            nonce,
        } = self;
        format!("convoy probe of job {job}, attempt {attempt}: {nonce:016x}\n")
    }
}

/// Reads the probe file of this attempt under `root`.
///
/// # Errors
/// If the file exists but can't be read.
pub fn read_probe(
    root: &Path,
    job: &JobId,
    attempt: Attempt,
) -> Result<ProbeResult, CheckpointError> {
    let path = probe_path(root, job, attempt);
    let read_error = |error| CheckpointError::from(FileError::new("read", &path, error));
    let file = match open_nofollow(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ProbeResult::Missing),
        Err(error) => return Err(read_error(error)),
    };
    let mut text = Vec::new();
    file.take(MAX_PROBE_BYTES)
        .read_to_end(&mut text)
        .map_err(read_error)?;
    let text = String::from_utf8_lossy(&text);
    // The nonce is the last word. The rest is checked by formatting the probe again.
    let nonce = text
        .trim_end()
        .rsplit(' ')
        .next()
        .and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let Some(nonce) = nonce else {
        return Ok(ProbeResult::Invalid);
    };
    let expected = Probe {
        job: job.clone(),
        attempt,
        nonce,
    };
    Ok(if text == expected.text() {
        ProbeResult::Nonce(nonce)
    } else {
        ProbeResult::Invalid
    })
}

/// Chooses the storage mode from whether each rank sees the probe. Pure.
///
/// Ranks that don't see the probe may still share a folder with each other. So the copies go to one
/// rank that sees it and one that doesn't, whose folders must differ.
#[must_use]
pub fn choose_storage_mode(sees_probe: &[bool]) -> StorageMode {
    let first_rank = |expected: bool| {
        let mut ranks = (0..).map(Rank).zip(sees_probe);
        let found = ranks.find(|(_, sees_probe)| **sees_probe == expected);
        found.map(|(rank, _)| rank)
    };
    match (first_rank(true), first_rank(false)) {
        (Some(with_probe), Some(without_probe)) => {
            StorageMode::Copies([with_probe.min(without_probe), with_probe.max(without_probe)])
        }
        // All ranks gave the same answer. Rank 0 wrote the probe, so they all see it.
        (Some(_) | None, Some(_) | None) => StorageMode::SharedFolder,
    }
}

fn probe_path(root: &Path, job: &JobId, attempt: Attempt) -> PathBuf {
    root.join(job.as_str()).join(format!("probe-a{attempt}"))
}

/// Opens a file for reading, and fails if it is a symlink.
pub fn open_nofollow(path: &Path) -> io::Result<File> {
    // `NONBLOCK` keeps a FIFO from blocking the open.
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    OpenOptions::new()
        .read(true)
        .custom_flags(flags.bits().cast_signed())
        .open(path)
}
