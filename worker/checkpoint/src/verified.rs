//! Reads a checkpoint's slices (one tensor file per rank), verifying their length and digest
//! against the manifest in the same pass.
//!
//! **Invariant:** all returned bytes have been verified. No file is opened twice, since it could
//! change in between.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use convoy_files::{CreateOutcome, FileError};
use rustix::io::Errno;

use crate::digest::Digest;
use crate::error::{CheckpointError, invalid_checkpoint};
use crate::manifest::Manifest;
use crate::probe::open_nofollow;
use crate::slice::SliceRecord;
use crate::spool::Spool;

/// Large enough for BLAKE3 to run at full speed, small enough to stay cached between read and hash.
const READ_BYTES: usize = 256 * 1024;

/// More parallel reads are no faster on current disks and networks.
const MAX_READERS: usize = 8;

/// Compares length and BLAKE3 of every slice in `folder` with the manifest.
///
/// # Errors
/// For the first slice, in rank order, that is missing, is not a regular file, or has the wrong
/// length or digest. The error has the actual and expected values.
pub fn verify(folder: &Path, manifest: &Manifest) -> Result<(), CheckpointError> {
    map_slices(manifest, |slice| read_verified(folder, slice, |_| ())).map(|_| ())
}

/// Like [`verify`], for a single slice.
///
/// # Errors
/// As [`verify`].
pub fn verify_slice(folder: &Path, slice: &SliceRecord) -> Result<(), CheckpointError> {
    read_verified(folder, slice, |_| ())
}

/// Writes a slice that arrives in parts. The file is created, or replaces a corrupt one, only if
/// its length and digest match `slice`.
///
/// # Errors
/// On a mismatch, or if the write fails.
pub fn receive_slice(
    folder: &Path,
    slice: &SliceRecord,
    parts: impl Iterator<Item = Vec<u8>>,
) -> Result<CreateOutcome, FileError> {
    let path = folder.join(&slice.file);
    let write = |file: &mut dyn Write| {
        let mut hasher = blake3::Hasher::new();
        for part in parts {
            hasher.update(&part);
            // Write no more than the expected length; the check below reports the excess.
            if hasher.count() > slice.bytes {
                break;
            }
            file.write_all(&part)?;
        }
        check_length(&path, slice, hasher.count())
            .and_then(|()| check_digest(path.clone(), slice, &hasher))
            .map_err(io::Error::other)
    };
    let file_exists = path
        .symlink_metadata()
        .is_ok_and(|metadata| metadata.is_file());
    if file_exists {
        convoy_files::replace(&path, write).map(|()| CreateOutcome::AlreadyExists)
    } else {
        convoy_files::create_new(&path, write)
    }
}

/// Reads and verifies every slice. The result is in rank order.
pub(crate) fn read_slices(
    folder: &Path,
    manifest: &Manifest,
) -> Result<Vec<Spool>, CheckpointError> {
    let total_bytes = manifest.slices.iter().map(|slice| slice.bytes).sum();
    map_slices(manifest, |slice| {
        let (mut spool, mut filled) = (Spool::default(), 0);
        read_verified(folder, slice, |chunk| {
            if filled == 0 {
                // Allocate only on the first chunk: by then the manifest's length, which is
                // untrusted, has been checked against the file.
                spool = Spool::part_of(total_bytes, usize::try_from(slice.bytes).unwrap_or(0));
            }
            let range = filled..filled + chunk.len();
            filled = range.end;
            spool.write(|bytes| {
                // If the file has grown since, skip the chunk; the length check fails afterwards.
                if let Some(destination) = bytes.get_mut(range) {
                    destination.copy_from_slice(chunk);
                }
            });
        })?;
        Ok(spool)
    })
}

/// Applies `work` to the slices in parallel and returns the results in rank order.
fn map_slices<T: Send>(
    manifest: &Manifest,
    work: impl Fn(&SliceRecord) -> Result<T, CheckpointError> + Sync,
) -> Result<Vec<T>, CheckpointError> {
    let slices = &manifest.slices;
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let reader_count = cpus.min(MAX_READERS).min(slices.len());
    if reader_count < 2 {
        return slices.iter().map(work).collect();
    }
    // Each thread repeatedly takes the next slice that no other thread has taken.
    let next = AtomicUsize::new(0);
    let reader = || {
        let mut results = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(slice) = slices.get(index) else {
                return results;
            };
            results.push((index, work(slice)));
        }
    };
    let mut results: Vec<_> = thread::scope(|scope| {
        let readers: Vec<_> = (0..reader_count).map(|_| scope.spawn(reader)).collect();
        let results = readers.into_iter().map(|reader| match reader.join() {
            Ok(results) => results,
            Err(panic) => std::panic::resume_unwind(panic),
        });
        results.flatten().collect()
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Streams a slice to `visit` in chunks and verifies it. The caller must discard the chunks if this
/// fails.
fn read_verified(
    folder: &Path,
    slice: &SliceRecord,
    mut visit: impl FnMut(&[u8]),
) -> Result<(), CheckpointError> {
    let mut reader = SliceReader::open(folder, slice)?;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match reader.read_chunk(&mut buffer)? {
            0 => return Ok(()),
            count => visit(&buffer[..count]),
        }
    }
}

/// A reader that verifies a slice while it is read. If the slice is damaged, the read that would
/// return its last bytes fails instead. The errors of [`Read::read`] wrap a [`CheckpointError`].
pub struct SliceReader<'a> {
    slice: &'a SliceRecord,
    path: PathBuf,
    file: File,
    hasher: blake3::Hasher,
}

impl<'a> SliceReader<'a> {
    /// # Errors
    /// If the slice is missing, is not a regular file, or has the wrong length.
    pub fn open(folder: &Path, slice: &'a SliceRecord) -> Result<Self, CheckpointError> {
        let path = folder.join(&slice.file);
        Ok(Self {
            file: open(&path, slice)?,
            slice,
            path,
            hasher: blake3::Hasher::new(),
        })
    }

    fn read_chunk(&mut self, buffer: &mut [u8]) -> Result<usize, CheckpointError> {
        let count = loop {
            match self.file.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read.map_err(|error| FileError::new("read", &self.path, error))?,
            }
        };
        self.hasher.update(&buffer[..count]);
        let has_ended = count == 0 && !buffer.is_empty();
        // Verify as soon as the expected length is reached, because the caller may never read on to
        // the end of the file.
        if has_ended || self.hasher.count() >= self.slice.bytes {
            check_length(&self.path, self.slice, self.hasher.count())?;
            check_digest(self.path.clone(), self.slice, &self.hasher)?;
        }
        Ok(count)
    }
}

impl Read for SliceReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_chunk(buffer).map_err(io::Error::other)
    }
}

/// Validates the manifest and verifies already fetched slices, given in rank order.
pub(crate) fn check_slices(
    folder: &Path,
    manifest: &Manifest,
    slices: &[Spool],
) -> Result<(), CheckpointError> {
    manifest.check_in(folder)?;
    for (index, slice) in manifest.slices.iter().enumerate() {
        check_slice(folder, slice, slices.get(index).map_or(&[], Spool::bytes))?;
    }
    Ok(())
}

/// Verifies the fetched `bytes` of one slice. `folder` is only used in error messages.
///
/// # Errors
/// If the length or digest differs. The error has the actual and expected values.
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
        reason: invalid_checkpoint("The file was modified, or the disk is failing"),
    })
}

/// Opens a slice, which must be a regular file of the right length. Does not follow symlinks.
fn open(path: &Path, slice: &SliceRecord) -> Result<File, CheckpointError> {
    let not_a_file = |file_type| CheckpointError::SliceNotAFile {
        path: PathBuf::from(path),
        file_type,
        bytes: slice.bytes,
    };
    let file = open_nofollow(path).map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::NOENT) => CheckpointError::SliceMissing {
            path: path.to_path_buf(),
            bytes: slice.bytes,
            reason: invalid_checkpoint("the checkpoint is incomplete"),
        },
        Some(Errno::LOOP) => not_a_file("a symbolic link"),
        // The path is a socket.
        Some(Errno::NXIO) => not_a_file("not a regular file"),
        Some(_) | None => FileError::new("open", path, error).into(),
    })?;
    let metadata = file
        .metadata()
        .map_err(|error| FileError::new("read", path, error))?;
    if metadata.is_dir() {
        return Err(not_a_file("a folder"));
    }
    if !metadata.is_file() {
        return Err(not_a_file("not a regular file"));
    }
    check_length(path, slice, metadata.len())?;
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
        reason: invalid_checkpoint("the checkpoint is incomplete or damaged"),
    })
}
