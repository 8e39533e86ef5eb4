//! Keeps a store below its limit: whole inputs go, the least recently used first.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File, TryLockError};
use std::sync::PoisonError;
use std::time::{Duration, SystemTime};

use convoy_files::free_bytes;

use super::{CLAIMS, COMPLETE, INCOMING, Store, UNPACKED, VIEWS};
use crate::{Content, Digest, InputError, Progress};

/// A file takes whole blocks.
const BLOCK_BYTES: u64 = 4_096;
/// Left free on the disk for logs and checkpoints, or as much as is written where that is less.
const MAX_SPARE_BYTES: u64 = 1 << 30;

/// What a file of this length takes on a disk.
pub(crate) fn on_disk(bytes: u64) -> u64 {
    bytes.div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES)
}

/// All claimed objects, each with how many claims it has and what it takes.
struct Census {
    objects: HashMap<Digest, (u32, u64)>,
    bytes: u64,
}

/// An input that can go, with the objects that go with it.
struct Victim {
    id: Digest,
    objects: Vec<Digest>,
}

impl Store {
    /// Deletes those of `inputs` that are neither pinned nor in use, and returns the bytes that
    /// this frees. With `dry_run` it only counts them.
    ///
    /// # Errors
    /// If the store can't be locked.
    pub fn free(&self, inputs: &[Digest], dry_run: bool) -> Result<u64, InputError> {
        if !inputs.iter().any(|id| self.path(CLAIMS, id).exists()) {
            return Ok(0);
        }
        let _lock = self.lock()?;
        let mut census = self.census();
        let mut bytes = 0;
        for id in self
            .evictable()
            .into_iter()
            .filter(|id| inputs.contains(id))
        {
            let victim = census.remove(self, id);
            bytes += self.written_bytes(&victim);
            if !dry_run {
                self.delete(&victim, &Progress::default());
            }
        }
        Ok(bytes)
    }

    /// For how long nobody has used an input. None while somebody does, and on a file system
    /// without locks, where that can't be known.
    #[must_use]
    pub fn idle_time(&self, id: &Digest) -> Option<Duration> {
        let claim = File::options()
            .append(true)
            .open(self.path(CLAIMS, id))
            .ok()?;
        claim.try_lock().ok()?;
        let used = claim.metadata().ok()?.modified().ok()?;
        Some(used.elapsed().unwrap_or_default())
    }

    /// Counts as a use of an input, if it is there.
    pub fn touch(&self, id: &Digest) {
        let claim = File::options().append(true).open(self.path(CLAIMS, id));
        let _ = claim.and_then(|claim| claim.set_modified(SystemTime::now()));
    }

    /// Of a partial input, less than it has reserved.
    fn written_bytes(&self, Victim { id, objects }: &Victim) -> u64 {
        let partial = fs::read_dir(self.path(INCOMING, id)).into_iter().flatten();
        let whole = objects
            .iter()
            .flat_map(|digest| [self.object(digest), self.path(UNPACKED, digest)]);
        let paths = whole.chain(partial.flatten().map(|entry| entry.path()));
        let files = paths.filter_map(|path| path.metadata().ok());
        files.map(|file| on_disk(file.len())).sum()
    }

    /// Makes room for the objects `added` to the claim `own`, and for `unwritten_bytes` on the
    /// disk. The caller holds the lock.
    pub(super) fn make_room(
        &self,
        own: &Digest,
        added: &[Content],
        unwritten_bytes: u64,
        progress: &Progress,
    ) -> Result<(), InputError> {
        let spare_bytes = unwritten_bytes.min(MAX_SPARE_BYTES);
        let free = free_bytes(&self.folder).unwrap_or(u64::MAX);
        let lacking = unwritten_bytes
            .saturating_add(spare_bytes)
            .saturating_sub(free);
        if lacking == 0 && self.upper_bound(added) <= self.limit_bytes {
            return Ok(());
        }
        let mut census = self.census();
        added.iter().for_each(|object| census.add(*object));
        let before = census.bytes;
        let goal = self.limit_bytes.min(before.saturating_sub(lacking));
        let mut victims = Vec::new();
        for id in self.evictable().into_iter().filter(|id| id != own) {
            if census.bytes > goal {
                victims.push(census.remove(self, id));
            }
        }
        let folder = self.folder.clone();
        if census.bytes > self.limit_bytes {
            let mine = [&self.claimed_objects(own), added].concat();
            let needed_bytes = total(BTreeSet::from_iter(mine));
            return Err(InputError::OverLimit {
                folder,
                needed_bytes,
                kept_bytes: census.bytes.saturating_sub(needed_bytes),
                limit_bytes: self.limit_bytes,
            });
        }
        if before - census.bytes < lacking {
            return Err(InputError::DiskFull {
                folder,
                needed_bytes: unwritten_bytes,
                free_bytes: free.saturating_add(before - census.bytes),
                spare_bytes,
            });
        }
        victims
            .iter()
            .for_each(|victim| self.delete(victim, progress));
        Ok(())
    }

    /// Counts shared objects several times, which needs no table of all of them.
    fn upper_bound(&self, added: &[Content]) -> u64 {
        let claims = self.claimed().into_iter();
        let claims = claims.map(|id| total(self.claimed_objects(&id)));
        let others = [added.to_vec(), self.unpacked_files()].map(total);
        claims.chain(others).fold(0, u64::saturating_add)
    }

    fn census(&self) -> Census {
        let mut census = Census {
            objects: HashMap::new(),
            bytes: 0,
        };
        for id in self.claimed() {
            self.claimed_objects(&id)
                .into_iter()
                .for_each(|object| census.add(object));
        }
        for file in self.unpacked_files() {
            if let Some((_, bytes)) = census.objects.get_mut(&file.digest) {
                *bytes = bytes.saturating_add(file.bytes);
                census.bytes = census.bytes.saturating_add(file.bytes);
            }
        }
        census
    }

    fn unpacked_files(&self) -> Vec<Content> {
        let file = |entry: fs::DirEntry| {
            let digest = entry.file_name().to_str()?.parse().ok()?;
            let bytes = entry.metadata().ok()?.len();
            Some(Content { digest, bytes })
        };
        let entries = fs::read_dir(self.folder.join(UNPACKED))
            .into_iter()
            .flatten();
        entries.flatten().filter_map(file).collect()
    }

    /// Inputs that are neither pinned nor in use, the least recently used first. Nobody can begin
    /// to use one while the caller holds the lock.
    fn evictable(&self) -> Vec<Digest> {
        let pinned = self
            .pinned
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let Some(pinned) = pinned else {
            return Vec::new();
        };
        let is_unused = |id: &Digest| {
            let claim = File::options().append(true).open(self.path(CLAIMS, id));
            claim.is_ok_and(|claim| !matches!(claim.try_lock(), Err(TryLockError::WouldBlock)))
        };
        let claimed = self.claimed().into_iter();
        claimed
            .filter(|id| !pinned.contains(id) && is_unused(id))
            .collect()
    }

    /// The claim goes last, so that whatever a crash or an error leaves is found again.
    fn delete(&self, Victim { id, objects }: &Victim, progress: &Progress) {
        tracing::info!(input = id.short(), files = objects.len(), "input deleted");
        let _ = fs::remove_file(self.path(COMPLETE, id));
        for folder in [INCOMING, VIEWS] {
            let _ = fs::remove_dir_all(self.path(folder, id));
        }
        let unpacked = self.unpacked_files().into_iter().map(|file| file.digest);
        let unpacked: BTreeSet<Digest> = unpacked.collect();
        let mut is_gone = true;
        for digest in objects {
            if unpacked.contains(digest) {
                let _ = fs::remove_file(self.path(UNPACKED, digest));
            }
            is_gone &= fs::remove_file(self.object(digest)).is_ok() || !self.has(digest);
            let _ = progress.advance(0);
        }
        if is_gone {
            let _ = fs::remove_file(self.path(CLAIMS, id));
        }
    }
}

impl Census {
    fn add(&mut self, object: Content) {
        let (claims, bytes) = self.objects.entry(object.digest).or_default();
        if *claims == 0 {
            *bytes = on_disk(object.bytes);
            self.bytes = self.bytes.saturating_add(*bytes);
        }
        *claims += 1;
    }

    fn remove(&mut self, store: &Store, id: Digest) -> Victim {
        let mut objects = Vec::new();
        for object in store.claimed_objects(&id) {
            if let Some((claims, bytes)) = self.objects.get_mut(&object.digest) {
                *claims = claims.saturating_sub(1);
                if *claims == 0 {
                    self.bytes = self.bytes.saturating_sub(*bytes);
                    objects.push(object.digest);
                }
            }
        }
        Victim { id, objects }
    }
}

fn total(objects: impl IntoIterator<Item = Content>) -> u64 {
    let sizes = objects.into_iter().map(|object| on_disk(object.bytes));
    sizes.fold(0, u64::saturating_add)
}
