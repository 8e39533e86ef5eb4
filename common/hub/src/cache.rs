//! The Hugging Face download cache. Each repository has a folder `models--OWNER--NAME` with blobs
//! named by their SHA-256 and, for each commit, symlinks to them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use convoy_common::spec::HubFile;
use convoy_files::{FileError, ensure_folder};
use convoy_stores::{Environment, HubClient};

use crate::FileMetadata;

/// Length of a Git commit hash in hex.
const COMMIT_DIGITS: usize = 40;

/// The root of one user's cache.
pub(crate) struct Cache(PathBuf);

pub(crate) struct RepositoryCache {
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
        let default_path = || HubClient::home(environment).join("hub");
        Self(
            environment
                .path("HF_HUB_CACHE")
                .unwrap_or_else(default_path),
        )
    }

    /// `name` is `OWNER/NAME`.
    pub(crate) fn repository(&self, name: &str) -> RepositoryCache {
        let name = format!("models--{}", name.replace('/', "--"));
        RepositoryCache {
            folder: self.0.join(&name),
            locks: self.0.join(".locks").join(name),
        }
    }
}

impl RepositoryCache {
    /// The cached file at the latest known commit of its revision, if it was downloaded.
    pub(crate) fn find(&self, file: &HubFile) -> Option<PathBuf> {
        let path = self.path(&self.commit(&file.revision)?, file);
        path.is_file().then_some(path)
    }

    /// The recorded commit of a branch or tag, or `revision` itself if it is a commit.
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

    /// Blocks while another process downloads this blob. Hugging Face's tools take the same lock.
    pub(crate) fn lock(&self, sha256: &str) -> Result<File, FileError> {
        ensure_folder(&self.locks)?;
        let path = self.locks.join(format!("{sha256}.lock"));
        let file = File::create(&path).map_err(|source| FileError::new("lock", &path, source))?;
        // Where the file system has no locks, each process downloads into a file of its own.
        let _ = file.lock();
        Ok(file)
    }

    /// Links a downloaded blob into its commit's snapshot, and points the revision at that commit.
    pub(crate) fn publish(
        &self,
        file: &HubFile,
        metadata: &FileMetadata,
    ) -> Result<PathBuf, FileError> {
        let link = self.path(&metadata.commit, file);
        ensure_folder(link.parent().unwrap_or(&self.folder))?;
        // The link is relative, and lies in `snapshots/COMMIT/` plus the file's own folders.
        let to_repository = "../".repeat(2 + file.path.matches('/').count());
        let blob = format!("{to_repository}blobs/{}", metadata.sha256);
        match symlink(blob, &link) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(FileError::new("create", &link, error));
            }
            // An existing link is fine: the files of a commit never change.
            Ok(()) | Err(_) => {}
        }
        self.record(&file.revision, &metadata.commit)?;
        Ok(link)
    }

    /// The path of a file in a commit's snapshot; it may not exist.
    pub(crate) fn path(&self, commit: &str, file: &HubFile) -> PathBuf {
        let snapshots = self.folder.join("snapshots");
        snapshots.join(commit).join(Path::new(&file.path))
    }
}
