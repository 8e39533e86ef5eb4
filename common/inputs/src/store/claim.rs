//! A claim is a reservation: it records which objects (file contents) in the input store belong to
//! one input, such as a job's dataset. Claimed objects count against the store's size limit, and
//! can't be evicted while the claim is held.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use convoy_files::{FileError, ensure_folder};

use super::{CLAIMS, COMPLETE, INCOMING, Store, WRONG_LENGTH, open_to_append};
use crate::stamps::{copy, regular_file_metadata};
use crate::{
    ContentId, Digest, FileList, InputError, MissingFiles, ObjectWriter, Progress, is_plain_name,
};

/// The size of a record in a claim file: an object's digest and its length.
const RECORD_BYTES: usize = 32 + 8;

/// Keeps an input from being evicted, by any process, until it is dropped.
#[derive(Debug)]
pub struct Claim {
    store: Store,
    id: Digest,
    /// The claim file, holding a shared `flock`.
    file: File,
}

/// How the objects of a list relate to the store and to a claim.
#[derive(Default)]
struct Inventory {
    /// The objects that are new to the claim, whether or not the store has them.
    added: Vec<ContentId>,
    missing: MissingFiles,
    /// The objects that are stored with another length, so that they or the list must be wrong.
    disputed: Vec<Digest>,
}

impl Store {
    /// Claims an input, which need not be in the store yet.
    ///
    /// # Errors
    /// If the store can't be written.
    pub fn claim(&self, id: Digest) -> Result<Claim, InputError> {
        let _lock = self.lock()?;
        let file = open_to_append(&self.path(CLAIMS, &id))?;
        // The shared lock marks the input as in use, and the mtime records its last use. Errors are
        // ignored; some file systems have no locks.
        let _ = file.lock_shared();
        let _ = file.set_modified(SystemTime::now());
        let store = self.clone();
        Ok(Claim { store, id, file })
    }

    /// Returns the digest and length of a file outside the store, from the digest cache if
    /// possible.
    ///
    /// # Errors
    /// If it can't be read.
    pub fn hash_file(
        &self,
        path: &Path,
        description: &str,
        progress: &Progress,
    ) -> Result<ContentId, InputError> {
        let stamps = self.stamps(&crate::digest_of(path.as_os_str().as_encoded_bytes()));
        let content = stamps.hash_file(path, description, progress)?;
        stamps.finish();
        Ok(content)
    }

    /// Copies a file into the store as a single-file input with the entry `name`.
    ///
    /// # Errors
    /// If it can't be read, changes meanwhile, or does not fit.
    pub fn import(
        &self,
        path: &Path,
        name: &Path,
        description: &str,
        progress: &Progress,
    ) -> Result<Claim, InputError> {
        let content = self.hash_file(path, description, progress)?;
        let list = FileList::single(name, content)?;
        let claim = self.claim(list.id())?;
        // Copy the file only if `reserve` reports it as missing. The list's only entry has index 0.
        if !claim.reserve(&list, &[0], progress)?.is_empty() {
            progress.start_stage(description, content.bytes);
            let writer = ObjectWriter::new(&claim)?;
            let mut object = writer.create(&content.digest)?;
            let file = regular_file_metadata(path).and_then(|_| File::open(path));
            file.and_then(|mut file| copy(&mut file, content.bytes, &mut object, progress))
                .map_err(|source| FileError::new("copy", path, source))?;
            if !writer.accept(object, content)? {
                let changed = io::Error::other("the file changed while it was being copied");
                return Err(FileError::new("copy", path, changed).into());
            }
            writer.finish()?;
        }
        claim.mark_complete()?;
        Ok(claim)
    }

    /// The objects that an input claims.
    pub(super) fn claimed_objects(&self, id: &Digest) -> Vec<ContentId> {
        let bytes = fs::read(self.path(CLAIMS, id)).unwrap_or_default();
        let parse = |record: &[u8; RECORD_BYTES]| {
            let (digest, bytes) = record.split_last_chunk()?;
            let (digest, bytes) = (digest.try_into().ok()?, u64::from_le_bytes(*bytes));
            Some(ContentId { digest, bytes })
        };
        bytes.as_chunks().0.iter().filter_map(parse).collect()
    }
}

impl Claim {
    #[must_use]
    pub fn id(&self) -> Digest {
        self.id
    }

    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Reserves space for `list` and its entries at `indexes`, evicting other inputs if needed, and
    /// stores the list. Returns the files that are still missing.
    ///
    /// # Errors
    /// If the files don't fit, or the list states a wrong length. Nothing is evicted in that case.
    pub fn reserve(
        &self,
        list: &FileList,
        indexes: &[u32],
        progress: &Progress,
    ) -> Result<MissingFiles, InputError> {
        let lock = self.store.lock()?;
        let Inventory {
            added,
            missing,
            disputed,
        } = self.take_inventory(list, indexes)?;
        if !disputed.is_empty() {
            // Hashing an object takes too long to hold the lock.
            drop(lock);
            for digest in &disputed {
                self.store.discard_if_damaged(digest, progress);
                // Fails if the hashing was cancelled.
                progress.advance(0)?;
                if self.store.has(digest) {
                    return Err(InputError::Malformed(WRONG_LENGTH));
                }
            }
            return self.reserve(list, indexes, progress);
        }
        if !added.is_empty() || !missing.is_empty() {
            self.store
                .ensure_space(&self.id, &added, missing.disk_bytes(list), progress)?;
            self.append(&added)?;
        }
        drop(lock);
        // An input that has lost a stored file is no longer complete.
        let is_missing = |index: &u32| missing.offset(*index).is_some();
        if list.stored_indexes().iter().any(is_missing) {
            let _ = fs::remove_file(self.store.path(COMPLETE, &self.id));
        }
        if !self.store.has(&list.id()) {
            let path = self.store.object_path(&list.id());
            ensure_folder(path.parent().unwrap_or(&path))?;
            convoy_files::create_new(&path, |file| file.write_all(list.as_bytes()))?;
        }
        Ok(missing)
    }

    /// Compares `list` and its entries at `indexes` with the store, whose lock the caller holds.
    fn take_inventory(&self, list: &FileList, indexes: &[u32]) -> Result<Inventory, InputError> {
        let partial = self.partial_objects();
        let already_claimed = self.store.claimed_objects(&self.id);
        let already_claimed: HashSet<Digest> = already_claimed
            .into_iter()
            .map(|object| object.digest)
            .collect();
        let mut inventory = Inventory::default();
        let mut lengths = HashMap::new();
        for index in indexes {
            let Some(content) = list.get(*index).and_then(|entry| entry.kind.content()) else {
                continue;
            };
            match lengths.insert(content.digest, content.bytes) {
                // Files with the same content share one object, which is reserved and sent once.
                Some(bytes) if bytes == content.bytes => continue,
                Some(_) => return Err(InputError::Malformed(WRONG_LENGTH)),
                None => {}
            }
            if !already_claimed.contains(&content.digest) {
                inventory.added.push(content);
            }
            match regular_file_metadata(&self.store.object_path(&content.digest)) {
                Ok(object) if object.len() == content.bytes => {}
                Ok(_) => inventory.disputed.push(content.digest),
                Err(_) => {
                    // Resume an interrupted transfer, unless the partial file is too long.
                    let offset = partial.get(&content.digest).copied();
                    let offset = offset.filter(|offset| *offset <= content.bytes);
                    inventory.missing.insert(*index, offset.unwrap_or(0));
                }
            }
        }
        // The list itself is an object too.
        let (digest, bytes) = (list.id(), list.as_bytes().len() as u64);
        if !already_claimed.contains(&digest) {
            inventory.added.push(ContentId { digest, bytes });
        }
        Ok(inventory)
    }

    /// Claims `objects`, and frees space for them and for `pending_bytes` whose digests are not
    /// known yet.
    ///
    /// # Errors
    /// If they don't fit.
    pub fn extend(&self, objects: &[ContentId], pending_bytes: u64) -> Result<(), InputError> {
        let _lock = self.store.lock()?;
        // A dummy object makes the pending bytes count against the limit. It is not recorded.
        let placeholder = ContentId {
            digest: Digest([0; 32]),
            bytes: pending_bytes,
        };
        let added = [objects, &[placeholder]].concat();
        self.store
            .ensure_space(&self.id, &added, pending_bytes, &Progress::default())?;
        self.append(objects)
    }

    /// Records that all reserved files have arrived.
    ///
    /// # Errors
    /// If the store can't be written.
    pub fn mark_complete(&self) -> Result<(), InputError> {
        if !self.store.is_complete(&self.id) {
            ensure_folder(&self.store.folder.join(COMPLETE))?;
            convoy_files::create_new(&self.store.path(COMPLETE, &self.id), |_| Ok(()))?;
        }
        Ok(())
    }

    /// Releases the claim and deletes the objects that no other input claims.
    ///
    /// # Errors
    /// If the store can't be locked.
    pub fn release(self) -> Result<(), InputError> {
        let Self { store, id, file } = self;
        drop(file);
        let dry_run = false;
        store.free(&[id], dry_run).map(drop)
    }

    /// Creates a folder of symlinks to the stored files of `list` under `prefix`, named relative to
    /// `prefix`. For programs that need ordinary paths.
    ///
    /// # Errors
    /// If a link can't be created.
    pub fn view(&self, list: &FileList, prefix: &Path) -> Result<PathBuf, InputError> {
        let folder = self.store.links_folder(&self.id);
        let prefix = PathBuf::from_iter(prefix.components());
        // Skip entries without content, and names that are not below `prefix` or that contain `..`.
        for (_, entry) in list.entries() {
            let name = entry.name.strip_prefix(&prefix).ok();
            let name = name.filter(|name| is_plain_name(name));
            let (Some(name), Some(content)) = (name, entry.kind.content()) else {
                continue;
            };
            let link = folder.join(name);
            let created = fs::create_dir_all(link.parent().unwrap_or(&folder)).and_then(|()| {
                std::os::unix::fs::symlink(self.store.object_path(&content.digest), &link)
            });
            match created {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(FileError::new("create", &link, error).into());
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(folder)
    }

    pub(crate) fn incoming_folder(&self) -> PathBuf {
        self.store.path(INCOMING, &self.id)
    }

    /// The length of each partial object left by an interrupted transfer.
    fn partial_objects(&self) -> BTreeMap<Digest, u64> {
        let length = |entry: fs::DirEntry| {
            let digest = entry.file_name().to_str()?.parse().ok()?;
            Some((digest, entry.metadata().ok()?.len()))
        };
        let entries = fs::read_dir(self.incoming_folder()).into_iter().flatten();
        entries.flatten().filter_map(length).collect()
    }

    /// Durably appends `objects` to the claim file.
    pub(super) fn append(&self, objects: &[ContentId]) -> Result<(), InputError> {
        if objects.is_empty() {
            return Ok(());
        }
        let mut records = Vec::with_capacity(objects.len() * RECORD_BYTES);
        for object in objects {
            records.extend(object.digest.0);
            records.extend(object.bytes.to_le_bytes());
        }
        let append = || {
            // Cut off any partial record that a crash has left.
            let length = self.file.metadata()?.len();
            self.file.set_len(length - length % RECORD_BYTES as u64)?;
            (&self.file).write_all(&records)?;
            self.file.sync_data()
        };
        let path = self.store.path(CLAIMS, &self.id);
        Ok(append().map_err(|source| FileError::new("write", &path, source))?)
    }
}
