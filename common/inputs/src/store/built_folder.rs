//! Folders that a program builds on this machine, such as Python environments. They live in the
//! input store under a *claim* (a reservation of space), so they count against the store's size
//! limit and are evicted like a job's data.
//!
//! **Invariant:** a folder counts as built only once all of it is on disk.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use convoy_files::{FileError, ensure_folder, folder_tree};

use super::{COMPLETE, Claim, Store, VIEWS};
use crate::{ContentId, Digest, InputError, Lease, Progress};

/// Holds built folders while they are deleted.
const DELETED: &str = "deleted";

/// The exclusive right to fill a claim's folder. Dropping it unfinished deletes the folder, which
/// blocks.
#[derive(Debug)]
pub struct FolderBuild {
    claim: Arc<Claim>,
    lease: Lease,
}

impl Store {
    pub(super) fn built_folder(&self, id: &Digest) -> PathBuf {
        self.path(VIEWS, id).join("built")
    }

    /// Moves a built folder away for deletion in the background. Deleting a PyTorch installation
    /// can take minutes, and holding the store's lock for that long would block all other jobs. The
    /// caller holds that lock, and the claim must be unused.
    pub(super) fn set_built_folder_aside(&self, id: &Digest) {
        let folder = self.built_folder(id);
        // After an error, the folder is deleted with the rest of the claim.
        if folder.exists() && ensure_folder(&self.folder.join(DELETED)).is_ok() {
            let _ = fs::rename(folder, self.path(DELETED, id));
        }
    }

    /// Deletes the folders that were set aside, including those left by processes that have exited.
    pub(super) fn delete_in_background(&self) {
        let entries = fs::read_dir(self.folder.join(DELETED))
            .into_iter()
            .flatten();
        let folders = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
        if folders.is_empty() {
            return;
        }
        std::thread::spawn(move || {
            for folder in folders {
                // Another thread may be deleting it too.
                let _ = folder_tree::remove(&folder);
            }
        });
    }
}

impl Claim {
    /// Where this claim's folder is built. It may not exist yet.
    #[must_use]
    pub fn built_folder(&self) -> PathBuf {
        self.store().built_folder(&self.id())
    }

    /// Creates the folder for a new build, or returns `None` if it is already built. Waits while
    /// another thread or process builds it.
    ///
    /// # Errors
    /// If the store can't be written, or `progress` is cancelled.
    pub fn begin_build(
        self: &Arc<Self>,
        progress: &Progress,
    ) -> Result<Option<FolderBuild>, InputError> {
        if self.is_built() {
            return Ok(None);
        }
        let lease = self.store().lease(&self.id(), progress)?;
        // Another process may have finished the build while this one waited for the lease.
        if self.is_built() {
            return Ok(None);
        }
        // Remove whatever an interrupted build has left.
        self.store().delete_in_background();
        self.remove_built_folder()?;
        ensure_folder(&self.built_folder().join(FolderBuild::TEMPORARY_FOLDER))?;
        Ok(Some(FolderBuild {
            claim: Arc::clone(self),
            lease,
        }))
    }

    fn is_built(&self) -> bool {
        // A new build removes the marker before it creates the folder.
        self.built_folder().is_dir() && self.store().path(COMPLETE, &self.id()).exists()
    }

    fn remove_built_folder(&self) -> Result<(), FileError> {
        crate::lease::remove_if_present(&self.store().path(COMPLETE, &self.id()))?;
        let folder = self.built_folder();
        if !folder.exists() {
            return Ok(());
        }
        folder_tree::remove(&folder).map_err(|source| FileError::new("delete", &folder, source))
    }
}

impl FolderBuild {
    /// Where the build may keep files that it does not need afterwards, relative to its folder.
    pub const TEMPORARY_FOLDER: &str = "temporary";

    /// Syncs the folder and marks it as built. Call this once no process writes to it any more.
    ///
    /// # Errors
    /// If the folder does not fit in the store, can't be synced, or another process has taken over
    /// the build.
    pub fn finish(&self) -> Result<(), InputError> {
        let folder = self.claim.built_folder();
        if !self.lease.is_held() {
            let cause = io::Error::other("another process has taken over the build; try again");
            return Err(FileError::new("build", &folder, cause).into());
        }
        let temporary = folder.join(Self::TEMPORARY_FOLDER);
        folder_tree::remove(&temporary)
            .map_err(|source| FileError::new("delete", &temporary, source))?;
        let bytes = folder_tree::used_bytes(&folder)
            .ok_or(InputError::Malformed("folders are nested too deeply"))?;
        // Record the folder as a dummy object, so that it counts against the store's limit. No real
        // object has this digest.
        let digest = self.claim.id();
        // The folder is already written, so no bytes are pending.
        self.claim.extend(&[ContentId { digest, bytes }], 0)?;
        let sync = || io::Result::Ok(rustix::fs::syncfs(File::open(&folder)?)?);
        sync().map_err(|source| FileError::new("sync", &folder, source))?;
        self.claim.mark_complete()
    }
}

impl Drop for FolderBuild {
    fn drop(&mut self) {
        if self.lease.is_held()
            && !self.claim.is_built()
            && let Err(error) = self.claim.remove_built_folder()
        {
            tracing::warn!(%error, "cannot delete a partly installed Python environment");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn small_store() -> (Store, tempfile::TempDir) {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::new(folder.path().into(), Some(1));
        store.set_pinned(BTreeSet::new());
        (store, folder)
    }

    fn build(store: &Store, key: u8) -> Result<Arc<Claim>, InputError> {
        let claim = Arc::new(store.claim(Digest([key; 32]))?);
        let build = claim.begin_build(&Progress::default())?.unwrap();
        fs::write(claim.built_folder().join("file"), vec![1; 600_000]).unwrap();
        build.finish()?;
        Ok(claim)
    }

    #[test]
    fn folder_is_evicted_only_when_it_is_not_in_use() {
        let (store, _folder) = small_store();
        let first = build(&store, 1).unwrap();
        assert!(first.begin_build(&Progress::default()).unwrap().is_none());
        assert!(build(&store, 2).unwrap_err().is_out_of_space());
        assert!(!store.built_folder(&Digest([2; 32])).exists());

        let folder = first.built_folder();
        drop(first);
        let second = build(&store, 2).unwrap().id();
        assert!(!folder.exists());
        assert_eq!(store.complete_inputs(), []);
        assert!(store.free(&[second], false).unwrap() >= 600_000);
    }

    #[test]
    fn build_that_lost_its_lease_neither_completes_nor_deletes_the_folder() {
        let (store, _folder) = small_store();
        let claim = Arc::new(store.claim(Digest([1; 32])).unwrap());
        let build = claim.begin_build(&Progress::default()).unwrap().unwrap();
        fs::write(claim.incoming_folder().with_extension("lease"), "other").unwrap();
        assert!(build.finish().is_err());
        drop(build);
        assert!(claim.built_folder().exists() && !claim.is_built());
    }

    #[test]
    fn build_starts_afresh_after_a_crash_or_a_deletion_by_hand() {
        let (store, _folder) = small_store();
        let leftover = store.built_folder(&Digest([1; 32])).join("leftover");
        fs::create_dir_all(&leftover).unwrap();
        let claim = build(&store, 1).unwrap();
        assert!(!leftover.exists());

        fs::remove_dir_all(claim.built_folder()).unwrap();
        assert!(build(&store, 1).unwrap().is_built());
    }
}
