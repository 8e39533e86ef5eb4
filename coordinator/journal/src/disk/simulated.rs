//! An in-memory [`Disk`] for tests. It simulates lost writes, torn writes and bit rot,
//! deterministically from a seed.

mod state;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Disk, DiskFile};
use state::DiskState;

/// An in-memory disk. Clones share the same state.
///
/// Changes are visible immediately but durable only after a sync; [`crash`](Self::crash) keeps a
/// random part of the unsynced ones. As in POSIX, file contents and folder entries are synced
/// independently.
#[derive(Clone)]
pub struct SimulatedDisk {
    state: Arc<Mutex<DiskState>>,
}

impl SimulatedDisk {
    /// Creates an empty disk. `seed` decides what survives a crash and which bit
    /// [`flip_random_bit`](Self::flip_random_bit) picks.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            state: Arc::new(Mutex::new(DiskState::new(seed))),
        }
    }

    /// Simulates a power loss and returns the disk after the reboot: all synced data and a random
    /// part of the rest, torn at any byte. All handles of the old disk fail from now on. The new
    /// disk keeps the capacity and latency, but no other faults.
    #[must_use]
    pub fn crash(&self) -> Self {
        Self {
            state: Arc::new(Mutex::new(self.lock().crash())),
        }
    }

    /// Simulates a killed process and returns the disk that the next process sees: all writes are
    /// visible, but unsynced ones are still not durable. All handles of the old disk fail from now
    /// on. The new disk has no scheduled faults.
    #[must_use]
    pub fn kill(&self) -> Self {
        Self {
            state: Arc::new(Mutex::new(self.lock().kill())),
        }
    }

    /// Fails every operation after `changes` more mutations (write, sync, create, rename, ...), as
    /// if the machine had stopped. Then call [`crash`](Self::crash) or [`kill`](Self::kill) to get
    /// the surviving disk. `None` disables the fault.
    pub fn crash_after(&self, changes: Option<u64>) {
        self.lock().faults.crash_after = changes;
    }

    /// Whether the machine stopped.
    #[must_use]
    pub fn has_crashed(&self) -> bool {
        self.lock().faults.has_stopped
    }

    /// Fails one sync after `syncs` more have succeeded. Its data can then be lost in a crash even
    /// if later syncs succeed. `None` disables the fault.
    pub fn fail_sync_after(&self, syncs: Option<u64>) {
        self.lock().faults.fail_sync_after = syncs;
    }

    /// Fails one write with an I/O error after `writes` more have succeeded. Any part of it may
    /// have been written. `None` disables the fault.
    pub fn fail_write_after(&self, writes: Option<u64>) {
        self.lock().faults.fail_write_after = writes;
    }

    /// Sets the disk's size; `None` is unlimited. Existing data is kept even if it exceeds the
    /// size.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock().capacity = bytes;
    }

    /// Sets the simulated duration of operations. It is added to [`busy_us`](Self::busy_us); no
    /// call sleeps.
    pub fn set_latency(&self, write_us: u64, sync_us: u64) {
        let faults = &mut self.lock().faults;
        faults.write_us = write_us;
        faults.sync_us = sync_us;
    }

    /// Total simulated duration of all operations, in microseconds.
    #[must_use]
    pub fn busy_us(&self) -> u64 {
        self.lock().faults.busy_us
    }

    /// How many operations changed the disk so far.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.lock().faults.changes
    }

    /// The number of file and folder syncs attempted so far.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.lock().faults.syncs
    }

    /// Flips one bit of a file; bit 0 is the lowest bit of the first byte. Does nothing if the file
    /// or bit doesn't exist.
    pub fn flip_bit(&self, name: &str, bit: u64) {
        self.lock().flip_bit(name, bit);
    }

    /// Flips a random bit of a random file. Returns the file name and bit index, or `None` if all
    /// files are empty.
    pub fn flip_random_bit(&self) -> Option<(String, u64)> {
        self.lock().flip_random_bit()
    }

    /// The current contents of a file, including unsynced writes.
    #[must_use]
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        self.lock().contents(name)
    }

    /// Creates or replaces a file durably, bypassing fault injection.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        self.lock().put(name, bytes);
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn handle(&self, inode: u64) -> SimulatedFile {
        SimulatedFile {
            disk: self.clone(),
            inode,
        }
    }
}

impl Disk for SimulatedDisk {
    type File = SimulatedFile;

    fn list(&self) -> io::Result<Vec<String>> {
        self.lock().list()
    }

    fn open(&self, name: &str) -> io::Result<SimulatedFile> {
        let inode = self.lock().open(name)?;
        Ok(self.handle(inode))
    }

    fn create(&self, name: &str, zeroed_bytes: u64) -> io::Result<SimulatedFile> {
        let inode = self.lock().create(name, zeroed_bytes)?;
        Ok(self.handle(inode))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.lock().rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.lock().remove(name)
    }

    fn sync_folder(&self) -> io::Result<()> {
        self.lock().sync_folder()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.lock().free_bytes()
    }
}

/// An open file of a [`SimulatedDisk`]. It stays readable after it is unlinked.
pub struct SimulatedFile {
    disk: SimulatedDisk,
    inode: u64,
}

impl DiskFile for SimulatedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.disk.lock().read_at(self.inode, offset, buffer)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.lock().write_at(self.inode, offset, bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.lock().len(self.inode)
    }

    fn set_len(&mut self, bytes: u64) -> io::Result<()> {
        self.disk.lock().set_len(self.inode, bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.disk.lock().sync(self.inode)
    }
}

impl Drop for SimulatedFile {
    fn drop(&mut self) {
        self.disk.lock().close(self.inode);
    }
}

#[cfg(test)]
mod tests;
