//! The production [`Disk`]: a locked folder on the local file system.

mod spare;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, FlockOperation};
use rustix::io::Errno;

use super::{Disk, DiskFile};
use crate::error::JournalError;
use spare::SpareFile;

/// The file that is locked while a process has the folder open. [`Disk::list`] hides it, like all
/// dotfiles.
pub const LOCK_FILE: &str = ".lock";
/// The chunk size for zero-filling. Each chunk is synced, so that a concurrent fsync of the log
/// never waits for much dirty data.
static ZEROES: [u8; 1 << 20] = [0; 1 << 20];

/// A folder that is exclusively locked by this process until the value is dropped.
pub struct RealDisk {
    path: PathBuf,
    folder: File,
    spare: SpareFile,
    /// Closing this file releases the lock.
    _lock: File,
}

impl RealDisk {
    /// Opens the folder, which is created if it's missing, and locks it.
    ///
    /// # Errors
    /// [`JournalError::Locked`] if another process holds the lock, or an I/O error if the folder
    /// can't be created or opened.
    pub fn open(folder: &Path) -> Result<Self, JournalError> {
        let folder_name = folder.display().to_string();
        convoy_files::ensure_folder(folder)
            .map_err(|error| JournalError::io("create folder", &folder_name, error.source))?;
        let lock = lock(folder)?;
        let spare = SpareFile::new(folder)
            .map_err(|source| JournalError::io("remove a spare file from", &folder_name, source))?;
        let handle = File::open(folder)
            .map_err(|source| JournalError::io("open folder", &folder_name, source))?;
        Ok(Self {
            path: folder.to_owned(),
            folder: handle,
            spare,
            _lock: lock,
        })
    }

    fn file_path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

/// Locks `folder` and writes this process's id into the lock file.
fn lock(folder: &Path) -> Result<File, JournalError> {
    let path = folder.join(LOCK_FILE);
    let io_error = |operation| {
        let path = path.display().to_string();
        move |source: io::Error| JournalError::io(operation, &path, source)
    };
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(io_error("open"))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => {
            let mut text = String::new();
            file.read_to_string(&mut text).map_err(io_error("read"))?;
            return Err(JournalError::Locked {
                folder: folder.to_owned(),
                pid: text.trim().parse().ok(),
            });
        }
        Err(errno) => return Err(io_error("lock")(errno.into())),
    }
    let pid = format!("{}\n", std::process::id());
    file.set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| file.write_all(pid.as_bytes()))
        .map_err(io_error("write"))?;
    Ok(file)
}

impl Disk for RealDisk {
    type File = RealFile;

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // All journal file names are UTF-8, so other names are skipped.
            if let Ok(name) = entry?.file_name().into_string()
                && !name.starts_with('.')
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<RealFile> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(self.file_path(name))?;
        Ok(RealFile { file })
    }

    fn create(&self, name: &str, zeroed_bytes: u64) -> io::Result<RealFile> {
        let path = self.file_path(name);
        // Use the file that was preallocated in the background, if it has this size.
        if zeroed_bytes > 0 {
            // Not a race: the folder lock keeps other processes from creating the file.
            if path.try_exists()? {
                return Err(Errno::EXIST.into());
            }
            if let Some(file) = self.spare.take(zeroed_bytes, &path)? {
                return Ok(RealFile { file });
            }
        }
        let file = create_zeroed(&path, zeroed_bytes, || false)?;
        Ok(RealFile { file })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.file_path(from), self.file_path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.file_path(name))
    }

    fn sync_folder(&self) -> io::Result<()> {
        match rustix::fs::fsync(&self.folder) {
            // Some network and FUSE file systems don't support fsync on folders, and there is no
            // fallback.
            Ok(()) | Err(Errno::INVAL | Errno::NOTSUP) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        free_bytes(&self.path)
    }

    fn prepare(&self, zeroed_bytes: u64) {
        self.spare.prepare(zeroed_bytes);
    }
}

/// Bytes an unprivileged process may still use on the file system of `folder`.
fn free_bytes(folder: &Path) -> io::Result<u64> {
    let stats = rustix::fs::statvfs(folder)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Creates a file of `bytes` zeroes. They are actually written, not just allocated, so that later
/// writes are plain overwrites and fsync has no metadata to flush. Removes the file on failure or
/// cancellation.
fn create_zeroed(path: &Path, bytes: u64, is_cancelled: impl Fn() -> bool) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    fill_with_zeroes(&file, bytes, is_cancelled).inspect_err(|_| {
        // Report the original error, even if the removal fails too.
        let _ = fs::remove_file(path);
    })?;
    Ok(file)
}

fn fill_with_zeroes(file: &File, bytes: u64, is_cancelled: impl Fn() -> bool) -> io::Result<()> {
    if bytes == 0 {
        return Ok(());
    }
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes) {
        // If fallocate is unsupported, the writes below allocate the space.
        Ok(()) | Err(Errno::NOTSUP | Errno::NOSYS | Errno::INVAL) => {}
        Err(errno) => return Err(errno.into()),
    }
    let mut written = 0;
    while written < bytes {
        if is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let count = (bytes - written).min(ZEROES.len() as u64);
        let zeroes = &ZEROES[..usize::try_from(count).unwrap_or(ZEROES.len())];
        file.write_all_at(zeroes, written)?;
        file.sync_data()?;
        written += count;
    }
    Ok(())
}

/// An open file of a [`RealDisk`].
pub struct RealFile {
    file: File,
}

impl DiskFile for RealFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            match self.file.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&mut self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests;
