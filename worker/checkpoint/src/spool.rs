//! A byte buffer for holding a copy of a model or checkpoint. A large one is backed by disk.
//!
//! A large buffer is a memory-mapped unnamed file, so the kernel can page it out under memory
//! pressure. No other process can open the file, and it disappears when this one exits.

use std::fmt;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use mmap_io::{MemoryMappedFile, MmapMode};
use rustix::fs::{FallocateFlags, FsWord, Mode, OFlags};

/// Buffers up to this size are kept in memory, which is faster than a file.
const MAX_IN_MEMORY_BYTES: u64 = 1 << 30;
/// Where to put the file if `TMPDIR` is not set. Unlike `/tmp`, this folder is normally on a disk.
const DEFAULT_FOLDER: &str = "/var/tmp";
const TMPFS_MAGIC: FsWord = 0x0102_1994;

/// A zero-initialized byte buffer, aligned for any element type.
#[derive(Default)]
pub struct Spool {
    len: usize,
    /// The content if it is kept in memory. It is stored as `u64` for alignment.
    words: Vec<u64>,
    /// If set, used instead of `words`: a writable and a read-only mapping of one file. Only the
    /// read-only mapping can return plain slices.
    file: Option<(MemoryMappedFile, MemoryMappedFile)>,
}

impl Spool {
    /// A large spool is backed by a file in `TMPDIR` or `/var/tmp`, falling back to memory.
    #[must_use]
    pub fn new(len: usize) -> Self {
        Self::part_of(len as u64, len)
    }

    /// Creates one of several spools held at once. Their combined `total_bytes` decides whether a
    /// file is used.
    #[must_use]
    pub fn part_of(total_bytes: u64, len: usize) -> Self {
        if total_bytes > MAX_IN_MEMORY_BYTES && len > 0 {
            let folder =
                std::env::var_os("TMPDIR").map_or_else(|| DEFAULT_FOLDER.into(), PathBuf::from);
            match Self::in_folder(&folder, len) {
                Ok(spool) => return spool,
                Err(error) => tracing::warn!(
                    ?folder,
                    bytes = len,
                    %error,
                    "cannot use a temporary file, so a copy of the training state is kept in \
                     RAM; set TMPDIR to a folder on a disk"
                ),
            }
        }
        Self {
            len,
            words: vec![0; len.div_ceil(size_of::<u64>())],
            file: None,
        }
    }

    fn in_folder(folder: &Path, len: usize) -> io::Result<Self> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR)?);
        // On a tmpfs, both mappings would count toward the worker's memory.
        if rustix::fs::fstatfs(&file)?.f_type == TMPFS_MAGIC {
            return Err(io::Error::other("the folder is on a tmpfs, which uses RAM"));
        }
        // Preallocate, or a full disk would kill the process when it writes to a page.
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, len as u64)?;
        let map = |mode| {
            MemoryMappedFile::from_file(file.try_clone()?, mode, folder).map_err(io::Error::other)
        };
        Ok(Self {
            len,
            words: Vec::new(),
            file: Some((map(MmapMode::ReadWrite)?, map(MmapMode::ReadOnly)?)),
        })
    }

    /// Shortens the buffer to at most `len` bytes.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        let Some((_, file)) = &self.file else {
            return &bytemuck::cast_slice(&self.words)[..self.len];
        };
        let bytes = file.as_slice_bytes(0, self.len as u64);
        bytes.unwrap_or_else(|error| unreachable!("a spool lies within its file: {error}"))
    }

    /// Calls `visit` with mutable access to the whole buffer.
    pub fn write<R>(&mut self, visit: impl FnOnce(&mut [u8]) -> R) -> R {
        let Some((file, _)) = &self.file else {
            return visit(&mut bytemuck::cast_slice_mut(&mut self.words)[..self.len]);
        };
        match file.as_slice_mut(0, self.len as u64) {
            Ok(mut bytes) => visit(&mut bytes),
            Err(error) => unreachable!("a spool lies within its file: {error}"),
        }
    }
}

impl From<Vec<u8>> for Spool {
    fn from(bytes: Vec<u8>) -> Self {
        let mut spool = Self::new(bytes.len());
        spool.write(|buffer| buffer.copy_from_slice(&bytes));
        spool
    }
}

impl fmt::Debug for Spool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Spool({} bytes)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_backed_spool_behaves_like_memory_and_has_no_directory_entry() {
        // The default temp folder may be a tmpfs.
        let program = std::env::current_exe().unwrap();
        let folder = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let file = Spool::in_folder(folder.path(), 5_001).unwrap();
        assert_eq!(folder.path().read_dir().unwrap().count(), 0);
        for mut spool in [file, Spool::new(5_001)] {
            spool.write(|bytes| bytes[4_999..].copy_from_slice(&[7, 8]));
            assert_eq!(spool.bytes()[4_998..], [0, 7, 8]);
            spool.truncate(5_000);
            assert_eq!(spool.bytes().last(), Some(&7));
        }
        assert!(Spool::in_folder(&folder.path().join("missing"), 8).is_err());
    }
}
