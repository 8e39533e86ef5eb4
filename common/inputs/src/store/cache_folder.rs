//! Folders in which a program keeps its own cache, such as uv its downloads. Several processes may
//! use one at a time. It counts against the store's size limit, and is evicted as a whole.
//!
//! **Invariant:** a use leaves a marker until what it wrote is counted and on disk. A folder with a
//! marker is deleted once nobody uses it, so a crash leaves no damaged or uncounted files.

use std::fs::{self, File};
use std::path::PathBuf;

use convoy_files::{CreateOutcome, ensure_folder, folder_tree, free_bytes};

use super::{Claim, Store, VIEWS};
use crate::{ContentId, Digest, InputError, digest_of};

/// One use of a cache. Dropping it records the cache's size, which blocks.
#[derive(Debug)]
pub struct CacheFolder {
    store: Store,
    id: Digest,
    /// `None` only during the drop.
    claim: Option<Claim>,
    marker: PathBuf,
}

impl Store {
    /// Opens the cache named `id`, which may be empty. This call blocks.
    ///
    /// # Errors
    /// If the store can't be written.
    pub fn open_cache(&self, id: Digest) -> Result<CacheFolder, InputError> {
        self.free_if_marked(id)?;
        let claim = self.claim(id)?;
        let markers = self.markers_folder(&id);
        ensure_folder(&claim.built_folder())?;
        ensure_folder(&markers)?;
        let mut number = 0_u32;
        let marker = loop {
            let marker = markers.join(number.to_string());
            if convoy_files::create_new(&marker, |_| Ok(()))? == CreateOutcome::New {
                break marker;
            }
            number += 1;
        };
        Ok(CacheFolder {
            store: self.clone(),
            id,
            claim: Some(claim),
            marker,
        })
    }

    fn markers_folder(&self, id: &Digest) -> PathBuf {
        self.path(VIEWS, id).join("uses")
    }

    /// Keeps a cache that is in use, to which the markers may belong.
    fn free_if_marked(&self, id: Digest) -> Result<(), InputError> {
        let mut markers = fs::read_dir(self.markers_folder(&id)).into_iter().flatten();
        if markers.next().is_some() {
            let dry_run = false;
            self.free(&[id], dry_run)?;
        }
        Ok(())
    }
}

impl CacheFolder {
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.store.built_folder(&self.id)
    }

    /// Counts and syncs what was written. `None` if the cache must not be kept.
    fn settle(&self, claim: &Claim) -> Option<()> {
        let bytes = folder_tree::used_bytes(&self.path())?;
        let free_bytes = free_bytes(&self.store.folder).unwrap_or(u64::MAX);
        if is_too_large(bytes, self.store.limit_bytes, free_bytes) {
            return None;
        }
        let objects = self.store.claimed_objects(&self.id);
        let counted_bytes: u64 = objects.iter().map(|object| object.bytes).sum();
        if bytes > counted_bytes {
            // Record the growth as a dummy object. No real object has this digest.
            let growth = ContentId {
                digest: digest_of(format!("{} {counted_bytes}", self.id).as_bytes()),
                bytes: bytes - counted_bytes,
            };
            claim.extend(&[growth], 0).ok()?;
        }
        rustix::fs::syncfs(File::open(self.marker.parent()?).ok()?).ok()
    }
}

impl Drop for CacheFolder {
    fn drop(&mut self) {
        if let Some(claim) = self.claim.take()
            && self.settle(&claim).is_some()
        {
            // A marker that stays only costs the cache.
            let _ = fs::remove_file(&self.marker);
        }
        if let Err(error) = self.store.free_if_marked(self.id) {
            tracing::warn!(%error, "cannot delete a cache of downloaded packages");
        }
    }
}

/// A cache only grows, so it starts afresh once it takes half of the store's limit, or more of the
/// disk than is left.
fn is_too_large(bytes: u64, limit_bytes: u64, free_bytes: u64) -> bool {
    bytes > limit_bytes / 2 || bytes > free_bytes
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const ID: Digest = Digest([1; 32]);

    fn small_store() -> (Store, tempfile::TempDir) {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::new(folder.path().into(), Some(1));
        store.set_pinned(BTreeSet::new());
        (store, folder)
    }

    fn add_file(store: &Store, name: &str) -> PathBuf {
        let cache = store.open_cache(ID).unwrap();
        let file = cache.path().join(name);
        fs::write(&file, vec![1; 200_000]).unwrap();
        file
    }

    #[test]
    fn cache_counts_against_the_limit_and_makes_way_for_an_input() {
        let (store, _folder) = small_store();
        add_file(&store, "first");
        let file = add_file(&store, "second");
        let input = store.claim(Digest([2; 32])).unwrap();
        input.extend(&[], 500_000).unwrap();
        assert!(file.exists());

        let in_use = store.open_cache(ID).unwrap();
        assert!(input.extend(&[], 700_000).unwrap_err().is_out_of_space());
        drop(in_use);
        input.extend(&[], 700_000).unwrap();
        assert!(!file.exists());
    }

    #[test]
    fn cache_that_outgrows_its_share_is_deleted_after_its_last_use() {
        let (store, _folder) = small_store();
        let other_use = store.open_cache(ID).unwrap();
        let files = ["first", "second", "third"].map(|name| add_file(&store, name));
        assert!(files[0].exists());
        drop(other_use);
        assert!(!files[0].exists());
    }

    #[test]
    fn cache_that_has_filled_a_disk_is_too_large_under_any_limit() {
        assert!(is_too_large(900, u64::MAX, 100));
        assert!(!is_too_large(100, u64::MAX, 900));
    }

    #[test]
    fn cache_starts_afresh_after_a_crash() {
        let (store, _folder) = small_store();
        let file = add_file(&store, "unsynced");
        fs::write(store.markers_folder(&ID).join("0"), "").unwrap();
        let cache = store.open_cache(ID).unwrap();
        assert!(cache.path().exists() && !file.exists());
    }
}
