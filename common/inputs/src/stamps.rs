//! Digests of files that were read before, so that an unchanged file is not read again.
//!
//! A file counts as unchanged while its name, inode, length, modification time and change time
//! are the same. No program can set the last one. Nodes that share a file system see the same
//! stamps, and can use each other's.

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

use crate::{Content, Digest, InputError, Progress, digest_of};

/// Files that are read at the same time: a file server takes milliseconds for each.
const THREADS: usize = 32;
/// Read at a time.
const BUFFER_BYTES: u64 = 256 << 10;
/// A stamp, a length, a digest and their CRC-32C.
const RECORD_BYTES: usize = 16 + 8 + 32 + 4;
/// Records are appended in groups, so that interrupted work loses at most so many.
const UNWRITTEN_RECORDS: usize = 64;
/// A file changed this recently may change again without getting another time.
const CLOCK_TICK: Duration = Duration::from_millis(20);
/// The same on file systems that keep whole seconds.
const COARSE_CLOCK_TICK: Duration = Duration::from_secs(2);

/// Identifies one version of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stamp(pub [u8; 16]);

impl Stamp {
    /// Of whatever these parts describe.
    #[must_use]
    pub fn new(parts: &[&[u8]]) -> Self {
        let digest = digest_of(&parts.join(&0));
        Self(std::array::from_fn(|index| digest.0[index]))
    }

    /// Of the file or folder at `path`.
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

/// The known digests of one data set. Only a cache: where it can't be read or written, files are
/// read again.
#[derive(Debug, Default)]
pub struct Stamps {
    /// None for a cache that is not kept.
    path: Option<PathBuf>,
    known: HashMap<Stamp, Content>,
    /// All records of this use, and those of them that are new and not written yet.
    used: Mutex<(Vec<u8>, Vec<u8>)>,
}

impl Stamps {
    pub(crate) fn open(path: PathBuf) -> Self {
        let mut stamps = Self::default();
        let bytes = fs::read(&path).unwrap_or_default();
        stamps.extend(&bytes);
        if stamps.known.len() * RECORD_BYTES < bytes.len() {
            // Records that follow on a torn one would be lost.
            let records = stamps
                .known
                .iter()
                .flat_map(|(stamp, content)| record(*stamp, *content));
            rewrite(&path, &records.collect::<Vec<u8>>());
        }
        stamps.path = Some(path);
        stamps
    }

    /// Whether no digest is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Adds the records that another store keeps; damaged ones are skipped.
    pub fn extend(&mut self, records: &[u8]) {
        let (records, _) = records.as_chunks::<RECORD_BYTES>();
        self.known.extend(records.iter().filter_map(parse));
    }

    /// What had this stamp.
    #[must_use]
    pub fn get(&self, stamp: Stamp) -> Option<Content> {
        let content = *self.known.get(&stamp)?;
        self.used().0.extend(record(stamp, content));
        Some(content)
    }

    /// Remembers what has this stamp.
    pub fn insert(&self, stamp: Stamp, content: Content) {
        let (used, unwritten) = &mut *self.used();
        let record = record(stamp, content);
        used.extend(&record);
        unwritten.extend(record);
        if unwritten.len() >= UNWRITTEN_RECORDS * RECORD_BYTES || content.bytes > 64 << 20 {
            self.append(&std::mem::take(unwritten));
        }
    }

    /// The content of `count` files, or why one can't be read. Only files without a known stamp
    /// are read, as the stage `what` of `progress`.
    ///
    /// # Errors
    /// If the work was cancelled.
    pub fn contents<'a>(
        &self,
        count: usize,
        path: impl Fn(usize) -> std::borrow::Cow<'a, Path> + Sync,
        what: &str,
        progress: &Progress,
    ) -> Result<Vec<io::Result<Content>>, InputError> {
        progress.begin(what, 0);
        let looked = in_parallel(THREADS, count, |index| {
            progress.advance(0)?;
            let path = path(index);
            let file = regular(&path);
            let known = |file: Metadata| {
                let content = self.get(Stamp::from_metadata(&path, &file));
                content.ok_or(file.len())
            };
            Ok::<_, InputError>(file.map(known))
        })?;
        let unknown = |file: &io::Result<Result<Content, u64>>| file.as_ref().ok()?.err();
        progress.begin(what, looked.iter().filter_map(unknown).sum());
        let unread: Vec<usize> = (0..count)
            .filter(|at| unknown(&looked[*at]).is_some())
            .collect();
        let read = in_parallel(THREADS, unread.len(), |at| {
            let content = self.read(&path(unread[at]), progress);
            progress.advance(0).map(|()| content)
        })?;
        let mut read = read.into_iter();
        let contents = looked.into_iter().filter_map(|file| match file {
            Ok(Ok(content)) => Some(Ok(content)),
            Ok(Err(_)) => read.next(),
            Err(error) => Some(Err(error)),
        });
        Ok(contents.collect())
    }

    /// The content of one file.
    ///
    /// # Errors
    /// If it can't be read.
    pub fn content(
        &self,
        path: &Path,
        what: &str,
        progress: &Progress,
    ) -> Result<Content, InputError> {
        let content = self.contents(1, |_| path.into(), what, progress)?.remove(0);
        Ok(content.map_err(|source| FileError::new("read", path, source))?)
    }

    /// Keeps the stamps that were used, and forgets those of versions that are gone.
    ///
    /// Without any use it forgets nothing: data that are one address have no file on a disk, and
    /// the records under their key are those of the download.
    pub fn finish(self) {
        let (used, unwritten) = std::mem::take(&mut *self.used());
        let Some(path) = self.path.as_ref().filter(|_| !used.is_empty()) else {
            return;
        };
        let kept = fs::metadata(path).map_or(0, |file| file.len());
        if !unwritten.is_empty() || kept != used.len() as u64 {
            rewrite(path, &used);
        }
    }

    fn read(&self, path: &Path, progress: &Progress) -> io::Result<Content> {
        let began = SystemTime::now();
        let mut file = File::open(path)?;
        let before = file.metadata()?;
        let mut hasher = blake3::Hasher::new();
        copy(&mut file, before.len(), &mut hasher, progress)?;
        let stamp = Stamp::from_metadata(path, &before);
        if stamp != Stamp::from_metadata(path, &file.metadata()?) {
            let reason = "it changed while it was read; try again when nothing writes to it";
            return Err(io::Error::other(reason));
        }
        let content = Content {
            digest: Digest(*hasher.finalize().as_bytes()),
            bytes: hasher.count(),
        };
        if was_settled(&before, began) {
            self.insert(stamp, content);
        }
        Ok(content)
    }

    fn append(&self, records: &[u8]) {
        if let Some(path) = self.path.as_ref().filter(|path| has_folder(path)) {
            let file = File::options().create(true).append(true).open(path);
            let _ = file.and_then(|mut file| file.write_all(records));
        }
    }

    fn used(&self) -> MutexGuard<'_, (Vec<u8>, Vec<u8>)> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Stamps {
    fn drop(&mut self) {
        let unwritten = std::mem::take(&mut self.used().1);
        if !unwritten.is_empty() {
            self.append(&unwritten);
        }
    }
}

/// Calls `work` for each index below `count` on several threads, and returns the results in order.
///
/// # Errors
/// The error of a call, after which no other begins.
pub fn in_parallel<T: Send, E: Send>(
    threads: usize,
    count: usize,
    work: impl Fn(usize) -> Result<T, E> + Sync,
) -> Result<Vec<T>, E> {
    let next = AtomicUsize::new(0);
    let run = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let done = indexes.take_while(|index| *index < count).map(|index| {
            let result = work(index).inspect_err(|_| next.store(count, Ordering::Relaxed));
            Ok((index, result?))
        });
        done.collect::<Result<Vec<_>, E>>()
    };
    let mut all = Vec::with_capacity(count);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..threads.min(count)).map(|_| scope.spawn(run)).collect();
        for thread in threads {
            all.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(())
    })?;
    all.sort_unstable_by_key(|(index, _)| *index);
    Ok(all.into_iter().map(|(_, result)| result).collect())
}

/// Copies `from`, which has about `bytes`, to its end.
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

/// Opening a pipe would block.
pub(crate) fn regular(path: &Path) -> io::Result<Metadata> {
    let file = fs::metadata(path)?;
    match file.is_file() {
        true => Ok(file),
        false => Err(io::Error::other("it is not a regular file")),
    }
}

/// Whether any change after `now` gives the file another change time.
fn was_settled(file: &Metadata, now: SystemTime) -> bool {
    let nanoseconds = u32::try_from(file.ctime_nsec()).unwrap_or_default();
    let changed = Duration::new(file.ctime().unsigned_abs(), nanoseconds);
    let tick = if nanoseconds == 0 {
        COARSE_CLOCK_TICK
    } else {
        CLOCK_TICK
    };
    let now = now.duration_since(SystemTime::UNIX_EPOCH);
    now.is_ok_and(|now| now > changed.saturating_add(tick))
}

fn has_folder(path: &Path) -> bool {
    path.parent()
        .is_some_and(|folder| ensure_folder(folder).is_ok())
}

fn rewrite(path: &Path, records: &[u8]) {
    if has_folder(path)
        && let Err(error) = convoy_files::replace(path, |file| file.write_all(records))
    {
        tracing::debug!(%error, "digests are not cached");
    }
}

fn record(stamp: Stamp, content: Content) -> Vec<u8> {
    let mut record = [
        &stamp.0[..],
        &content.bytes.to_le_bytes(),
        &content.digest.0,
    ]
    .concat();
    record.extend(crc32c::crc32c(&record).to_le_bytes());
    record
}

fn parse(record: &[u8; RECORD_BYTES]) -> Option<(Stamp, Content)> {
    let (fields, check) = record.split_last_chunk()?;
    let (stamp, rest) = fields.split_first_chunk()?;
    let (bytes, digest) = rest.split_first_chunk()?;
    let content = Content {
        digest: digest.try_into().ok()?,
        bytes: u64::from_le_bytes(*bytes),
    };
    (crc32c::crc32c(fields) == u32::from_le_bytes(*check)).then_some((Stamp(*stamp), content))
}
