//! Write targets that can't be replaced atomically and are written to directly: devices, pipes and
//! open descriptors.

use std::fs::{File, canonicalize};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Access, CWD, Mode, OFlags, PROC_SUPER_MAGIC};

use crate::error::FileError;
use crate::folder::parent_of;

#[derive(Clone, Copy)]
pub(crate) enum Stream {
    /// A device or a pipe.
    Device,
    /// A regular file named by an open descriptor. Replacing it would leave that descriptor on the
    /// old file.
    OpenFile,
    /// This process's stdout or stderr. It is duplicated, because reopening a file would create a
    /// second offset and later output would overwrite the data.
    Stdio(StdStream),
}

#[derive(Clone, Copy)]
pub(crate) enum StdStream {
    Stdout,
    Stderr,
}

impl Stream {
    /// Opens the stream for writing. Does not wait for a pipe to get a reader, which may never
    /// happen.
    pub(crate) fn open(self, path: &Path) -> Result<File, FileError> {
        match self {
            Self::Device => reopen(path, OFlags::empty()),
            Self::OpenFile => reopen(path, OFlags::APPEND),
            Self::Stdio(std_stream) => std_stream
                .duplicate()
                .map(File::from)
                .map_err(|source| FileError::new("open", path, source)),
        }
    }

    /// Checks that this process may write to the stream.
    pub(crate) fn probe(self, path: &Path) -> Result<(), FileError> {
        let to_error = |errno| FileError::new("write", path, errno);
        match self {
            Self::Device | Self::OpenFile => {
                rustix::fs::access(path, Access::WRITE_OK).map_err(to_error)
            }
            Self::Stdio(std_stream) => {
                let handle = std_stream
                    .duplicate()
                    .map_err(|source| FileError::new("write", path, source))?;
                let flags = rustix::fs::fcntl_getfl(&handle).map_err(to_error)?;
                if flags.intersects(OFlags::WRONLY | OFlags::RDWR) {
                    Ok(())
                } else {
                    // The error that write(2) would return.
                    Err(to_error(rustix::io::Errno::BADF))
                }
            }
        }
    }
}

impl StdStream {
    /// Recognizes paths such as `/proc/self/fd/1`.
    pub(crate) fn from_path(path: &Path) -> Option<Self> {
        let own_fd_folder = canonicalize("/proc/self/fd").ok()?;
        if canonicalize(parent_of(path)).ok()? != own_fd_folder {
            return None;
        }
        match path.file_name()?.to_str()? {
            "1" => Some(Self::Stdout),
            "2" => Some(Self::Stderr),
            _ => None,
        }
    }

    fn duplicate(self) -> io::Result<OwnedFd> {
        match self {
            Self::Stdout => {
                let mut stdout = io::stdout().lock();
                // Buffered output must be written first.
                stdout.flush()?;
                stdout.as_fd().try_clone_to_owned()
            }
            Self::Stderr => io::stderr().as_fd().try_clone_to_owned(),
        }
    }
}

/// Whether `path` is `/proc/PID/fd/NUMBER`, directly or through a link such as `/dev/fd`.
pub(crate) fn is_descriptor(path: &Path) -> bool {
    let Ok(folder) = canonicalize(parent_of(path)) else {
        return false;
    };
    folder.file_name().is_some_and(|name| name == "fd")
        && rustix::fs::statfs(&folder).is_ok_and(|stats| stats.f_type == PROC_SUPER_MAGIC)
}

fn reopen(path: &Path, append: OFlags) -> Result<File, FileError> {
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC | append;
    let to_error = |errno| FileError::new("open", path, errno);
    let handle = rustix::fs::openat(CWD, path, flags, Mode::empty()).map_err(to_error)?;
    // Clear `O_NONBLOCK`, so that writes wait for a slow reader.
    rustix::fs::fcntl_setfl(&handle, append).map_err(to_error)?;
    Ok(File::from(handle))
}
