//! Atomic, durable file writes: a file appears complete or not at all.
//!
//! A file is written without a name (`O_TMPFILE`), synced, and only then linked to its path, so a
//! crash leaves nothing behind. File systems without `O_TMPFILE` use a hidden temporary name, which
//! is removed on error or, after a crash, by the next writer to that folder.
//!
//! **Invariant:** when creating or replacing a file returns `Ok`, the file and its folder have been
//! fsynced. Writes to a device, a pipe or an open descriptor are only handed to the kernel, and an
//! error may leave partial output.

mod error;
mod folder;
pub mod folder_tree;
mod hashed;
mod pending;
mod stream;
mod syncing_writer;
mod target;
mod temporary;

#[cfg(test)]
mod tests;

use std::io::{self, BufWriter, Write};
use std::path::Path;

pub use error::{FileError, free_bytes, io_diagnostic};
pub use folder::{ensure_folder, probe_writable};
pub use hashed::{create_with_sha256, read_with_sha256, sha256_of};
pub use target::{probe_replaceable, replaced_file};

use folder::Folder;
use pending::PendingFile;
use stream::Stream;
use syncing_writer::SyncingWriter;
use target::Target;

/// Batches headers and small tensors, which would otherwise cost a system call each.
const WRITE_BUFFER_BYTES: usize = 256 * 1024;

/// The result of [`create_new`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreateOutcome {
    /// This call created the file.
    New,
    /// The file existed or a concurrent writer won the race. It was not modified.
    AlreadyExists,
}

/// Creates `path` with mode 0644 and the output of `write`, unless it exists. Among concurrent
/// callers exactly one gets [`CreateOutcome::New`]. The folder must exist (see [`ensure_folder`]).
///
/// # Errors
/// If opening the folder, writing or syncing fails. No file is left behind.
pub fn create_new(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<CreateOutcome, FileError> {
    let folder = Folder::open_parent(path)?;
    // Only an optimization: `publish_new` below resolves races.
    if folder.contains(path)? {
        // The file's creator may not have synced the folder yet.
        folder.sync()?;
        return Ok(CreateOutcome::AlreadyExists);
    }
    let mut file = PendingFile::in_folder(&folder, path)?;
    write_and_sync(&mut file, path, write)?;
    let create_outcome = file.publish_new(path)?;
    folder.sync()?;
    Ok(create_outcome)
}

/// Atomically replaces `path` with the output of `write`, with mode 0644. The folder must exist
/// (see [`ensure_folder`]).
///
/// For a symlink, the target is replaced. A device or pipe is written to directly, like a shell's
/// `>`. So is a descriptor path (`/dev/stdout`, `/dev/fd/3`); if it refers to a file, the bytes are
/// appended.
///
/// # Errors
/// As [`create_new`], leaving the old file untouched. Also if `path` is a socket or a pipe without
/// a reader.
pub fn replace(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), FileError> {
    replace_with_mode(path, pending::MODE, write)
}

/// As [`replace`], for secrets: the file has mode 0600 before anything is written to it.
///
/// # Errors
/// As [`replace`].
pub fn replace_private(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), FileError> {
    replace_with_mode(path, pending::PRIVATE_MODE, write)
}

/// Removes the temporary files that killed writers have left in `folder`, as the next write there
/// would. Best effort.
pub fn remove_abandoned_temporaries(folder: &Path) {
    if let Ok(folder) = Folder::open(folder) {
        temporary::sweep(&folder);
    }
}

fn replace_with_mode(
    path: &Path,
    mode: rustix::fs::Mode,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), FileError> {
    let path = &match Target::resolve(path)? {
        Target::Stream(stream) => return write_to_stream(stream, path, write),
        Target::File(resolved) => resolved,
    };
    let folder = Folder::open_parent(path)?;
    let mut file = PendingFile::with_permissions(&folder, path, mode)?;
    write_and_sync(&mut file, path, write)?;
    file.publish_replacing(path)?;
    folder.sync()
}

fn write_to_stream(
    stream: Stream,
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), FileError> {
    let mut writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, stream.open(path)?);
    write(&mut writer)
        .and_then(|()| writer.flush())
        .map_err(|source| FileError::new("write", path, source))
}

fn write_and_sync(
    file: &mut PendingFile<'_>,
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), FileError> {
    // The writer gets a duplicate handle, since `file` is still needed for publishing.
    let handle = file
        .file()
        .try_clone()
        .map_err(|source| FileError::new("write", path, source))?;
    let mut writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, SyncingWriter::new(handle));
    write(&mut writer)
        .and_then(|()| writer.flush())
        .and_then(|()| writer.get_ref().sync())
        .map_err(|source| FileError::new("write", path, source))
}
