//! The file operations that the durability of the journal (the coordinator's Raft log and
//! snapshots) depends on. They are traits, with a real and a fault-injecting implementation.

mod real;
#[cfg(feature = "simulation")]
mod simulated;

use std::io;

pub use real::{LOCK_FILE, RealDisk, RealFile};
#[cfg(feature = "simulation")]
pub use simulated::{SimulatedDisk, SimulatedFile};

/// One flat folder of files.
///
/// Creating, renaming and removing files is durable only after [`sync_folder`](Self::sync_folder),
/// and written data only after [`DiskFile::sync`]. A full disk is reported as `ENOSPC` or `EDQUOT`.
pub trait Disk: Send + Sync + 'static {
    /// An open file.
    type File: DiskFile;

    /// Names of all files, in no particular order.
    ///
    /// # Errors
    /// If the folder can't be read.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// If the file does not exist or can't be opened.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Creates a file of `zeroed_bytes` preallocated zero bytes, so that overwriting them needs no
    /// more disk space.
    ///
    /// # Errors
    /// If the file exists or the disk is full. No new file is left behind.
    fn create(&self, name: &str, zeroed_bytes: u64) -> io::Result<Self::File>;

    /// Renames a file, atomically replacing `to` if it exists.
    ///
    /// # Errors
    /// If there is no file `from`, or it can't be renamed.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Open handles can still read it.
    ///
    /// # Errors
    /// If the file does not exist or can't be removed.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes the directory entries durable.
    ///
    /// # Errors
    /// If the disk fails. It is then unknown what is durable, even if a retry succeeds.
    fn sync_folder(&self) -> io::Result<()>;

    /// Bytes that may still be allocated.
    ///
    /// # Errors
    /// If the file system can't report its free space.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Hints that a file of `zeroed_bytes` will be created soon, so that it can be prepared in the
    /// background.
    fn prepare(&self, zeroed_bytes: u64) {
        let _ = zeroed_bytes;
    }
}

/// An open file of a [`Disk`].
pub trait DiskFile: Send + 'static {
    /// Reads at most `buffer.len()` bytes from `offset`; fewer only at the end of the file.
    ///
    /// # Errors
    /// If the disk fails.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`, extending the file if needed.
    ///
    /// # Errors
    /// If the disk fails or is full; any part may have been written.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Length in bytes.
    ///
    /// # Errors
    /// If the disk fails.
    fn len(&self) -> io::Result<u64>;

    /// Whether the length is zero.
    ///
    /// # Errors
    /// If the disk fails.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates or extends the file to `bytes`.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn set_len(&mut self, bytes: u64) -> io::Result<()>;

    /// Makes everything written so far durable (`fdatasync`).
    ///
    /// # Errors
    /// If the disk fails. It is then unknown which bytes are durable, and a retry may report
    /// success for lost bytes, so a caller that relies on them must stop.
    fn sync(&mut self) -> io::Result<()>;
}
