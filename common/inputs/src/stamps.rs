//! Caches file digests by file metadata (a *stamp*), so that unchanged files are not hashed again.
//!
//! A file counts as unchanged while its name, inode, length, mtime and ctime are the same; programs
//! can't set the ctime. Nodes that share a file system see the same stamps and can share their
//! caches.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime};

use convoy_files::{FileError, ensure_folder};

use crate::{ContentId, Digest, InputError, Progress, digest_of};

/// Files read concurrently, to hide a file server's latency of milliseconds per file.
const THREADS: usize = 32;
const BUFFER_BYTES: u64 = 256 << 10;
/// The size of a cache record: a stamp, a file length, a digest and their CRC-32C.
const RECORD_BYTES: usize = 16 + 8 + 32 + 4;
/// Records are appended in groups; an interruption loses at most this many.
const MAX_BUFFERED_RECORDS: usize = 64;
/// The record of a file larger than this is written at once, because rehashing it is slow.
const LARGE_FILE_BYTES: u64 = 64 << 20;
/// Timestamp granularity: a file changed this recently may change again with the same ctime.
const CLOCK_TICK: Duration = Duration::from_millis(20);
/// The granularity on file systems that store whole seconds.
const COARSE_CLOCK_TICK: Duration = Duration::from_secs(2);

/// Identifies one version of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stamp(pub [u8; 16]);

impl Stamp {
    /// Hashes arbitrary parts that identify a version.
    #[must_use]
    pub fn new(parts: &[&[u8]]) -> Self {
        let digest = digest_of(&parts.join(&0));
        // Keep the first 16 bytes of the digest.
        Self(std::array::from_fn(|index| digest.0[index]))
    }

    #[must_use]
    pub fn from_metadata(path: &Path, file: &Metadata) -> Self {
        let times = [
            file.mtime(),
            file.mtime_nsec(),
            file.ctime(),
            file.ctime_nsec(),
        ];
        Self::new(&[
            path.file_name().unwrap_or_default().as_bytes(),
            [file.ino(), file.len()]
                .map(u64::to_le_bytes)
                .as_flattened(),
            times.map(i64::to_le_bytes).as_flattened(),
        ])
    }
}

/// The digest cache of one dataset. I/O errors on the cache are ignored; files are then hashed
/// again.
#[derive(Debug, Default)]
pub struct Stamps {
    /// `None` if the cache is not persisted.
    path: Option<PathBuf>,
    cached: HashMap<Stamp, ContentId>,
    records: Mutex<Records>,
}

/// Encoded cache records, of `RECORD_BYTES` each.
#[derive(Debug, Default)]
struct Records {
    /// All records that were looked up or inserted since the cache was opened.
    used: Vec<u8>,
    /// The inserted records that are not on disk yet.
    unwritten: Vec<u8>,
}

impl Stamps {
    pub(crate) fn open(path: PathBuf) -> Self {
        let mut stamps = Self::default();
        let bytes = fs::read(&path).unwrap_or_default();
        stamps.extend(&bytes);
        if stamps.cached.len() * RECORD_BYTES < bytes.len() {
            // The file has duplicate, corrupt or partial records. Rewrite it, because records
            // appended after a partial one would be misaligned and lost.
            let records = stamps
                .cached
                .iter()
                .flat_map(|(stamp, content)| encode_record(*stamp, *content));
            rewrite(&path, &records.collect::<Vec<u8>>());
        }
        stamps.path = Some(path);
        stamps
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cached.is_empty()
    }

    /// Adds encoded records, such as another store's. Corrupt ones are skipped.
    pub fn extend(&mut self, records: &[u8]) {
        let (records, _) = records.as_chunks::<RECORD_BYTES>();
        self.cached.extend(records.iter().filter_map(parse_record));
    }

    /// Looks up a stamp and marks it as used.
    #[must_use]
    pub fn get(&self, stamp: Stamp) -> Option<ContentId> {
        let content = *self.cached.get(&stamp)?;
        self.records().used.extend(encode_record(stamp, content));
        Some(content)
    }

    pub fn insert(&self, stamp: Stamp, content: ContentId) {
        let Records { used, unwritten } = &mut *self.records();
        let record = encode_record(stamp, content);
        used.extend(&record);
        unwritten.extend(record);
        if unwritten.len() >= MAX_BUFFERED_RECORDS * RECORD_BYTES
            || content.bytes > LARGE_FILE_BYTES
        {
            self.append(&std::mem::take(unwritten));
        }
    }

    /// Returns the digest and length, or the read error, of each of `count` files. Only cache
    /// misses are read, in a `progress` stage named `description`.
    ///
    /// # Errors
    /// If the work was cancelled.
    pub fn hash_files<'a>(
        &self,
        count: usize,
        path: impl Fn(usize) -> std::borrow::Cow<'a, Path> + Sync,
        description: &str,
        progress: &Progress,
    ) -> Result<Vec<io::Result<ContentId>>, InputError> {
        progress.start_stage(description, 0);
        // Per file: `Ok(Ok(content))` for a hit, `Ok(Err(length))` for a miss, or an I/O error.
        let lookups = parallel_map(THREADS, count, |index| {
            // Advancing by 0 signals activity and checks for cancellation.
            progress.advance(0)?;
            let path = path(index);
            let file = regular_file_metadata(&path);
            let cached = |file: Metadata| {
                let content = self.get(Stamp::from_metadata(&path, &file));
                content.ok_or(file.len())
            };
            Ok::<_, InputError>(file.map(cached))
        })?;
        // Restart the stage, now that the number of bytes to hash is known.
        let uncached_bytes = |file: &io::Result<Result<ContentId, u64>>| file.as_ref().ok()?.err();
        progress.start_stage(description, lookups.iter().filter_map(uncached_bytes).sum());
        let misses: Vec<usize> = (0..count)
            .filter(|position| uncached_bytes(&lookups[*position]).is_some())
            .collect();
        let computed = parallel_map(THREADS, misses.len(), |position| {
            let content = self.hash_uncached(&path(misses[position]), progress);
            // Only cancellation stops the other files; a read error is this file's result.
            progress.advance(0).map(|()| content)
        })?;
        // Merge the hits with the computed digests, which are in the order of the misses.
        let mut computed = computed.into_iter();
        let hashes = lookups.into_iter().filter_map(|file| match file {
            Ok(Ok(content)) => Some(Ok(content)),
            Ok(Err(_)) => computed.next(),
            Err(error) => Some(Err(error)),
        });
        Ok(hashes.collect())
    }

    /// Returns the digest and length of one file.
    ///
    /// # Errors
    /// If it can't be read.
    pub fn hash_file(
        &self,
        path: &Path,
        description: &str,
        progress: &Progress,
    ) -> Result<ContentId, InputError> {
        let content = self
            .hash_files(1, |_| path.into(), description, progress)?
            .remove(0);
        Ok(content.map_err(|source| FileError::new("read", path, source))?)
    }

    /// Persists the stamps that were used and drops all others.
    ///
    /// If none was used, nothing is dropped. That happens for a dataset given by a single URL: it
    /// has no local files, but its download keeps records in the same cache file.
    pub fn finish(self) {
        let Records { used, unwritten } = std::mem::take(&mut *self.records());
        let Some(path) = &self.path else { return };
        if used.is_empty() {
            return;
        }
        let file_bytes = fs::metadata(path).map_or(0, |file| file.len());
        // Skip the rewrite if the file already holds just the used records, judging by its length.
        if !unwritten.is_empty() || file_bytes != used.len() as u64 {
            rewrite(path, &used);
        }
    }

    /// Reads and hashes a file, and caches the result unless the file was modified very recently.
    fn hash_uncached(&self, path: &Path, progress: &Progress) -> io::Result<ContentId> {
        let started = SystemTime::now();
        let mut file = File::open(path)?;
        let before = file.metadata()?;
        let mut hasher = blake3::Hasher::new();
        copy(&mut file, before.len(), &mut hasher, progress)?;
        let stamp = Stamp::from_metadata(path, &before);
        if stamp != Stamp::from_metadata(path, &file.metadata()?) {
            let reason = "the file changed while being read; try again once it is complete";
            return Err(io::Error::other(reason));
        }
        let content = ContentId {
            digest: Digest(*hasher.finalize().as_bytes()),
            bytes: hasher.count(),
        };
        if is_safe_to_cache(&before, started) {
            self.insert(stamp, content);
        }
        Ok(content)
    }

    fn append(&self, records: &[u8]) {
        if let Some(path) = self.path.as_ref().filter(|path| ensure_parent(path)) {
            let file = File::options().create(true).append(true).open(path);
            let _ = file.and_then(|mut file| file.write_all(records));
        }
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Stamps {
    fn drop(&mut self) {
        let unwritten = std::mem::take(&mut self.records().unwritten);
        if !unwritten.is_empty() {
            self.append(&unwritten);
        }
    }
}

/// Calls `work` for each index below `count` on several threads, and returns the results in order.
///
/// # Errors
/// If a call fails. No further calls are started then.
pub fn parallel_map<T: Send, E: Send>(
    threads: usize,
    count: usize,
    work: impl Fn(usize) -> Result<T, E> + Sync,
) -> Result<Vec<T>, E> {
    // Each thread takes the next free index from this counter. A failure sets it to `count`, which
    // stops all threads.
    let next = AtomicUsize::new(0);
    let run = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let done = indexes.take_while(|index| *index < count).map(|index| {
            let result = work(index).inspect_err(|_| next.store(count, Ordering::Relaxed));
            Ok((index, result?))
        });
        done.collect::<Result<Vec<_>, E>>()
    };
    let mut results = Vec::with_capacity(count);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..threads.min(count)).map(|_| scope.spawn(run)).collect();
        for thread in threads {
            results.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(())
    })?;
    results.sort_unstable_by_key(|(index, _)| *index);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

/// Copies `from` until EOF and reports progress. `bytes` is only a size hint.
pub(crate) fn copy(
    from: &mut impl Read,
    bytes: u64,
    to: &mut impl Write,
    progress: &Progress,
) -> io::Result<()> {
    let mut buffer = vec![0; bytes.clamp(1, BUFFER_BYTES) as usize];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(read) => {
                to.write_all(&buffer[..read])?;
                progress.advance(read as u64).map_err(io::Error::other)?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Returns a regular file's metadata. Rejects other file types, because opening a pipe would block.
pub(crate) fn regular_file_metadata(path: &Path) -> io::Result<Metadata> {
    let file = fs::metadata(path)?;
    match file.is_file() {
        true => Ok(file),
        false => Err(io::Error::other("it is not a regular file")),
    }
}

/// Whether the ctime is old enough that any change after `now` will alter it.
fn is_safe_to_cache(file: &Metadata, now: SystemTime) -> bool {
    let nanoseconds = u32::try_from(file.ctime_nsec()).unwrap_or_default();
    let changed = Duration::new(file.ctime().unsigned_abs(), nanoseconds);
    // A ctime without nanoseconds suggests a file system that stores whole seconds.
    let tick = if nanoseconds == 0 {
        COARSE_CLOCK_TICK
    } else {
        CLOCK_TICK
    };
    let now = now.duration_since(SystemTime::UNIX_EPOCH);
    now.is_ok_and(|now| now > changed.saturating_add(tick))
}

/// Creates the folder that contains `path`, and returns whether that succeeded.
fn ensure_parent(path: &Path) -> bool {
    path.parent()
        .is_some_and(|folder| ensure_folder(folder).is_ok())
}

fn rewrite(path: &Path, records: &[u8]) {
    if ensure_parent(path)
        && let Err(error) = convoy_files::replace(path, |file| file.write_all(records))
    {
        tracing::debug!(%error, "digests are not cached");
    }
}

fn encode_record(stamp: Stamp, content: ContentId) -> Vec<u8> {
    let mut record = [
        &stamp.0[..],
        &content.bytes.to_le_bytes(),
        &content.digest.0,
    ]
    .concat();
    record.extend(crc32c::crc32c(&record).to_le_bytes());
    record
}

fn parse_record(record: &[u8; RECORD_BYTES]) -> Option<(Stamp, ContentId)> {
    let (fields, checksum) = record.split_last_chunk()?;
    let (stamp, rest) = fields.split_first_chunk()?;
    let (bytes, digest) = rest.split_first_chunk()?;
    let content = ContentId {
        digest: digest.try_into().ok()?,
        bytes: u64::from_le_bytes(*bytes),
    };
    (crc32c::crc32c(fields) == u32::from_le_bytes(*checksum)).then_some((Stamp(*stamp), content))
}
