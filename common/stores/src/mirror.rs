//! Copies of remote files in the user's cache.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, io, thread};

use convoy_files::{FileError, ensure_folder};

use crate::cache::{self, Cache};
use crate::{Remote, RemoteFile, StoreError};

const CONCURRENT_DOWNLOADS: usize = 8;

/// The folder on this machine where the files of a [`Remote`] go.
pub struct Mirror<'a> {
    remote: &'a Remote,
    cache: Cache,
    /// Of the remote folder, below that of the files and below that of their versions.
    path: PathBuf,
}

impl<'a> Mirror<'a> {
    /// In the cache that the environment names.
    #[must_use]
    pub fn new(remote: &'a Remote) -> Self {
        let address = remote.address().replacen("://", "/", 1).replace(':', "-");
        Self {
            remote,
            cache: Cache::from_env(),
            path: address.split('/').filter(|part| *part != "..").collect(),
        }
    }

    /// Where the files go.
    #[must_use]
    pub fn folder(&self) -> PathBuf {
        self.cache.folder.join(&self.path)
    }

    /// Downloads the files that are missing or changed, and deletes the others that `is_wanted`
    /// would take for one of them.
    ///
    /// # Errors
    /// If they don't fit, or one can't be downloaded.
    pub fn fetch(
        &self,
        files: &[RemoteFile],
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(), StoreError> {
        if !files.iter().all(|file| self.is_here(file)) {
            let _alone = self.cache.lock()?;
            let missing: Vec<_> = files.iter().filter(|file| !self.is_here(file)).collect();
            self.check_room(missing.iter().filter_map(|file| file.bytes).sum())?;
            self.download_all(&missing)?;
        }
        let names: BTreeSet<&str> = files.iter().map(|file| file.name.as_str()).collect();
        for path in cache::files_below(&self.folder()) {
            let name = path
                .strip_prefix(self.folder())
                .unwrap_or(&path)
                .to_string_lossy();
            if is_wanted(&name) && !names.contains(&*name) {
                fs::remove_file(&path).map_err(|error| FileError::new("delete", &path, error))?;
            }
        }
        Ok(())
    }

    fn check_room(&self, needed: u64) -> Result<(), StoreError> {
        let taken = self.cache.bytes();
        if needed.saturating_add(taken) <= self.cache.limit_mb.saturating_mul(1_000_000) {
            return Ok(());
        }
        Err(StoreError::NoRoom {
            address: self.remote.address().to_owned(),
            needed_mb: needed.div_ceil(1_000_000),
            limit_mb: self.cache.limit_mb,
            taken_mb: taken / 1_000_000,
            folder: self.cache.folder.clone(),
        })
    }

    fn download_all(&self, files: &[&RemoteFile]) -> Result<(), StoreError> {
        let next = AtomicUsize::new(0);
        let work = || {
            while let Some(file) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
                self.download(file)
                    .inspect_err(|_| next.store(files.len(), Ordering::Relaxed))?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            let threads: Vec<_> = (0..CONCURRENT_DOWNLOADS)
                .map(|_| scope.spawn(work))
                .collect();
            threads.into_iter().try_for_each(|thread| {
                thread
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
        })
    }

    fn download(&self, file: &RemoteFile) -> Result<(), StoreError> {
        let (path, version) = (self.folder().join(&file.name), self.version_path(file));
        for path in [&path, &version] {
            ensure_folder(path.parent().unwrap_or(path))?;
        }
        let mut failure = None;
        let written = convoy_files::replace(&path, |writer| {
            self.remote.read(file, 0, writer).map_err(|error| {
                failure = Some(error);
                io::Error::other("the download failed")
            })
        });
        failure.map_or(Ok(()), Err)?;
        written?;
        fs::write(&version, file.version.as_deref().unwrap_or_default())
            .map_err(|error| FileError::new("write", &version, error).into())
    }

    fn is_here(&self, file: &RemoteFile) -> bool {
        let is_current = |version: &String| {
            fs::read_to_string(self.version_path(file)).is_ok_and(|here| here == *version)
        };
        self.folder().join(&file.name).metadata().is_ok_and(|here| {
            file.bytes.is_none_or(|bytes| bytes == here.len())
                && file.version.as_ref().is_none_or(is_current)
        })
    }

    fn version_path(&self, file: &RemoteFile) -> PathBuf {
        self.cache
            .folder
            .join("versions")
            .join(&self.path)
            .join(&file.name)
    }
}
