//! An input's hold on its objects: they count against the limit, and stay while it is in use.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use convoy_files::{FileError, ensure_folder};

use super::{CLAIMS, COMPLETE, INCOMING, Store, VIEWS, open_to_append};
use crate::stamps::{copy, regular};
use crate::{Content, Digest, FileList, InputError, Intake, Progress, Wanted};

/// A digest and a length.
const RECORD_BYTES: usize = 32 + 8;

/// Keeps an input from being evicted, by any process, until it is dropped.
#[derive(Debug)]
pub struct Claim {
    store: Store,
    id: Digest,
    /// With a shared lock.
    file: File,
}

impl Store {
    /// Claims the input with this id, which need not be there yet.
    ///
    /// # Errors
    /// If the store can't be written.
    pub fn claim(&self, id: Digest) -> Result<Claim, InputError> {
        let _lock = self.lock()?;
        let file = open_to_append(&self.path(CLAIMS, &id))?;
        let _ = file.lock_shared();
        let _ = file.set_modified(SystemTime::now());
        let store = self.clone();
        Ok(Claim { store, id, file })
    }

    /// The content of a file outside the store, which is read unless that was done before.
    ///
    /// # Errors
    /// If it can't be read.
    pub fn content_of(
        &self,
        path: &Path,
        what: &str,
        progress: &Progress,
    ) -> Result<Content, InputError> {
        let stamps = self.stamps(&crate::digest_of(path.as_os_str().as_encoded_bytes()));
        let content = stamps.content(path, what, progress)?;
        stamps.finish();
        Ok(content)
    }

    /// Copies one file in, as an input of its own under `name`.
    ///
    /// # Errors
    /// If it can't be read, changes meanwhile, or does not fit.
    pub fn import(
        &self,
        path: &Path,
        name: &Path,
        what: &str,
        progress: &Progress,
    ) -> Result<Claim, InputError> {
        let content = self.content_of(path, what, progress)?;
        let list = FileList::single(name, content)?;
        let claim = self.claim(list.id())?;
        if !claim.reserve(&list, &[0], progress)?.is_empty() {
            progress.begin(what, content.bytes);
            let intake = Intake::new(&claim)?;
            let mut object = intake.create(&content.digest)?;
            let file = regular(path).and_then(|_| File::open(path));
            file.and_then(|mut file| copy(&mut file, content.bytes, &mut object, progress))
                .map_err(|source| FileError::new("copy", path, source))?;
            if !intake.accept(object, content)? {
                let changed = io::Error::other("it changed meanwhile");
                return Err(FileError::new("copy", path, changed).into());
            }
            intake.finish()?;
        }
        claim.complete()?;
        Ok(claim)
    }

    /// The objects that an input claims.
    pub(super) fn claimed_objects(&self, id: &Digest) -> Vec<Content> {
        let bytes = fs::read(self.path(CLAIMS, id)).unwrap_or_default();
        let parse = |record: &[u8; RECORD_BYTES]| {
            let (digest, bytes) = record.split_last_chunk()?;
            let (digest, bytes) = (digest.try_into().ok()?, u64::from_le_bytes(*bytes));
            Some(Content { digest, bytes })
        };
        bytes.as_chunks().0.iter().filter_map(parse).collect()
    }
}

impl Claim {
    /// The input.
    #[must_use]
    pub fn id(&self) -> Digest {
        self.id
    }

    /// The store that it is in.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Makes room for `list` and its entries with these indexes, evicting other inputs if that is
    /// needed and enough, and stores the list. Returns what has yet to arrive.
    ///
    /// # Errors
    /// If they don't fit; nothing was evicted then.
    pub fn reserve(
        &self,
        list: &FileList,
        indexes: &[u32],
        progress: &Progress,
    ) -> Result<Wanted, InputError> {
        let lock = self.store.lock()?;
        let partial = self.partial_objects();
        let own = self.store.claimed_objects(&self.id);
        let own: HashSet<Digest> = own.into_iter().map(|object| object.digest).collect();
        let (mut wanted, mut added, mut seen) = (Wanted::default(), Vec::new(), HashSet::new());
        for index in indexes {
            let content = list.get(*index).and_then(|entry| entry.kind.content());
            let Some(content) = content.filter(|content| seen.insert(content.digest)) else {
                continue;
            };
            added.extend((!own.contains(&content.digest)).then_some(content));
            if !self.store.has(&content.digest) {
                let offset = partial.get(&content.digest).copied();
                let offset = offset.filter(|offset| *offset <= content.bytes);
                wanted.insert(*index, offset.unwrap_or(0));
            }
        }
        let (digest, bytes) = (list.id(), list.as_bytes().len() as u64);
        added.extend((!own.contains(&digest)).then_some(Content { digest, bytes }));
        if !added.is_empty() || !wanted.is_empty() {
            self.store
                .make_room(&self.id, &added, wanted.disk_bytes(list), progress)?;
            self.append(&added)?;
        }
        drop(lock);
        if !list
            .stored()
            .iter()
            .all(|index| wanted.offset(*index).is_none())
        {
            let _ = fs::remove_file(self.store.path(COMPLETE, &self.id));
        }
        if !self.store.has(&digest) {
            let path = self.store.object(&digest);
            ensure_folder(path.parent().unwrap_or(&path))?;
            convoy_files::create_new(&path, |file| file.write_all(list.as_bytes()))?;
        }
        Ok(wanted)
    }

    /// Claims `objects`, and makes room for them and for `coming_bytes` whose digests are not
    /// known yet.
    ///
    /// # Errors
    /// If they don't fit.
    pub fn extend(&self, objects: &[Content], coming_bytes: u64) -> Result<(), InputError> {
        let _lock = self.store.lock()?;
        let coming = Content {
            digest: Digest([0; 32]),
            bytes: coming_bytes,
        };
        let added = [objects, &[coming]].concat();
        self.store
            .make_room(&self.id, &added, coming_bytes, &Progress::default())?;
        self.append(objects)
    }

    /// Records that everything has arrived that was reserved.
    ///
    /// # Errors
    /// If the store can't be written.
    pub fn complete(&self) -> Result<(), InputError> {
        if !self.store.is_complete(&self.id) {
            ensure_folder(&self.store.folder.join(COMPLETE))?;
            convoy_files::create_new(&self.store.path(COMPLETE, &self.id), |_| Ok(()))?;
        }
        Ok(())
    }

    /// Gives the claim up for good, and deletes what no other input claims.
    ///
    /// # Errors
    /// If the store can't be locked.
    pub fn release(self) -> Result<(), InputError> {
        let Self { store, id, file } = self;
        drop(file);
        store.free(&[id], false).map(drop)
    }

    /// A folder of links to the stored files of `list` that lie below `below`, under their names
    /// from there: for programs that take paths.
    ///
    /// # Errors
    /// If a link can't be made.
    pub fn view(&self, list: &FileList, below: &Path) -> Result<PathBuf, InputError> {
        let folder = self.store.path(VIEWS, &self.id);
        let below = PathBuf::from_iter(below.components());
        for (_, entry) in list.entries() {
            let is_plain = |name: &&Path| {
                name.components()
                    .all(|part| matches!(part, Component::Normal(_)))
            };
            let name = entry.name.strip_prefix(&below).ok().filter(is_plain);
            let (Some(name), Some(content)) = (name, entry.kind.content()) else {
                continue;
            };
            let link = folder.join(name);
            let made = fs::create_dir_all(link.parent().unwrap_or(&folder)).and_then(|()| {
                std::os::unix::fs::symlink(self.store.object(&content.digest), &link)
            });
            match made {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(FileError::new("create", &link, error).into());
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(folder)
    }

    pub(crate) fn incoming(&self) -> PathBuf {
        self.store.path(INCOMING, &self.id)
    }

    /// How much of each object an interrupted transfer left.
    fn partial_objects(&self) -> BTreeMap<Digest, u64> {
        let length = |entry: fs::DirEntry| {
            let digest = entry.file_name().to_str()?.parse().ok()?;
            Some((digest, entry.metadata().ok()?.len()))
        };
        let entries = fs::read_dir(self.incoming()).into_iter().flatten();
        entries.flatten().filter_map(length).collect()
    }

    fn append(&self, objects: &[Content]) -> Result<(), InputError> {
        if objects.is_empty() {
            return Ok(());
        }
        let mut records = Vec::with_capacity(objects.len() * RECORD_BYTES);
        for object in objects {
            records.extend(object.digest.0);
            records.extend(object.bytes.to_le_bytes());
        }
        let append = || {
            // A crash may have left part of a record.
            let length = self.file.metadata()?.len();
            self.file.set_len(length - length % RECORD_BYTES as u64)?;
            (&self.file).write_all(&records)?;
            self.file.sync_data()
        };
        let path = self.store.path(CLAIMS, &self.id);
        Ok(append().map_err(|source| FileError::new("write", &path, source))?)
    }
}
