//! Where downloads lie: `models--OWNER--NAME` with the files by their SHA-256, and for each commit links to its files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use convoy_common::spec::HubFile;
use convoy_files::{FileError, ensure_folder};
use convoy_stores::{Environment, HubClient};

use crate::Found;

/// Digits of a commit.
const COMMIT_DIGITS: usize = 40;

/// The downloads of one user.
pub(crate) struct Cache(PathBuf);

/// Those of one repository.
pub(crate) struct Repository {
    folder: PathBuf,
    locks: PathBuf,
}

pub(crate) fn is_commit(revision: &str) -> bool {
    is_hexadecimal(revision, COMMIT_DIGITS)
}

pub(crate) fn is_hexadecimal(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl Cache {
    pub(crate) fn new(environment: &Environment) -> Self {
        let usual = || HubClient::home(environment).join("hub");
        Self(environment.path("HF_HUB_CACHE").unwrap_or_else(usual))
    }

    /// `name` is `OWNER/NAME`.
    pub(crate) fn repository(&self, name: &str) -> Repository {
        let name = format!("models--{}", name.replace('/', "--"));
        Repository {
            folder: self.0.join(&name),
            locks: self.0.join(".locks").join(name),
        }
    }
}

impl Repository {
    /// Where the file of the newest known commit of its revision lies, if it was downloaded.
    pub(crate) fn find(&self, file: &HubFile) -> Option<PathBuf> {
        let path = self.path(&self.commit(&file.revision)?, file);
        path.is_file().then_some(path)
    }

    /// The newest known commit of a revision.
    pub(crate) fn commit(&self, revision: &str) -> Option<String> {
        let recorded = fs::read_to_string(self.folder.join("refs").join(revision));
        let commit = recorded.as_deref().map_or(revision, str::trim);
        is_commit(commit).then(|| commit.to_owned())
    }

    /// Records the newest commit of a branch or a tag.
    pub(crate) fn record(&self, revision: &str, commit: &str) -> Result<(), FileError> {
        if is_commit(revision) || self.commit(revision).as_deref() == Some(commit) {
            return Ok(());
        }
        let reference = self.folder.join("refs").join(revision);
        ensure_folder(reference.parent().unwrap_or(&self.folder))?;
        convoy_files::replace(&reference, |writer| writer.write_all(commit.as_bytes()))
    }

    pub(crate) fn blob(&self, sha256: &str) -> PathBuf {
        self.folder.join("blobs").join(sha256)
    }

    /// Waits until no one else downloads this file. Hugging Face's tools take the same lock.
    pub(crate) fn lock(&self, sha256: &str) -> Result<File, FileError> {
        ensure_folder(&self.locks)?;
        let path = self.locks.join(format!("{sha256}.lock"));
        let file = File::create(&path).map_err(|source| FileError::new("lock", &path, source))?;
        // Where the file system has no locks, each process downloads into a file of its own.
        let _ = file.lock();
        Ok(file)
    }

    /// Enters a downloaded file into its commit, and the commit as the newest of its revision.
    pub(crate) fn publish(&self, file: &HubFile, found: &Found) -> Result<PathBuf, FileError> {
        let link = self.path(&found.commit, file);
        ensure_folder(link.parent().unwrap_or(&self.folder))?;
        let up = "../".repeat(2 + file.path.matches('/').count());
        let blob = format!("{up}blobs/{}", found.sha256);
        match symlink(blob, &link) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(FileError::new("create", &link, error));
            }
            Ok(()) | Err(_) => {}
        }
        self.record(&file.revision, &found.commit)?;
        Ok(link)
    }

    /// Where a file of a commit is, or would be.
    pub(crate) fn path(&self, commit: &str, file: &HubFile) -> PathBuf {
        let commits = self.folder.join("snapshots");
        commits.join(commit).join(Path::new(&file.path))
    }
}
