//! Slices as the manifest has them: read once, compared as they are read.
//!
//! **Invariant:** what is returned was compared with the manifest; no file is opened a second time, in which something else might stand.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use convoy_files::{CreateOutcome, FileError};
use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::digest::Digest;
use crate::error::CheckpointError;
use crate::layout::MANIFEST_FILE;
use crate::manifest::Manifest;
use crate::slice::SliceRecord;
use crate::spool::Spool;

/// Enough that BLAKE3 runs at full speed, little enough to stay in the cache between reading and hashing.
const READ_BYTES: usize = 256 * 1024;

/// More slices at once are no faster on the disks and networks that there are.
const MAX_READERS: usize = 8;

/// Compares length and BLAKE3 of every slice in `folder` with the manifest.
///
/// # Errors
/// For the first slice, in the order of ranks, that is missing, is no file, has another length or another digest, naming both values.
pub fn verify(folder: &Path, manifest: &Manifest) -> Result<(), CheckpointError> {
    each_slice(manifest, |slice| read(folder, slice, |_| ())).map(|_| ())
}

/// The same for one slice.
///
/// # Errors
/// As [`verify`].
pub fn verify_slice(folder: &Path, slice: &SliceRecord) -> Result<(), CheckpointError> {
    read(folder, slice, |_| ())
}

/// Writes a slice that arrives in parts. It appears, or replaces a damaged file of its name, only
/// if it has the right length and digest.
///
/// # Errors
/// If it has not, or can't be written.
pub fn receive_slice(
    folder: &Path,
    slice: &SliceRecord,
    parts: impl Iterator<Item = Vec<u8>>,
) -> Result<CreateOutcome, FileError> {
    let path = folder.join(&slice.file);
    let write = |file: &mut dyn Write| {
        let mut hasher = blake3::Hasher::new();
        for part in parts {
            if hasher.update(&part).count() > slice.bytes {
                break;
            }
            file.write_all(&part)?;
        }
        check_length(&path, slice, hasher.count())
            .and_then(|()| check_digest(path.clone(), slice, &hasher))
            .map_err(io::Error::other)
    };
    match path.symlink_metadata().is_ok_and(|found| found.is_file()) {
        true => convoy_files::replace(&path, write).map(|()| CreateOutcome::AlreadyExists),
        false => convoy_files::create_new(&path, write),
    }
}

/// The bytes of every slice, in the order of ranks.
pub(crate) fn read_slices(
    folder: &Path,
    manifest: &Manifest,
) -> Result<Vec<Spool>, CheckpointError> {
    let total_bytes = manifest.slices.iter().map(|slice| slice.bytes).sum();
    each_slice(manifest, |slice| {
        let (mut spool, mut filled) = (Spool::default(), 0);
        read(folder, slice, |piece| {
            if filled == 0 {
                // The file has this length, or had when it was opened.
                spool = Spool::part_of(total_bytes, usize::try_from(slice.bytes).unwrap_or(0));
            }
            let range = filled..filled + piece.len();
            filled = range.end;
            spool.write(|bytes| {
                // One that has grown is refused afterwards.
                if let Some(room) = bytes.get_mut(range) {
                    room.copy_from_slice(piece);
                }
            });
        })?;
        Ok(spool)
    })
}

/// What `work` makes of each slice, several at once.
fn each_slice<T: Send>(
    manifest: &Manifest,
    work: impl Fn(&SliceRecord) -> Result<T, CheckpointError> + Sync,
) -> Result<Vec<T>, CheckpointError> {
    let slices = &manifest.slices;
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let readers = processors.min(MAX_READERS).min(slices.len());
    if readers < 2 {
        return slices.iter().map(work).collect();
    }
    let next = AtomicUsize::new(0);
    let reader = || {
        let mut made = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(slice) = slices.get(index) else {
                return made;
            };
            made.push((index, work(slice)));
        }
    };
    let mut made: Vec<_> = thread::scope(|scope| {
        let readers: Vec<_> = (0..readers).map(|_| scope.spawn(reader)).collect();
        let made = readers.into_iter().map(|reader| match reader.join() {
            Ok(made) => made,
            Err(panic) => std::panic::resume_unwind(panic),
        });
        made.flatten().collect()
    });
    made.sort_by_key(|(index, _)| *index);
    made.into_iter().map(|(_, result)| result).collect()
}

/// Reads a slice from its begin to its end, hands it on piece by piece, and compares it. What was handed on counts only if this
/// succeeds.
fn read(
    folder: &Path,
    slice: &SliceRecord,
    mut visit: impl FnMut(&[u8]),
) -> Result<(), CheckpointError> {
    let path = folder.join(&slice.file);
    let mut file = open(&path, slice)?;
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; READ_BYTES];
    while hasher.count() <= slice.bytes {
        let count = match file.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(FileError::new("read", &path, error).into()),
        };
        hasher.update(&buffer[..count]);
        visit(&buffer[..count]);
    }
    check_length(&path, slice, hasher.count())?;
    check_digest(path, slice, &hasher)
}

/// The same for slices that came from elsewhere, in the order of ranks.
pub(crate) fn check_slices(
    folder: &Path,
    manifest: &Manifest,
    slices: &[Spool],
) -> Result<(), CheckpointError> {
    manifest
        .check()
        .map_err(|reason| CheckpointError::ManifestFormat {
            path: folder.join(MANIFEST_FILE),
            reason,
        })?;
    for (index, slice) in manifest.slices.iter().enumerate() {
        check_slice(folder, slice, slices.get(index).map_or(&[], Spool::bytes))?;
    }
    Ok(())
}

/// Compares what came from elsewhere with what the manifest says of a slice; `folder` is only for messages.
///
/// # Errors
/// If it has another length or another digest, naming both values.
pub fn check_slice(
    folder: &Path,
    slice: &SliceRecord,
    bytes: &[u8],
) -> Result<(), CheckpointError> {
    let path = folder.join(&slice.file);
    check_length(&path, slice, bytes.len() as u64)?;
    check_digest(path, slice, blake3::Hasher::new().update(bytes))
}

fn check_digest(
    path: PathBuf,
    slice: &SliceRecord,
    hasher: &blake3::Hasher,
) -> Result<(), CheckpointError> {
    let found = Digest(hasher.finalize().into());
    if found == slice.blake3 {
        return Ok(());
    }
    Err(CheckpointError::SliceDigest {
        path,
        found,
        expected: slice.blake3,
    })
}

/// Opens a slice, which must be a file of the right length; what a link leads to is none.
fn open(path: &Path, slice: &SliceRecord) -> Result<File, CheckpointError> {
    // A pipe must not make the reader wait for its writer.
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let opened = OpenOptions::new()
        .read(true)
        .custom_flags(flags.bits().cast_signed())
        .open(path);
    let no_file = |what| CheckpointError::SliceNoFile {
        path: PathBuf::from(path),
        what,
        bytes: slice.bytes,
    };
    let file = opened.map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::NOENT) => CheckpointError::SliceMissing {
            path: path.to_path_buf(),
            bytes: slice.bytes,
        },
        Some(Errno::LOOP) => no_file("a symbolic link"),
        // A socket.
        Some(Errno::NXIO) => no_file("no file"),
        Some(_) | None => FileError::new("open", path, error).into(),
    })?;
    let found = file
        .metadata()
        .map_err(|error| FileError::new("read", path, error))?;
    if found.is_dir() {
        return Err(no_file("a folder"));
    }
    if !found.is_file() {
        return Err(no_file("no file"));
    }
    check_length(path, slice, found.len())?;
    Ok(file)
}

fn check_length(path: &Path, slice: &SliceRecord, found: u64) -> Result<(), CheckpointError> {
    if found == slice.bytes {
        return Ok(());
    }
    Err(CheckpointError::SliceSize {
        path: path.to_path_buf(),
        found,
        expected: slice.bytes,
    })
}
