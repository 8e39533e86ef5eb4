//! Detects replicas whose disk was wiped, by recording the first storage id seen for each replica.
//!
//! A replica that lost its disk has lost its votes and acknowledged entries, so it must not rejoin
//! under its old id. Each data folder therefore gets a random storage id (`birth` on the wire and
//! on disk). Every replica persists the ids of its peers, and heartbeats spread them.
//!
//! **Limitation:** a peer may never have recorded a replica's first storage id, because it never
//! saw the id or its disk was full. Such a peer can't detect that the replica was recreated, and
//! may become its leader.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use convoy_journal::{Disk, DiskFile, JournalError};
use convoy_proto::raft::v1;
use prost::Message as _;

use crate::error::ReplicaError;

/// The file with the storage ids. Its existence also marks the replica's creation as complete.
pub(crate) const FILE: &str = "births.bin";
const TEMP_FILE: &str = "births.tmp";
/// The file's signature. The last byte is the format's version.
const MAGIC: [u8; 8] = *b"CVBIRTH1";
/// The header holds the signature, and the payload's length and checksum.
const HEADER_BYTES: usize = 16;
/// No valid file is larger than this.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The known storage ids, including this replica's own.
pub(crate) struct StorageIds<D: Disk> {
    disk: Arc<D>,
    by_replica: BTreeMap<u64, u64>,
}

impl<D: Disk> StorageIds<D> {
    /// Loads the storage ids, or returns `None` if the file does not exist.
    pub(crate) fn open(disk: Arc<D>) -> Result<Option<Self>, ReplicaError> {
        let names = disk.list().map_err(|source| io_error("list", source))?;
        if !names.iter().any(|name| name == FILE) {
            return Ok(None);
        }
        let bytes = read(&*disk).map_err(|source| io_error("read", source))?;
        let stored = parse(&bytes)
            .map_err(|reason| ReplicaError::StorageIdsCorrupt { file: FILE, reason })?;
        let by_replica = stored
            .births
            .iter()
            .map(|entry| (entry.replica, entry.birth));
        Ok(Some(Self {
            disk,
            by_replica: by_replica.collect(),
        }))
    }

    /// Creates the file with this replica's own storage id.
    pub(crate) fn create(disk: Arc<D>, replica: u64, storage_id: u64) -> Result<(), ReplicaError> {
        let mut storage_ids = Self {
            disk,
            by_replica: BTreeMap::new(),
        };
        storage_ids
            .record(replica, storage_id)
            .map_err(|source| io_error("write", source))
    }

    pub(crate) fn get(&self, replica: u64) -> Option<u64> {
        self.by_replica.get(&replica).copied()
    }

    /// Durably records a replica's storage id, unless it already has one.
    ///
    /// # Errors
    /// If the write fails; the id is then not recorded. A full disk has no other effect.
    pub(crate) fn record(&mut self, replica: u64, storage_id: u64) -> io::Result<()> {
        if self.by_replica.contains_key(&replica) {
            return Ok(());
        }
        self.by_replica.insert(replica, storage_id);
        let payload = v1::Births {
            births: self.all().collect(),
        };
        let written = write(&*self.disk, &payload.encode_to_vec());
        if written.is_err() {
            self.by_replica.remove(&replica);
        }
        written
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = v1::Birth> + '_ {
        let storage_ids = self.by_replica.iter();
        storage_ids.map(|(&replica, &storage_id)| v1::Birth {
            replica,
            birth: storage_id,
        })
    }
}

fn io_error(operation: &'static str, source: io::Error) -> ReplicaError {
    ReplicaError::Journal(JournalError::Io {
        operation,
        file: FILE.to_owned(),
        source,
    })
}

fn read<D: Disk>(disk: &D) -> io::Result<Vec<u8>> {
    let file = disk.open(FILE)?;
    let length = file.len()?.min(MAX_FILE_BYTES);
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
    let mut filled = 0;
    while filled < bytes.len() {
        let read = file.read_at(filled as u64, &mut bytes[filled..])?;
        if read == 0 {
            break;
        }
        filled += read;
    }
    bytes.truncate(filled);
    Ok(bytes)
}

fn parse(bytes: &[u8]) -> Result<v1::Births, String> {
    let Some((header, payload)) = bytes.split_at_checked(HEADER_BYTES) else {
        return Err(format!(
            "the header is truncated: got {} of {HEADER_BYTES} bytes",
            bytes.len()
        ));
    };
    let (magic, numbers) = header.split_at(MAGIC.len());
    if magic != MAGIC {
        return Err(format!(
            "it begins with {magic:02x?} instead of {MAGIC:02x?}"
        ));
    }
    let (length, checksum) = numbers.split_at(4);
    let length = u32::from_le_bytes(length.try_into().unwrap_or_default());
    let checksum = u32::from_le_bytes(checksum.try_into().unwrap_or_default());
    if payload.len() != length as usize {
        return Err(format!(
            "length mismatch: got {} bytes after the header, expected {length}",
            payload.len()
        ));
    }
    let found = crc32c::crc32c(payload);
    if found != checksum {
        return Err(format!(
            "checksum mismatch: expected {checksum:08x}, got {found:08x}"
        ));
    }
    v1::Births::decode(payload).map_err(|error| error.to_string())
}

/// Whether `error` means a full disk or an exceeded quota.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Wraps a write error after which the state on disk is unknown.
pub(crate) fn fatal_write_error(source: io::Error) -> JournalError {
    JournalError::Fatal {
        operation: "write",
        file: FILE.to_owned(),
        source,
    }
}

/// Replaces the file atomically and durably.
fn write<D: Disk>(disk: &D, payload: &[u8]) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&crc32c::crc32c(payload).to_le_bytes());
    bytes.extend_from_slice(payload);
    if disk.list()?.iter().any(|name| name == TEMP_FILE) {
        disk.remove(TEMP_FILE)?;
    }
    // The 0 asks for no preallocated bytes.
    let mut file = disk.create(TEMP_FILE, 0)?;
    file.write_at(0, &bytes)?;
    file.sync()?;
    disk.rename(TEMP_FILE, FILE)?;
    disk.sync_folder()
}
