//! A node's disk cache for the streamed data of one job, and the threads that fill it. Each *block*
//! (a byte range of a remote file) is cached in a file of its own.
//!
//! Workers *reserve* the blocks that they will need soon. Reserved blocks are fetched in order, as
//! long as they all fit. A block that a reader is already waiting for is fetched first, and evicts
//! reserved blocks if necessary, so a small cache is slow but never stuck.
//!
//! **Invariant:** the total size of the files never exceeds the capacity.

mod coalescing;
mod content;
mod table;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use convoy_common::units::size;
use convoy_files::{FileError, ensure_folder, free_bytes};
use convoy_stores::StoreError;
use tempfile::TempDir;

pub(super) use self::coalescing::{MAX_COALESCED_BYTES, MAX_EXPECTED_BLOCKS};
use self::content::Content;
use self::table::{Status, Table};
use super::block::{Address, Block, DecodedBlock, Part, length};
use super::objects::{Objects, is_node_fault};
use crate::files::locked;
use crate::images::ImagesError;

/// With blocks of 4 MB, this many threads can saturate a 10 Gbit/s link to a bucket.
const FETCH_THREADS: usize = 48;

/// How long a reader waits before the cache sends it the reason for the delay.
const WAIT_INTERVAL: Duration = Duration::from_millis(250);

/// File sizes are rounded up to this, because a file occupies whole file system blocks.
const DISK_BLOCK_BYTES: u64 = 4_096;

const CHANGED_OBJECT_HINT: &str = "To continue from the last checkpoint with the current data, run `convoy fork JOB`. `convoy resume JOB` needs the original version of the object; uploading the same bytes again may not restore that version";

#[derive(Debug)]
pub(super) struct Cache {
    pub(super) objects: Objects,
    capacity_bytes: u64,
    folder: TempDir,
    /// Signals to other processes that the folder is in use.
    _lock: File,
    table: Mutex<Table>,
    /// Wakes the fetch threads.
    has_work: Condvar,
    /// Notified when a fetch or a read ends.
    has_changed: Condvar,
    is_closed: AtomicBool,
}

/// The cache's answer to a read.
pub(super) enum Reply {
    Bytes(Content),
    Waiting {
        reason: String,
        is_outage: bool,
    },
    Failed(String),
    /// Unlike `Failed`, this is the node's fault.
    NodeFailed(String),
}

impl Cache {
    /// Creates the cache's folder inside `parent` and starts the fetch threads.
    pub(super) fn start(
        objects: Objects,
        parent: &Path,
        capacity_bytes: u64,
    ) -> Result<Arc<Self>, FileError> {
        ensure_folder(parent)?;
        let error = |source| FileError::new("create a cache in", parent, source);
        let (folder, lock) = create_folder(parent).map_err(error)?;
        let cache = Arc::new(Self {
            objects,
            capacity_bytes,
            folder,
            _lock: lock,
            table: Mutex::new(Table::new(capacity_bytes)),
            has_work: Condvar::new(),
            has_changed: Condvar::new(),
            is_closed: AtomicBool::new(false),
        });
        for _ in 0..FETCH_THREADS {
            let (shared, thread) = (
                Arc::clone(&cache),
                std::thread::Builder::new().name("fetch".into()),
            );
            let spawned = thread.spawn(move || shared.run_thread());
            spawned.inspect_err(|_| cache.close()).map_err(error)?;
        }
        Ok(cache)
    }

    /// Signals the threads to stop, and deletes the files without waiting for the threads.
    pub(super) fn close(&self) {
        let _table = locked(&self.table);
        self.is_closed.store(true, Ordering::Relaxed);
        self.has_work.notify_all();
        let _ = fs::remove_dir_all(self.folder.path());
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(super) fn update(&self, reserved: &[Block], released: &[Block]) {
        let mut table = locked(&self.table);
        for block in reserved {
            table.reserve(block, self.expected_bytes(block));
        }
        released.iter().for_each(|block| table.release(block));
        self.has_work.notify_one();
    }

    /// Records that the connection `reader` will need `blocks` later, so that they can be fetched
    /// along with adjacent blocks.
    pub(super) fn expect(&self, reader: RawFd, blocks: &[Block]) {
        let mut table = locked(&self.table);
        for block in blocks {
            table.expected.add(reader, block);
        }
    }

    pub(super) fn forget_expected(&self, reader: RawFd) {
        locked(&self.table).expected.remove_reader(reader);
    }

    /// Serves one read: sends `Waiting` at intervals until the block is available, and then sends
    /// the result.
    pub(super) fn read(
        &self,
        address: &Address,
        send: &mut dyn FnMut(Reply) -> io::Result<()>,
    ) -> io::Result<()> {
        let block = &address.block;
        if locked(&self.table).start_read(block, self.expected_bytes(block)) {
            self.has_work.notify_one();
        }
        let reply = loop {
            match self.try_read(address) {
                Reply::Waiting { .. } if self.is_closed() => {
                    break Err(io::ErrorKind::BrokenPipe.into());
                }
                waiting @ Reply::Waiting { .. } => {
                    if let Err(error) = send(waiting) {
                        break Err(error);
                    }
                }
                result @ (Reply::Bytes(_) | Reply::Failed(_) | Reply::NodeFailed(_)) => {
                    break Ok(result);
                }
            }
        };
        // End the read only after sending, so that the block's file is not evicted before then.
        let result = reply.and_then(send);
        locked(&self.table).end_read(block);
        self.has_changed.notify_all();
        result
    }

    /// Waits up to `WAIT_INTERVAL` for the block, then returns the requested part or the reason why
    /// it is unavailable.
    fn try_read(&self, address: &Address) -> Reply {
        let Address { block, part } = address;
        let is_pending =
            |table: &mut Table| matches!(table.status(block), Status::Absent | Status::Fetching);
        let waited =
            self.has_changed
                .wait_timeout_while(locked(&self.table), WAIT_INTERVAL, is_pending);
        let (table, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let (file, items) = match table.status(block) {
            Status::Cached { file, items } => (self.path(*file), items),
            Status::Failed(reason) => return Reply::Failed(reason.clone()),
            Status::NodeFailed(reason) => return Reply::NodeFailed(reason.clone()),
            Status::Absent | Status::Fetching => {
                return Reply::Waiting {
                    reason: table.wait_reason(block, &self.objects.address(block)),
                    is_outage: table.store_error.is_some(),
                };
            }
        };
        // The requested bytes within the cached file, or `None` if they lie outside the block.
        let range = match part {
            Part::Item(index) => items
                .get(*index)
                .map(|item| u64::from(item.start)..u64::from(item.end)),
            Part::Span { span, .. } => (span.start.checked_sub(block.bytes.start))
                .filter(|_| span.end <= block.bytes.end)
                .map(|start| start..start + length(span)),
        };
        drop(table);
        let Some(range) = range else {
            return Reply::Failed(
                "the image is not at the position recorded in the shard index".to_owned(),
            );
        };
        let reply = Content::open(&file, range).and_then(|content| self.check(content, address));
        reply.unwrap_or_else(|source| {
            Reply::NodeFailed(FileError::new("read", &file, source).to_string())
        })
    }

    /// If `address` is a span of a tar shard, verifies it against the checksum from the shard's
    /// index and truncates it to the image.
    fn check(&self, mut content: Content, address: &Address) -> io::Result<Reply> {
        if let Part::Span {
            image_bytes, crc, ..
        } = address.part
        {
            if let Some(crc) = crc
                && crc != content.checksum()?
            {
                let shard = self.objects.address(&address.block);
                return Ok(Reply::Failed(format!(
                    "{shard} has changed since it was indexed; delete {shard}.index, and start a new job"
                )));
            }
            content.truncate(image_bytes);
        }
        Ok(Reply::Bytes(content))
    }

    fn run_thread(&self) {
        let mut table = locked(&self.table);
        while !self.is_closed() {
            let Some(block) = table.start_fetch() else {
                table = self
                    .has_work
                    .wait(table)
                    .unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let neighbours = table.start_neighbours(&block);
            drop(table);
            // There may be work for one more thread.
            self.has_work.notify_one();
            if neighbours.is_empty() {
                self.finish_fetch(&block, self.fetch(&block));
            } else {
                self.fetch_together(&block, &neighbours);
            }
            table = locked(&self.table);
        }
    }

    /// Downloads and decodes a block. On failure, returns the status that the block should get.
    fn fetch(&self, block: &Block) -> Result<DecodedBlock, Status> {
        // Records the error for waiting readers, and returns whether to try again.
        let on_retry = |reason: &str| {
            locked(&self.table).store_error = Some(reason.to_owned());
            !self.is_closed()
        };
        match self.objects.fetch(block, &on_retry) {
            Ok(decoded) => Ok(decoded),
            Err(ImagesError::Store(error)) if is_node_fault(&error) => {
                Err(Status::NodeFailed(error.to_string()))
            }
            Err(ImagesError::Store(error @ StoreError::Changed { .. })) => {
                Err(Status::Failed(format!("{error}. {CHANGED_OBJECT_HINT}")))
            }
            Err(error) => Err(Status::Failed(error.to_string())),
        }
    }

    /// Fetches adjacent blocks with one request, then caches each block separately.
    fn fetch_together(&self, first: &Block, neighbours: &[Block]) {
        let mut joined = first.clone();
        for neighbour in neighbours {
            joined.bytes.start = joined.bytes.start.min(neighbour.bytes.start);
            joined.bytes.end = joined.bytes.end.max(neighbour.bytes.end);
        }
        let fetched = self.fetch(&joined);
        for block in [first].into_iter().chain(neighbours) {
            let start = (block.bytes.start - joined.bytes.start) as usize;
            let end = start + length(&block.bytes) as usize;
            // A block that extends past the end of the object is stored empty; reading it reports
            // the error.
            let cut = |all: &DecodedBlock| {
                DecodedBlock::whole(all.bytes.get(start..end).unwrap_or_default().to_vec())
            };
            self.finish_fetch(block, fetched.as_ref().map(cut).map_err(Status::clone));
        }
    }

    fn finish_fetch(&self, block: &Block, fetched: Result<DecodedBlock, Status>) {
        let status = match fetched {
            Ok(decoded) => self
                .store(block, decoded)
                .unwrap_or_else(Status::NodeFailed),
            Err(status) => status,
        };
        locked(&self.table).end_fetch(block, status);
        self.has_changed.notify_all();
    }

    /// Writes a fetched block to disk, evicting other blocks to make room.
    fn store(
        &self,
        block: &Block,
        DecodedBlock {
            bytes,
            labels,
            items,
        }: DecodedBlock,
    ) -> Result<Status, String> {
        let needed = ((bytes.len() + labels.len()) as u64).next_multiple_of(DISK_BLOCK_BYTES);
        let free = free_bytes(self.folder.path()).unwrap_or(u64::MAX);
        let mut table = locked(&self.table);
        // Other jobs and checkpoints share the disk, so a fifth of what is available stays free.
        let available = free.saturating_add(table.disk_bytes);
        table.capacity = self.capacity_bytes.min(available / 5 * 4);
        if needed > table.capacity {
            let (needed, capacity, folder) =
                (size(needed), size(table.capacity), self.folder.path());
            return Err(format!(
                "streaming this file requires caching a block of {needed}, but the cache holds \
                 only {capacity}; raise data.cache_mb, or free space in {folder:?}"
            ));
        }
        let file = loop {
            if let Some(file) =
                table.allocate(block, needed, |file| drop(fs::remove_file(self.path(file))))
            {
                break file;
            }
            // Nothing can be evicted while all other blocks are being sent or written. Wait for one
            // of them to finish.
            table = self
                .has_changed
                .wait(table)
                .unwrap_or_else(PoisonError::into_inner);
        };
        drop(table);
        let path = self.path(file);
        let write = |mut file: File| {
            file.write_all(&bytes)?;
            file.write_all(&labels)
        };
        File::create(&path).and_then(write).map_err(|source| {
            let _ = fs::remove_file(&path);
            FileError::new("write", &path, source).to_string()
        })?;
        // The offsets fit in `u32`: a block and its labels total at most twice `MAX_BLOCK_BYTES`.
        let items = items
            .iter()
            .map(|item| item.start as u32..item.end as u32)
            .collect();
        Ok(Status::Cached { file, items })
    }

    fn expected_bytes(&self, block: &Block) -> u64 {
        length(&self.objects.range(block)).next_multiple_of(DISK_BLOCK_BYTES)
    }

    fn path(&self, file: u64) -> PathBuf {
        self.folder.path().join(file.to_string())
    }
}

/// Creates and locks a folder in `parent`, and deletes the folders that killed processes left
/// behind. Folders of other hosts are kept, because on a shared file system their locks may not be
/// visible here.
fn create_folder(parent: &Path) -> io::Result<(TempDir, File)> {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let prefix = format!("{}_", host.trim().replace('/', "-"));
    // This lock keeps other processes from deleting the new folder before it is locked itself.
    let parent_lock = File::open(parent)?;
    let _ = parent_lock.lock();
    for entry in fs::read_dir(parent)?.flatten() {
        let is_of_this_host = entry.file_name().to_string_lossy().starts_with(&prefix);
        // A folder that can be locked has no living owner.
        if is_of_this_host && File::open(entry.path()).is_ok_and(|folder| folder.try_lock().is_ok())
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    let folder = TempDir::with_prefix_in(prefix, parent)?;
    let lock = File::open(folder.path())?;
    let _ = lock.lock();
    Ok((folder, lock))
}
