//! Preallocates the next segment (file) of the Raft log on a background thread. If its 64 MiB of
//! zeroes were written only once the current segment is full, the log would stall for longer than
//! an election takes.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

/// The preallocated file's name. It is hidden from listings, and removed at the next start.
const SPARE_FILE: &str = ".spare";

/// Holds at most one preallocated file.
pub(super) struct SpareFile {
    path: PathBuf,
    cancelled: Arc<AtomicBool>,
    pending: Mutex<Option<Preallocation>>,
}

struct Preallocation {
    bytes: u64,
    thread: JoinHandle<io::Result<File>>,
}

impl SpareFile {
    /// Removes any spare file left by an earlier process.
    pub(super) fn new(folder: &Path) -> io::Result<Self> {
        let path = folder.join(SPARE_FILE);
        if path.try_exists()? {
            fs::remove_file(&path)?;
        }
        Ok(Self {
            path,
            cancelled: Arc::new(AtomicBool::new(false)),
            pending: Mutex::new(None),
        })
    }

    /// Starts preallocating a file of `bytes`, unless one is ready or in progress, or it would take
    /// more than half of the free space.
    pub(super) fn prepare(&self, bytes: u64) {
        let mut pending = self.lock();
        let folder = self.path.parent().unwrap_or(Path::new("."));
        let has_space = super::free_bytes(folder).is_ok_and(|free| free / 2 >= bytes);
        if pending.is_some() || bytes == 0 || !has_space {
            return;
        }
        let (path, cancelled) = (self.path.clone(), Arc::clone(&self.cancelled));
        let work = move || super::create_zeroed(&path, bytes, || cancelled.load(Ordering::Relaxed));
        // If the thread can't be spawned, the file is created on demand instead.
        if let Ok(thread) = thread::Builder::new()
            .name("spare segment".to_owned())
            .spawn(work)
        {
            *pending = Some(Preallocation { bytes, thread });
        }
    }

    /// Renames the spare file to `path` and returns it, if its size is exactly `bytes`. Waits for a
    /// preallocation in progress, which is no slower than creating a new file.
    pub(super) fn take(&self, bytes: u64, path: &Path) -> io::Result<Option<File>> {
        let mut pending = self.lock();
        if pending
            .as_ref()
            .is_none_or(|preallocation| preallocation.bytes != bytes)
        {
            return Ok(None);
        }
        let Some(preallocation) = pending.take() else {
            return Ok(None);
        };
        // A failed preallocation (on a full disk, for example) is not an error: the caller creates
        // the file itself.
        let Ok(Ok(file)) = preallocation.thread.join() else {
            return Ok(None);
        };
        fs::rename(&self.path, path)?;
        Ok(Some(file))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<Preallocation>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SpareFile {
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Relaxed);
        if let Some(preallocation) = self.lock().take() {
            // Remove the file whether or not the thread succeeded.
            let _ = preallocation.thread.join();
            let _ = fs::remove_file(&self.path);
        }
    }
}
