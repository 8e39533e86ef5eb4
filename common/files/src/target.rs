//! Decides how `replace` writes a path: regular files are replaced, symlinks are followed, and
//! devices, pipes and open descriptors are written to directly.

use std::fs::{metadata, read_link};
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::error::FileError;
use crate::folder::{parent_of, probe_writable};
use crate::stream::{StdStream, Stream, is_descriptor};

/// The number of consecutive symlinks that Linux follows (path_resolution(7)).
const MAX_LINKS: usize = 40;

/// The destination of a write.
pub(crate) enum Target {
    /// A file to create or replace. The last component of the path is not a symlink.
    File(PathBuf),
    /// Written to directly.
    Stream(Stream),
}

impl Target {
    pub(crate) fn resolve(path: &Path) -> Result<Self, FileError> {
        let resolved = follow_symlinks(path)?;
        if let Some(std_stream) = StdStream::from_path(&resolved) {
            return Ok(Self::Stream(Stream::Stdio(std_stream)));
        }
        let is_open_descriptor = is_descriptor(&resolved);
        match metadata(path) {
            // Treated as a file, so that replacing it fails with the usual error.
            Ok(info) if info.is_dir() => Ok(Self::File(resolved)),
            Ok(info) if info.file_type().is_socket() => {
                let source = io::Error::new(
                    io::ErrorKind::Unsupported,
                    "it is a socket, which cannot be opened as a file: specify a file or a pipe",
                );
                Err(FileError::new("write", path, source))
            }
            Ok(info) if !info.is_file() => Ok(Self::Stream(Stream::Device)),
            Ok(_) if is_open_descriptor => Ok(Self::Stream(Stream::OpenFile)),
            Ok(_) => Ok(Self::File(resolved)),
            // A new file, possibly behind a dangling symlink.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !is_open_descriptor => {
                Ok(Self::File(resolved))
            }
            Err(error) => Err(FileError::new("look for", path, error)),
        }
    }
}

/// Stops at descriptor paths, because their link target is only a name that the file once had.
fn follow_symlinks(path: &Path) -> Result<PathBuf, FileError> {
    let mut resolved = path.to_path_buf();
    for _ in 0..=MAX_LINKS {
        if is_descriptor(&resolved) {
            return Ok(resolved);
        }
        match read_link(&resolved) {
            Ok(target) => resolved = parent_of(&resolved).join(target),
            // Not a symlink, or missing.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidInput | io::ErrorKind::NotFound
                ) =>
            {
                return Ok(resolved);
            }
            Err(error) => return Err(FileError::new("follow", path, error)),
        }
    }
    Err(FileError::new("follow", path, Errno::LOOP))
}

/// The file that [`replace`](crate::replace) would create or replace, after following symlinks.
/// `None` if it would write to a stream instead.
///
/// # Errors
/// If the symlinks can't be resolved, or permission is denied.
pub fn replaced_file(path: &Path) -> Result<Option<PathBuf>, FileError> {
    match Target::resolve(path)? {
        Target::File(path) => Ok(Some(path)),
        Target::Stream(_) => Ok(None),
    }
}

/// Checks, as far as possible without writing it, that [`replace`](crate::replace) can write
/// `path`. Creates its folder if needed.
///
/// # Errors
/// If `path` is a folder, a socket or an unwritable device, or its folder can't be created or
/// written to.
pub fn probe_replaceable(path: &Path) -> Result<(), FileError> {
    match Target::resolve(path)? {
        Target::Stream(stream) => stream.probe(path),
        Target::File(path) if path.is_dir() => Err(FileError::new("write", &path, Errno::ISDIR)),
        Target::File(path) => probe_writable(parent_of(&path)),
    }
}
