//! Whether all members of a group see the same folder for checkpoints.
//!
//! Rank 0 leaves a small file there, everyone looks for it, and [`judge`] says from what they saw who keeps checkpoints. A file
//! system over a network may show a new file late (`acregmax` of nfs(5)): who sees nothing should look again before that counts.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use convoy_common::ids::{Attempt, JobId, Rank};
use convoy_files::{CreateOutcome, FileError};
use rustix::fs::OFlags;

use crate::error::CheckpointError;

/// A probe has about a hundred bytes.
const MAX_PROBE_BYTES: u64 = 4096;

/// What one group leaves behind to find each other by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The job.
    pub job: JobId,
    /// The attempt that forms the group.
    pub attempt: Attempt,
    /// Drawn at random by rank 0: a file of the same name in another folder, or left from another run, has another.
    pub nonce: u64,
}

/// What a member found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sighting {
    /// No file.
    Nothing,
    /// A file with this number.
    Nonce(u64),
    /// Something that is no probe.
    Other,
}

/// How a group keeps its checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeping {
    /// Each rank writes its slice, into a folder that all share.
    Together,
    /// There is no such folder. Each of these two ranks, whose folders are not the same, writes all of it.
    Copies([Rank; 2]),
}

impl Keeping {
    /// Which slice `rank` of `world` writes: as which rank of how many. None if it writes nothing.
    #[must_use]
    pub fn share(self, rank: Rank, world: u32) -> Option<(Rank, u32)> {
        match self {
            Self::Together => Some((rank, world)),
            Self::Copies(keepers) => keepers.contains(&rank).then_some((Rank(0), 1)),
        }
    }

    /// Who may find a checkpoint in its folder where `first` does not, in turn: one rank for each folder. `folders` names that of each.
    #[must_use]
    pub fn readers<F: Ord>(self, first: Rank, folders: &[F]) -> Vec<Rank> {
        let mut seen = BTreeSet::new();
        let is_new = |rank: &Rank| seen.insert(folders.get(rank.0 as usize));
        let ranks = (0..).take(folders.len()).map(Rank);
        match self {
            Self::Together => vec![first],
            Self::Copies(_) => [first].into_iter().chain(ranks).filter(is_new).collect(),
        }
    }
}

impl Probe {
    /// Writes the file, durably, below `root`, which is created if it's missing.
    ///
    /// # Errors
    /// If it can't be written, or if one of this attempt is there that has another number.
    pub fn write(&self, root: &Path) -> Result<(), CheckpointError> {
        let path = probe_path(root, &self.job, self.attempt);
        if let Some(folder) = path.parent() {
            convoy_files::ensure_folder(folder)?;
        }
        let text = self.text();
        match convoy_files::create_new(&path, |writer| writer.write_all(text.as_bytes()))? {
            CreateOutcome::New => Ok(()),
            CreateOutcome::AlreadyExists => match look(root, &self.job, self.attempt)? {
                Sighting::Nonce(nonce) if nonce == self.nonce => Ok(()),
                Sighting::Nonce(_) | Sighting::Nothing | Sighting::Other => {
                    let words = "another run of this attempt left its probe there: remove it";
                    let taken = io::Error::new(io::ErrorKind::AlreadyExists, words);
                    Err(FileError::new("write", &path, taken).into())
                }
            },
        }
    }

    /// Removes the file; that it is gone already is fine.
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

/// What is seen below `root` of the probe of this attempt.
///
/// # Errors
/// If it is there and can't be read.
pub fn look(root: &Path, job: &JobId, attempt: Attempt) -> Result<Sighting, CheckpointError> {
    let path = probe_path(root, job, attempt);
    let unreadable = |error| CheckpointError::from(FileError::new("read", &path, error));
    let file = match open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Sighting::Nothing),
        Err(error) => return Err(unreadable(error)),
    };
    let mut text = Vec::new();
    file.take(MAX_PROBE_BYTES)
        .read_to_end(&mut text)
        .map_err(unreadable)?;
    let text = String::from_utf8_lossy(&text);
    let digits = text
        .trim_end()
        .rsplit(' ')
        .next()
        .and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let Some(nonce) = digits else {
        return Ok(Sighting::Other);
    };
    let expected = Probe {
        job: job.clone(),
        attempt,
        nonce,
    };
    Ok(if text == expected.text() {
        Sighting::Nonce(nonce)
    } else {
        Sighting::Other
    })
}

/// How members keep their checkpoints of whom each, by rank, sees the probe or does not. Pure.
///
/// Who does not see it may still share a folder with others who don't; one who does and one who doesn't never have the same.
#[must_use]
pub fn judge(sees: &[bool]) -> Keeping {
    let first = |wanted: bool| {
        let mut ranks = (0..).map(Rank).zip(sees);
        let found = ranks.find(|(_, sees)| **sees == wanted);
        found.map(|(rank, _)| rank)
    };
    match (first(true), first(false)) {
        (Some(one), Some(other)) => Keeping::Copies([one.min(other), one.max(other)]),
        (Some(_) | None, Some(_) | None) => Keeping::Together,
    }
}

fn probe_path(root: &Path, job: &JobId, attempt: Attempt) -> PathBuf {
    root.join(job.as_str()).join(format!("probe-a{attempt}"))
}

pub(crate) fn open(path: &Path) -> io::Result<File> {
    // A pipe must not make the reader wait for its writer.
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    OpenOptions::new()
        .read(true)
        .custom_flags(flags.bits().cast_signed())
        .open(path)
}
