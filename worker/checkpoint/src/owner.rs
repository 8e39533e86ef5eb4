//! Which folder below a root belongs to a job: for its checkpoints, and equally for logs and curves.
//!
//! A job's folder is `ROOT/JOB`, and the file [`OWNER_FILE`] in it names the job's token. If another
//! job with the same id has that folder, it is `ROOT/repeated.TOKEN/JOB`. The functions here return
//! the job's root, that is the folder above `JOB`, so the layout below it is the same in both cases.
//!
//! **Invariant:** of all jobs that claim `ROOT/JOB`, from whichever hosts, at most one gets it.

#[cfg(test)]
mod tests;

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use convoy_common::ids::JobId;
use convoy_common::owner::{Adoption, OwnerToken};
use convoy_files::{CreateOutcome, FileError};

use crate::layout::latest;
use crate::probe::open;

/// Name of the file in a job's folder that holds its token.
pub const OWNER_FILE: &str = "convoy-owner";

const REPEATED_PREFIX: &str = "repeated.";

/// An owner file has 17 bytes; a longer one is foreign whatever follows.
const MAX_OWNER_BYTES: u64 = 64;

/// A job's claim to a folder below one root.
#[derive(Clone, Copy, Debug)]
pub struct FolderClaim<'a> {
    /// `checkpoints.folder`, an agent's `work_dir` or `log_dir`, or `logging.tensorboard`.
    pub root: &'a Path,
    /// Names the folder.
    pub job: &'a JobId,
    /// Distinguishes the job from others with its id.
    pub token: OwnerToken,
    /// Whether files that name no owner may be this job's.
    pub adoption: Adoption,
}

/// The state of `ROOT/JOB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Usual {
    Own,
    /// Missing or empty.
    Free,
    /// It names no owner, and its files may be taken for the job's.
    Adoptable,
    Foreign,
}

impl FolderClaim<'_> {
    /// The root under which the job has a folder, if it has one. Writes nothing.
    ///
    /// # Errors
    /// If the file system fails, so that the owner is unknown.
    pub fn find(&self) -> Result<Option<PathBuf>, FileError> {
        Ok(match self.usual()? {
            Usual::Own => Some(self.root.to_owned()),
            Usual::Free | Usual::Adoptable | Usual::Foreign if self.has_moved()? => {
                Some(self.separate_root())
            }
            Usual::Adoptable => Some(self.root.to_owned()),
            Usual::Free | Usual::Foreign => None,
        })
    }

    /// The root under which the job may write. Every later call gives the same one.
    ///
    /// A root that can't be written to is no error here: whoever writes there next fails with the
    /// same cause, and knows whether to report it, wait or give up.
    ///
    /// # Errors
    /// As [`FolderClaim::find`].
    pub fn claim(&self) -> Result<PathBuf, FileError> {
        let is_own = match self.usual()? {
            Usual::Own => true,
            Usual::Foreign => false,
            Usual::Free | Usual::Adoptable if self.has_moved()? => false,
            Usual::Free | Usual::Adoptable => match self.mark() {
                Ok(CreateOutcome::New) => true,
                Ok(CreateOutcome::AlreadyExists) | Err(_) => self.usual()? != Usual::Foreign,
            },
        };
        if is_own {
            return Ok(self.root.to_owned());
        }
        let root = self.separate_root();
        // From now on the job stays here, also if the other job's folder is removed.
        let _ = convoy_files::ensure_folder(&root.join(self.job.as_str()));
        Ok(root)
    }

    /// No job id looks like this name, as ids end with a hyphen and a number.
    fn separate_root(&self) -> PathBuf {
        self.root.join(repeated_name(self.token))
    }

    fn usual_folder(&self) -> PathBuf {
        self.root.join(self.job.as_str())
    }

    fn has_moved(&self) -> Result<bool, FileError> {
        let folder = self.separate_root().join(self.job.as_str());
        match fs::metadata(&folder) {
            Ok(_) => Ok(true),
            Err(error) if is_missing(&error) || is_denied(&error) => Ok(false),
            Err(error) => Err(FileError::new("find folder", &folder, error)),
        }
    }

    fn owner_text(&self) -> String {
        format!("{}\n", self.token)
    }

    fn mark(&self) -> Result<CreateOutcome, FileError> {
        let folder = self.usual_folder();
        convoy_files::ensure_folder(&folder)?;
        convoy_files::create_new(&folder.join(OWNER_FILE), |file| {
            file.write_all(self.owner_text().as_bytes())
        })
    }

    fn usual(&self) -> Result<Usual, FileError> {
        let folder = self.usual_folder();
        // Files first: an owner writes its mark before them, so they are never seen without it.
        let seen = has_files(&folder).and_then(|has_files| Ok((has_files, read_owner(&folder)?)));
        Ok(match seen {
            Ok((_, Some(owner))) if owner == self.owner_text().as_bytes() => Usual::Own,
            Ok((false, None)) => Usual::Free,
            Ok((true, None)) if self.may_adopt() => Usual::Adoptable,
            Ok((_, Some(_) | None)) => Usual::Foreign,
            Err(error) if is_missing(&error) => Usual::Free,
            Err(error) if is_denied(&error) => Usual::Foreign,
            Err(error) => return Err(FileError::new("find the owner of", &folder, error)),
        })
    }

    fn may_adopt(&self) -> bool {
        match self.adoption {
            Adoption::Never => false,
            // A damaged manifest must not cost a job its older checkpoints.
            Adoption::Unfinished => {
                !matches!(latest(self.root, self.job), Ok(Some((_, newest))) if newest.is_final)
            }
            Adoption::Always => true,
        }
    }
}

/// The name of the separate root of the job with this token.
#[must_use]
pub fn repeated_name(token: OwnerToken) -> String {
    format!("{REPEATED_PREFIX}{token}")
}

/// The token of the job whose separate root has this name.
#[must_use]
pub fn repeated_token(name: &str) -> Option<OwnerToken> {
    parse_token(name.strip_prefix(REPEATED_PREFIX)?)
}

/// The root that a job was given, from the one that it has claimed.
#[must_use]
pub fn usual_root(claimed: &Path) -> &Path {
    let above = separate_token(claimed).and(claimed.parent());
    above.unwrap_or(claimed)
}

/// The token of the job that has claimed `folder`; none for a folder of an older build.
///
/// # Errors
/// If its owner file can't be read or is damaged.
pub fn owner_of(folder: &Path) -> Result<Option<OwnerToken>, FileError> {
    let failed = |error| FileError::new("read", &folder.join(OWNER_FILE), error);
    let Some(text) = read_owner(folder).map_err(failed)? else {
        return Ok(folder.parent().and_then(separate_token));
    };
    let token = parse_token(String::from_utf8_lossy(&text).trim_end());
    let damaged =
        || io::Error::other("it is damaged; delete the folder by hand if it is this job's");
    token.map(Some).ok_or_else(|| failed(damaged()))
}

fn separate_token(root: &Path) -> Option<OwnerToken> {
    repeated_token(root.file_name()?.to_str()?)
}

fn parse_token(text: &str) -> Option<OwnerToken> {
    let token = OwnerToken(u64::from_str_radix(text, 16).ok()?);
    (token.to_string() == text).then_some(token)
}

/// Hidden names do not count: on some file systems the owner file has one while it is written.
fn has_files(folder: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        if !entry?.file_name().as_encoded_bytes().starts_with(b".") {
            return Ok(true);
        }
    }
    Ok(false)
}

fn read_owner(folder: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match open(&folder.join(OWNER_FILE)) {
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
