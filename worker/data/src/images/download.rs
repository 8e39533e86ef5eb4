//! Brings the files of an address into an input store.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use convoy_inputs::{
    Claim, ContentId, EntryKind, FileList, InputError, ListOrigin, ObjectWriter, PartialObject,
    Progress, Root, Stamp, Stamps, Store, digest_of, entry_name, parallel_map,
};
use convoy_stores::{Environment, RemoteFile, activity, redacted};

use super::error::ImagesError;
use super::remote::{RemoteFiles, remote_files_with};

/// A file of unknown length is checked against the store's limit after so many bytes.
const UNCHECKED_BYTES: u64 = 256 << 20;

/// Hides the latency of a bucket without running into rate limits.
const CONCURRENT_DOWNLOADS: usize = 8;

/// Far below any timeout for lack of progress.
const WATCH_PERIOD: Duration = Duration::from_millis(250);

/// Downloads for commands, which stay in the store while the process runs.
static IN_USE: Mutex<Vec<Claim>> = Mutex::new(Vec::new());

/// What stands for an address in a file list: no signature, and no closing slash.
pub(crate) fn root_name(address: &Path) -> PathBuf {
    let address = address.to_string_lossy();
    let shown = redacted(&address);
    shown.trim_end_matches('/').into()
}

/// Downloads into the user's store, and returns the path that corresponds to the address.
pub(super) fn for_command(address: &Path, progress: &Progress) -> Result<PathBuf, ImagesError> {
    let (list, claim) = into_store(
        address,
        &Environment::from_process(),
        &Store::for_user(),
        progress,
    )?;
    let folder = &list.origin().base;
    let view = claim.view(&list, folder)?;
    IN_USE
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .push(claim);
    let root = root_name(address);
    Ok(view.join(root.strip_prefix(folder).unwrap_or(&root)))
}

/// Downloads what is not in `store` yet. The list's base is the folder that holds the files.
pub(crate) fn into_store(
    address: &Path,
    environment: &Environment,
    store: &Store,
    progress: &Progress,
) -> Result<(FileList, Claim), ImagesError> {
    let root = root_name(address);
    progress.start_stage(format!("listing {}", root.display()), 0);
    let found = watching_servers(progress, || {
        remote_files_with(&address.to_string_lossy(), environment)
    })?;
    let base = match root.parent().filter(|_| !found.entry.is_empty()) {
        Some(folder) => folder.to_path_buf(),
        None => root.clone(),
    };
    let origin = origin(&root, base);
    progress.start_stage("waiting for another download of the same data", 0);
    let _lease = store.lease(&origin.key(), progress)?;
    progress.end_stage();
    // Until the digests are known, and with them the input's own name.
    let unnamed = store.claim(origin.key())?;
    let contents = watching_servers(progress, || download(&found, &root, &unnamed, progress))?;
    let entry = |(file, content): (&RemoteFile, ContentId)| {
        let name = match file.name == found.entry {
            true => root.clone(),
            false => origin.base.join(&file.name),
        };
        (entry_name(&name), EntryKind::Stored(content))
    };
    let entries: BTreeMap<_, _> = found.files.iter().zip(contents).map(entry).collect();
    let list = FileList::new(&origin, &entries)?;
    let claim = store.claim(list.id())?;
    if claim
        .reserve(&list, &list.stored_indexes(), progress)?
        .is_empty()
    {
        claim.mark_complete()?;
    }
    unnamed.release()?;
    Ok((list, claim))
}

fn origin(root: &Path, base: PathBuf) -> ListOrigin {
    let roots = vec![Root {
        path: root.to_owned(),
        is_relative: false,
    }];
    ListOrigin { base, roots }
}

/// Counts answers without data, and pauses that a server asks for, as `progress` of `work`.
fn watching_servers<T>(progress: &Progress, work: impl FnOnce() -> T) -> T {
    let (working, ended) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut seen = activity();
            while ended.recv_timeout(WATCH_PERIOD) == Err(RecvTimeoutError::Timeout) {
                if std::mem::replace(&mut seen, activity()) != seen {
                    let _ = progress.advance(0);
                }
            }
        });
        let _working = working;
        work()
    })
}

/// The content of each file.
fn download(
    found: &RemoteFiles,
    root: &Path,
    claim: &Claim,
    progress: &Progress,
) -> Result<Vec<ContentId>, ImagesError> {
    let intake = ObjectWriter::new(claim)?;
    let (store, files) = (claim.store(), &found.files);
    let stamps = store.stamps(&claim.id());
    let stamp = |file| stamp_of(found, root, file);
    let is_there = |content: &ContentId| store.has(&content.digest);
    let known_above = downloads_above(found, root, store);
    let known = |file| {
        stamps
            .get(stamp(file)?)
            .filter(is_there)
            .or_else(|| known_above(file))
    };
    let known: Vec<Option<ContentId>> = files.iter().map(known).collect();
    let missing = files
        .iter()
        .zip(&known)
        .filter(|(_, known)| known.is_none());
    let missing_bytes = missing
        .filter_map(|(file, _)| file.bytes)
        .fold(0, u64::saturating_add);
    claim.extend(
        &Vec::from_iter(known.iter().flatten().copied()),
        missing_bytes,
    )?;
    progress.start_stage(format!("downloading {}", root.display()), missing_bytes);
    let into = Destination {
        claim,
        intake: &intake,
        stamps: &stamps,
        progress,
    };
    let contents = parallel_map(CONCURRENT_DOWNLOADS, files.len(), |index| {
        let file = &files[index];
        let known = known[index].filter(is_there);
        known.map_or_else(|| into.download(found, file, stamp(file)), Ok)
    });
    let finished = intake.finish();
    let contents = contents?;
    finished?;
    stamps.finish();
    Ok(contents)
}

/// Finds a file among the downloads of the folders above `root`.
fn downloads_above(
    found: &RemoteFiles,
    root: &Path,
    store: &Store,
) -> impl Fn(&RemoteFile) -> Option<ContentId> {
    let folders = root.ancestors().skip(1);
    let above = Vec::from_iter(folders.map(|folder| {
        (
            folder,
            store.stamps(&origin(folder, folder.to_owned()).key()),
        )
    }));
    move |file: &RemoteFile| {
        let path = match file.name == found.entry {
            true => root.to_owned(),
            false => found.entry.is_empty().then(|| root.join(&file.name))?,
        };
        above.iter().find_map(|(folder, stamps)| {
            let name = path.strip_prefix(folder).ok()?.to_str()?;
            stamps
                .get(version_stamp(
                    folder,
                    name,
                    file.version.as_ref()?,
                    file.bytes,
                ))
                .filter(|content| store.has(&content.digest))
        })
    }
}

/// A file that a manifest lists is taken to change only with that. None if nothing tells changes.
fn stamp_of(found: &RemoteFiles, root: &Path, file: &RemoteFile) -> Option<Stamp> {
    let of_manifest = || {
        let manifest = found
            .files
            .binary_search_by(|file| file.name.cmp(&found.entry));
        found.files[manifest.ok()?].version.as_ref()
    };
    let version = file.version.as_ref().or_else(of_manifest)?;
    Some(version_stamp(root, &file.name, version, file.bytes))
}

fn version_stamp(root: &Path, name: &str, version: &str, bytes: Option<u64>) -> Stamp {
    Stamp::new(&[
        root.as_os_str().as_encoded_bytes(),
        name.as_bytes(),
        version.as_bytes(),
        &bytes.unwrap_or(u64::MAX).to_le_bytes(),
    ])
}

struct Destination<'a> {
    claim: &'a Claim,
    intake: &'a ObjectWriter<'a>,
    stamps: &'a Stamps,
    progress: &'a Progress,
}

impl Destination<'_> {
    fn download(
        &self,
        found: &RemoteFiles,
        file: &RemoteFile,
        stamp: Option<Stamp>,
    ) -> Result<ContentId, ImagesError> {
        let object = match stamp.filter(|_| file.version.is_some()) {
            Some(stamp) => self
                .intake
                .resume_synced(&digest_of(&stamp.0), self.progress)?,
            None => self.intake.create(&digest_of(file.name.as_bytes()))?,
        };
        let offset = object.written_bytes();
        self.progress.skip(offset);
        let mut sink = Sink {
            object,
            to: self,
            reserved_bytes: file.bytes.unwrap_or(0),
            failure: None,
        };
        let read = found.remote.read(file, offset, &mut sink);
        // Reported as what it is, not as a failure of the server.
        sink.failure.map_or(Ok(()), Err)?;
        read?;
        let content = self.intake.accept_new(sink.object)?;
        stamp.inspect(|stamp| self.stamps.insert(*stamp, content));
        Ok(content)
    }
}

struct Sink<'a> {
    object: PartialObject,
    to: &'a Destination<'a>,
    reserved_bytes: u64,
    failure: Option<InputError>,
}

impl Sink<'_> {
    fn append(&mut self, bytes: &[u8]) -> Result<(), InputError> {
        let before = self.object.written_bytes();
        self.object.append(bytes)?;
        let after = self.object.written_bytes();
        if after > self.reserved_bytes && before / UNCHECKED_BYTES != after / UNCHECKED_BYTES {
            self.to.claim.extend(&[], after)?;
        }
        self.to.progress.advance(bytes.len() as u64)
    }
}

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.failure = self.append(bytes).err();
        match &self.failure {
            None => Ok(bytes.len()),
            Some(failure) => Err(io::Error::other(failure.to_string())),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
