//! Ownership of a job's folders for checkpoints, logs and TensorBoard files. Two jobs can have the
//! same id, so a folder is marked with its owner's token.
//!
//! A job's default folder is `ROOT/JOB`, with the token in [`OWNER_FILE`]. If another job owns that
//! folder, the job uses `ROOT/repeated.TOKEN/JOB` under its own *fallback root*. A claim returns
//! the parent of `JOB`, so the layout below it is the same in both cases.
//!
//! **Invariant:** at most one of the jobs that claim `ROOT/JOB` gets it, even across hosts.

#[cfg(test)]
mod tests;

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use convoy_common::ids::JobId;
use convoy_common::owner::{Adoption, OwnerToken};
use convoy_files::{CreateOutcome, FileError};

use crate::migrations::may_adopt;
use crate::probe::open_nofollow;

/// Name of the file in a job's folder that holds its token.
pub const OWNER_FILE: &str = "convoy-owner";

const FALLBACK_PREFIX: &str = "repeated.";

/// A valid owner file has 17 bytes; a longer one cannot match, so the rest need not be read.
const MAX_OWNER_BYTES: u64 = 64;

/// A job's claim to a folder below one root.
#[derive(Clone, Copy, Debug)]
pub struct FolderClaim<'a> {
    /// `checkpoints.folder`, an agent's `work_dir` or `log_dir`, or `logging.tensorboard`.
    pub root: &'a Path,
    /// Used as the folder's name.
    pub job: &'a JobId,
    /// Distinguishes the job from others with its id.
    pub token: OwnerToken,
    /// Whether the job may take over a non-empty folder that has no owner file.
    pub adoption: Adoption,
}

/// The state of `ROOT/JOB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FolderState {
    Owned,
    /// Missing or empty.
    Free,
    /// Has files but no owner file, and the job may take it over.
    Adoptable,
    /// Belongs to another job, or can't be read or taken over.
    Foreign,
}

impl FolderClaim<'_> {
    /// The root under which the job has a folder, if it has one. Writes nothing.
    ///
    /// # Errors
    /// If the file system fails, so that the owner is unknown.
    pub fn find(&self) -> Result<Option<PathBuf>, FileError> {
        Ok(match self.default_folder_state()? {
            FolderState::Owned => Some(self.root.to_owned()),
            // A job that has once used its fallback root stays there, even if the default folder
            // has become available. `claim` follows the same rule.
            FolderState::Free | FolderState::Adoptable | FolderState::Foreign
                if self.uses_fallback()? =>
            {
                Some(self.fallback_root())
            }
            FolderState::Adoptable => Some(self.root.to_owned()),
            FolderState::Free | FolderState::Foreign => None,
        })
    }

    /// Claims a folder and returns the root under which the job may write. Idempotent.
    ///
    /// An unwritable root is not an error here: the next writer hits the same failure, and can
    /// decide whether to report it, wait or give up.
    ///
    /// # Errors
    /// See [`FolderClaim::find`].
    pub fn claim(&self) -> Result<PathBuf, FileError> {
        let is_owned = match self.default_folder_state()? {
            FolderState::Owned => true,
            FolderState::Foreign => false,
            FolderState::Free | FolderState::Adoptable if self.uses_fallback()? => false,
            FolderState::Free | FolderState::Adoptable => match self.write_owner_file() {
                Ok(CreateOutcome::New) => true,
                // Another process was faster, or the root is unwritable. Stay in the default folder
                // unless it now belongs to another job.
                Ok(CreateOutcome::AlreadyExists) | Err(_) => {
                    self.default_folder_state()? != FolderState::Foreign
                }
            },
        };
        if is_owned {
            return Ok(self.root.to_owned());
        }
        let root = self.fallback_root();
        // Creating the folder keeps the job here even if the other job's folder is removed later.
        let _ = convoy_files::ensure_folder(&root.join(self.job.as_str()));
        Ok(root)
    }

    /// The root to use if another job owns the default folder. Its name can't collide with a job's
    /// folder, since job ids end with a hyphen and a number.
    fn fallback_root(&self) -> PathBuf {
        self.root.join(fallback_root_name(self.token))
    }

    fn default_folder(&self) -> PathBuf {
        self.root.join(self.job.as_str())
    }

    /// Whether an earlier claim has already created the job's folder under its fallback root.
    fn uses_fallback(&self) -> Result<bool, FileError> {
        let folder = self.fallback_root().join(self.job.as_str());
        match fs::metadata(&folder) {
            Ok(_) => Ok(true),
            Err(error) if is_missing(&error) || is_denied(&error) => Ok(false),
            Err(error) => Err(FileError::new("find folder", &folder, error)),
        }
    }

    fn owner_text(&self) -> String {
        format!("{}\n", self.token)
    }

    fn write_owner_file(&self) -> Result<CreateOutcome, FileError> {
        let folder = self.default_folder();
        convoy_files::ensure_folder(&folder)?;
        convoy_files::create_new(&folder.join(OWNER_FILE), |file| {
            file.write_all(self.owner_text().as_bytes())
        })
    }

    fn default_folder_state(&self) -> Result<FolderState, FileError> {
        let folder = self.default_folder();
        // Check for files first. The owner file is written before any other, so in this order an
        // owned folder never appears to have files but no owner.
        let contents =
            has_files(&folder).and_then(|has_files| Ok((has_files, read_owner(&folder)?)));
        // The pair is whether the folder has files, and the content of its owner file.
        Ok(match contents {
            Ok((_, Some(owner))) if owner == self.owner_text().as_bytes() => FolderState::Owned,
            Ok((false, None)) => FolderState::Free,
            Ok((true, None)) if may_adopt(self) => FolderState::Adoptable,
            Ok((_, Some(_) | None)) => FolderState::Foreign,
            Err(error) if is_missing(&error) => FolderState::Free,
            Err(error) if is_denied(&error) => FolderState::Foreign,
            Err(error) => return Err(FileError::new("find the owner of", &folder, error)),
        })
    }
}

/// Folder name of the fallback root of the job with this token.
#[must_use]
pub fn fallback_root_name(token: OwnerToken) -> String {
    format!("{FALLBACK_PREFIX}{token}")
}

/// Extracts the owner's token from the name of a fallback root.
#[must_use]
pub fn parse_fallback_root_name(name: &str) -> Option<OwnerToken> {
    parse_token(name.strip_prefix(FALLBACK_PREFIX)?)
}

/// Maps a root returned by [`FolderClaim::claim`] back to the configured root.
#[must_use]
pub fn configured_root(claimed: &Path) -> &Path {
    match fallback_root_token(claimed) {
        Some(_) => claimed.parent().unwrap_or(claimed),
        None => claimed,
    }
}

/// The token of the job that claimed `folder`, or `None` if an older build created the folder.
///
/// # Errors
/// If its owner file can't be read or is damaged.
pub fn owner_of(folder: &Path) -> Result<Option<OwnerToken>, FileError> {
    let read_error = |error| FileError::new("read", &folder.join(OWNER_FILE), error);
    let Some(text) = read_owner(folder).map_err(read_error)? else {
        // A folder under a fallback root has no owner file: the root's name holds the token.
        return Ok(folder.parent().and_then(fallback_root_token));
    };
    let token = parse_token(String::from_utf8_lossy(&text).trim_end());
    let damaged = || {
        io::Error::other(
            "the file is damaged; if its folder belongs to this job, delete the folder by hand",
        )
    };
    token.map(Some).ok_or_else(|| read_error(damaged()))
}

fn fallback_root_token(root: &Path) -> Option<OwnerToken> {
    parse_fallback_root_name(root.file_name()?.to_str()?)
}

fn parse_token(text: &str) -> Option<OwnerToken> {
    // Accept only the exact spelling that Convoy writes.
    let token = OwnerToken(u64::from_str_radix(text, 16).ok()?);
    (token.to_string() == text).then_some(token)
}

/// Whether `folder` contains anything. Hidden files are ignored, because on some file systems the
/// owner file has a hidden name while it is being written.
fn has_files(folder: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        if !entry?.file_name().as_encoded_bytes().starts_with(b".") {
            return Ok(true);
        }
    }
    Ok(false)
}

fn read_owner(folder: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match open_nofollow(&folder.join(OWNER_FILE)) {
        Ok(file) => file,
        Err(error) if is_missing(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut owner = Vec::new();
    file.take(MAX_OWNER_BYTES).read_to_end(&mut owner)?;
    Ok(Some(owner))
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn is_denied(error: &io::Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied
}
