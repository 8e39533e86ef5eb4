//! Downloads the files behind a URL (bucket or web server) into the local content-addressed input
//! store. A *stamp* identifies one version of a remote file, so that unchanged files are not
//! fetched again.
//!
//! A *claim* reserves space in the store, and keeps the files in it from being evicted.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use convoy_inputs::{
    Claim, ContentId, EntryKind, FileList, InputError, ListOrigin, ObjectWriter, PartialObject,
    Progress, Root, Stamp, Stamps, Store, digest_of, entry_name, parallel_map,
};
use convoy_stores::{Environment, RemoteFile, activity, redacted, retry_reason};

use super::error::ImagesError;
use super::remote::{RemoteFiles, files_of_kind};
use crate::files::{Files, locked};
use crate::stream::indexing::{IndexOptions, Indexer, is_streamed};

/// A file of unknown length is checked against the store's size limit at this interval.
const LIMIT_CHECK_INTERVAL_BYTES: u64 = 256 << 20;

/// Enough parallel downloads to hide a bucket's latency without hitting its rate limits.
const CONCURRENT_DOWNLOADS: usize = 8;

/// How often server activity is reported as progress. This is far shorter than any timeout for lack
/// of progress.
const ACTIVITY_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Claims that keep a CLI command's downloads in the store until the process exits.
static IN_USE: Mutex<Vec<Claim>> = Mutex::new(Vec::new());

/// The name under which a URL appears in a job's file list: the URL without its signature and
/// trailing slash.
pub(crate) fn root_name(url: &Path) -> PathBuf {
    let url = url.to_string_lossy();
    let redacted_url = redacted(&url);
    redacted_url.trim_end_matches('/').into()
}

/// The folder that contains the files of the URL `root`. That is `root` itself if it names a folder
/// (`entry` is empty), and its parent if it names a file. `entry` is [`RemoteFiles::entry`].
pub(crate) fn base_of<'a>(root: &'a Path, entry: &str) -> &'a Path {
    root.parent().filter(|_| !entry.is_empty()).unwrap_or(root)
}

/// The name in a job's file list of `file`, which is one of the files at the URL `root`.
pub(crate) fn list_name(root: &Path, entry: &str, file: &RemoteFile) -> PathBuf {
    match file.name == entry {
        true => root.to_owned(),
        false => base_of(root, entry).join(&file.name),
    }
}

pub(crate) fn keep_until_exit(claims: Vec<Claim>) {
    locked(&IN_USE).extend(claims);
}

/// Downloads into the user's store, and returns the local path that corresponds to the URL.
pub(super) fn for_command(files: &Files, url: &Path) -> Result<PathBuf, ImagesError> {
    let (list, claim) = into_store(
        files,
        url,
        &Environment::from_process(),
        &Store::for_user(),
        Selection::default(),
    )?;
    let folder = &list.origin().base;
    let view = claim.view(&list, folder)?;
    keep_until_exit(vec![claim]);
    let root = root_name(url);
    Ok(view.join(root.strip_prefix(folder).unwrap_or(&root)))
}

type Entries = BTreeMap<Vec<u8>, EntryKind>;

/// Which files at an address to download. The default is all of them.
#[derive(Clone, Copy, Default)]
pub(crate) struct Selection<'a> {
    /// If set, images and shards are only indexed.
    pub(crate) streaming: Option<&'a IndexOptions>,
    /// If set, files that this list does not name are ignored.
    pub(crate) earlier_list: Option<&'a FileList>,
}

/// Runs [`into_store`] for each URL, and joins the entries of the lists.
pub(crate) fn all_into_store(
    files: &Files,
    urls: &[PathBuf],
    environment: &Environment,
    store: &Store,
    selection: Selection<'_>,
) -> Result<(Entries, Vec<Claim>), ImagesError> {
    let (mut entries, mut claims) = (Entries::new(), Vec::new());
    for url in urls {
        let (list, claim) = into_store(files, url, environment, store, selection)?;
        entries.extend(
            list.entries()
                .map(|(_, entry)| (entry_name(entry.name), entry.kind)),
        );
        claims.push(claim);
    }
    Ok((entries, claims))
}

/// Downloads the files at `url` that are not in `store` yet, and returns their list and a claim on
/// them. The list's base is the remote folder that holds the files. `files` must read from disk,
/// because a manifest (a table that names images) is copied there in order to list its images.
fn into_store(
    files: &Files,
    url: &Path,
    environment: &Environment,
    store: &Store,
    selection: Selection<'_>,
) -> Result<(FileList, Claim), ImagesError> {
    let (root, progress) = (root_name(url), files.progress());
    progress.start_stage(format!("listing {}", root.display()), 0);
    let streaming = selection.streaming;
    let kind = streaming.map(|options| options.kind).unwrap_or_default();
    let mut listing = with_server_progress(&root, progress, || {
        files_of_kind(files, &url.to_string_lossy(), environment, kind)
    })?;
    if let Some(list) = selection.earlier_list {
        let is_named = |file: &_| list.find(&list_name(&root, &listing.entry, file)).is_some();
        listing.files.retain(is_named);
    }
    let stays_remote = |file: &mut RemoteFile| streaming.is_some() && is_streamed(file);
    let streamed = Vec::from_iter(listing.files.extract_if(.., stays_remote));
    let origin = origin(&root, base_of(&root, &listing.entry).to_owned());
    progress.start_stage("waiting for another download of the same data", 0);
    let _lease = store.lease(&origin.key(), progress)?;
    progress.end_stage();
    // The list's id depends on the files' digests, which are not known yet. Until they are, claim
    // the space under a key derived from the URL.
    let temporary_claim = store.claim(origin.key())?;
    let contents = with_server_progress(&root, progress, || {
        download(&listing, &root, &temporary_claim, progress)
    });
    let contents = match contents {
        Err(ImagesError::Input(error)) if error.is_out_of_space() && streaming.is_none() => {
            return Err(ImagesError::download_too_large(&error));
        }
        contents => contents?,
    };
    let entry = |(file, content): (&RemoteFile, ContentId)| {
        let name = list_name(&root, &listing.entry, file);
        (entry_name(&name), EntryKind::Stored(content))
    };
    let mut entries: Entries = listing.files.iter().zip(contents).map(entry).collect();
    if let Some(options) = streaming {
        let indexer = Indexer {
            disk: files,
            address: url,
            listing: &listing,
            claim: &temporary_claim,
            options,
        };
        entries.append(&mut with_server_progress(&root, progress, || {
            indexer.entries(&streamed)
        })?);
    }
    let list = FileList::new(&origin, &entries)?;
    let claim = store.claim(list.id())?;
    if claim
        .reserve(&list, &list.stored_indexes(), progress)?
        .is_empty()
    {
        claim.mark_complete()?;
    }
    temporary_claim.release()?;
    Ok((list, claim))
}

fn origin(root: &Path, base: PathBuf) -> ListOrigin {
    let roots = vec![Root {
        path: root.to_owned(),
        is_relative: false,
    }];
    ListOrigin { base, roots }
}

/// Runs `work`, while a second thread keeps `progress` from looking stalled: server responses
/// without data, and backoff that the server requested, count as progress. That thread also shows
/// the user why requests to `root` are being retried.
fn with_server_progress<T>(root: &Path, progress: &Progress, work: impl FnOnce() -> T) -> T {
    let (done_sender, done) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            let (mut last_activity, mut last_reason) = (activity(), None);
            while done.recv_timeout(ACTIVITY_POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let (current_activity, reason) =
                    (activity(), retry_reason(&root.to_string_lossy()));
                if reason != last_reason {
                    progress.set_obstacle(reason.clone());
                    last_reason = reason;
                }
                if current_activity != last_activity || last_reason.is_some() {
                    last_activity = current_activity;
                    let _ = progress.advance(0);
                }
            }
        });
        // Dropping the sender when `work` returns or panics ends the other thread.
        let _done_sender = done_sender;
        work()
    })
}

/// Downloads the files that are not in the store yet, and returns the content id of every file.
fn download(
    listing: &RemoteFiles,
    root: &Path,
    claim: &Claim,
    progress: &Progress,
) -> Result<Vec<ContentId>, ImagesError> {
    let object_writer = ObjectWriter::new(claim)?;
    let (store, files) = (claim.store(), &listing.files);
    let stamps = store.stamps(&claim.id());
    let stamp = |file| stamp_of(listing, root, file);
    let is_stored = |content: &ContentId| store.has(&content.digest);
    let cached_in_parent = parent_download_lookup(listing, root, store);
    let cached = |file| {
        stamps
            .get(stamp(file)?)
            .filter(is_stored)
            .or_else(|| cached_in_parent(file))
    };
    let cached: Vec<Option<ContentId>> = files.iter().map(cached).collect();
    let missing = files
        .iter()
        .zip(&cached)
        .filter(|(_, cached)| cached.is_none());
    let missing_bytes = missing
        .filter_map(|(file, _)| file.bytes)
        .fold(0, u64::saturating_add);
    claim.extend(
        &Vec::from_iter(cached.iter().flatten().copied()),
        missing_bytes,
    )?;
    progress.start_stage(format!("downloading {}", root.display()), missing_bytes);
    let destination = Destination {
        claim,
        object_writer: &object_writer,
        stamps: &stamps,
        progress,
    };
    let contents = parallel_map(CONCURRENT_DOWNLOADS, files.len(), |index| {
        let file = &files[index];
        let cached = cached[index].filter(is_stored);
        cached.map_or_else(|| destination.download(listing, file, stamp(file)), Ok)
    });
    let finished = object_writer.finish();
    let contents = contents?;
    finished?;
    stamps.finish();
    Ok(contents)
}

/// Returns a function that finds a file in earlier downloads of `root`'s parent folders.
fn parent_download_lookup(
    listing: &RemoteFiles,
    root: &Path,
    store: &Store,
) -> impl Fn(&RemoteFile) -> Option<ContentId> {
    let folders = root.ancestors().skip(1);
    let parents = Vec::from_iter(folders.map(|folder| {
        (
            folder,
            store.stamps(&origin(folder, folder.to_owned()).key()),
        )
    }));
    move |file: &RemoteFile| {
        let path = match file.name == listing.entry {
            true => root.to_owned(),
            false => listing.entry.is_empty().then(|| root.join(&file.name))?,
        };
        parents.iter().find_map(|(folder, stamps)| {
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

/// The stamp of `file`. A file without its own version is assumed to change only together with the
/// manifest that lists it. `None` if neither has a version.
fn stamp_of(listing: &RemoteFiles, root: &Path, file: &RemoteFile) -> Option<Stamp> {
    let manifest_version = || {
        let manifest = listing
            .files
            .binary_search_by(|file| file.name.cmp(&listing.entry));
        listing.files[manifest.ok()?].version.as_ref()
    };
    let version = file.version.as_ref().or_else(manifest_version)?;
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

/// The place in the store to which files are downloaded.
struct Destination<'a> {
    claim: &'a Claim,
    object_writer: &'a ObjectWriter<'a>,
    stamps: &'a Stamps,
    progress: &'a Progress,
}

impl Destination<'_> {
    fn download(
        &self,
        listing: &RemoteFiles,
        file: &RemoteFile,
        stamp: Option<Stamp>,
    ) -> Result<ContentId, ImagesError> {
        // Resume a partial download only if the file's own version shows that it is unchanged.
        let object = match stamp.filter(|_| file.version.is_some()) {
            Some(stamp) => self
                .object_writer
                .resume_synced(&digest_of(&stamp.0), self.progress)?,
            None => self
                .object_writer
                .create(&digest_of(file.name.as_bytes()))?,
        };
        let offset = object.written_bytes();
        self.progress.skip(offset);
        let mut sink = Sink {
            object,
            destination: self,
            reserved_bytes: file.bytes.unwrap_or(0),
            failure: None,
        };
        let read = listing.remote.read(file, offset, &mut sink);
        // Check local errors first, so that they are not reported as server failures.
        sink.failure.map_or(Ok(()), Err)?;
        read?;
        let content = self.object_writer.accept_new(sink.object)?;
        if let Some(stamp) = stamp {
            self.stamps.insert(stamp, content);
        }
        Ok(content)
    }
}

/// Writes one downloaded file to the store. It saves a local failure in `failure`, since `Write`
/// can only return an I/O error.
struct Sink<'a> {
    object: PartialObject,
    destination: &'a Destination<'a>,
    reserved_bytes: u64,
    failure: Option<InputError>,
}

impl Sink<'_> {
    fn append(&mut self, bytes: &[u8]) -> Result<(), InputError> {
        let before = self.object.written_bytes();
        self.object.append(bytes)?;
        let after = self.object.written_bytes();
        // If the file grows beyond its reserved size, extend the claim at regular intervals.
        if after > self.reserved_bytes
            && before / LIMIT_CHECK_INTERVAL_BYTES != after / LIMIT_CHECK_INTERVAL_BYTES
        {
            self.destination.claim.extend(&[], after)?;
        }
        self.destination.progress.advance(bytes.len() as u64)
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
