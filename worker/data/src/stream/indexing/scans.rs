//! *Scans* streamed shards (tar or Parquet files), which means reading them to build their index.
//!
//! Each result is saved in the node's input store (its local cache of job inputs), keyed by the
//! shard's version, so that later jobs can reuse it. The node that lists a job's data and one peer
//! both keep each scan, so that it survives the loss of either.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_inputs::{
    ContentId, Digest, EntryKind, ObjectWriter, PinnedFiles, Progress, Stamp, Stamps, Store,
    digest_of, entry_name,
};
use convoy_stores::{Environment, Remote, RemoteFile};

use super::{is_parquet, store};
use crate::files::Files;
use crate::images::layouts::{parquet, webdataset};
use crate::images::{ImagesError, download, remote, sources};
use crate::raw::index::RawIndex;
use crate::stream::objects;
use crate::stream::range_reader::RangeReader;
use crate::stream::shard_index::{IndexKind, ShardIndex};

/// The minimum size of a range request. A tar shard is read in large ranges, because its headers
/// are spread throughout. A Parquet file is read in small ones, because only the short label
/// columns between the images are needed.
const TAR_REQUEST_BYTES: u64 = 8 << 20;
pub(super) const PARQUET_REQUEST_BYTES: u64 = 8 << 10;

/// What one node asks another to do about a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanTask<'a> {
    /// Return a stored scan, or nothing.
    Find,
    Scan,
    /// Store this scan, and return nothing.
    Store(&'a [u8]),
}

/// Runs [`ScanStore::serve`] on another node. The arguments are a data address from the job spec, a
/// shard at that address, and the task. Returns `None` if the call fails.
pub type SendToPeer = dyn Fn(&Path, &RemoteFile, ScanTask<'_>) -> Option<Vec<u8>> + Send + Sync;

/// Another node that can help to index shards.
#[derive(Clone)]
pub struct IndexPeer {
    /// False for a node that belongs to other jobs. Such a node is only asked for scans that it
    /// already has.
    pub can_scan: bool,
    pub send: Arc<SendToPeer>,
}

/// The scans in a node's input store for the shards at one address.
pub struct ScanStore<'a> {
    store: &'a Store,
    address: &'a Path,
    root: PathBuf,
    entry: String,
    kind: IndexKind,
}

impl<'a> ScanStore<'a> {
    /// # Errors
    /// If `address` is invalid.
    pub fn open(store: &'a Store, address: &'a Path, kind: IndexKind) -> Result<Self, ImagesError> {
        Ok(Self {
            store,
            address,
            root: download::root_name(address),
            entry: remote::entry_of(&address.to_string_lossy())?,
            kind,
        })
    }

    /// Carries out the task of another node.
    ///
    /// # Errors
    /// If the shard can't be read, is damaged, or is no longer this version.
    pub fn serve(
        &self,
        shard: &RemoteFile,
        task: ScanTask<'_>,
        environment: &Environment,
        progress: &Arc<Progress>,
    ) -> Result<Vec<u8>, ImagesError> {
        match task {
            ScanTask::Find => Ok(self.find(shard).unwrap_or_default()),
            ScanTask::Scan => {
                let (remote, _) = remote::open(&self.address.to_string_lossy(), environment)?;
                let json = scan(&Arc::new(remote), shard, self.kind, progress)?;
                if let Err(error) = self.keep(shard, &json) {
                    tracing::warn!(%error, "cannot save a shard's index on this node; a later job may have to scan the shard again");
                }
                Ok(json)
            }
            ScanTask::Store(json) => {
                ShardIndex::parse(&self.name(shard), json)?;
                self.keep(shard, json)?;
                Ok(Vec::new())
            }
        }
    }

    /// Records the scans in a job's list of data files so that later jobs can find them.
    pub(crate) fn adopt(&self, pinned: &PinnedFiles) -> Result<(), ImagesError> {
        let files = objects::read_table(pinned, &self.root)?;
        // Caches the check below by content, because many shards may share one index.
        let mut is_scan = BTreeMap::new();
        for shard in files.iter().filter(|file| sources::is_packed(&file.name)) {
            let name = self.name(shard);
            let Some(content) = pinned.list().find(&name).and_then(EntryKind::content) else {
                continue;
            };
            let check = || {
                let start = pinned.read(&name, 1 << 10);
                start.is_ok_and(|start| ShardIndex::is_scan(&start))
            };
            if *is_scan.entry(content).or_insert_with(check) {
                self.remember(shard, content);
            }
        }
        Ok(())
    }

    /// Frees the scans that were kept on behalf of other nodes, now that a job's list has them.
    pub(crate) fn free_kept(&self) -> Result<(), ImagesError> {
        let dry_run = false;
        self.store.free(&[self.claim_id()], dry_run)?;
        Ok(())
    }

    /// Returns the stored scan of this version of `shard`, unless it is missing or damaged.
    pub(super) fn find(&self, shard: &RemoteFile) -> Option<Vec<u8>> {
        let (stamps, stamp) = self.stamp(shard);
        let content = stamps.get(stamp)?;
        let json = std::fs::read(self.store.object_path(&content.digest)).ok()?;
        (digest_of(&json) == content.digest).then_some(json)
    }

    /// Records that the object `content` is the scan of `shard`.
    pub(super) fn remember(&self, shard: &RemoteFile, content: ContentId) {
        let (stamps, stamp) = self.stamp(shard);
        if stamps.get(stamp) != Some(content) {
            stamps.insert(stamp, content);
            stamps.finish();
        }
    }

    fn keep(&self, shard: &RemoteFile, json: &[u8]) -> Result<(), ImagesError> {
        let claim = self.store.claim(self.claim_id())?;
        let writer = ObjectWriter::new(&claim)?;
        let content = store(&writer, json)?;
        writer.finish()?;
        self.remember(shard, content);
        Ok(())
    }

    /// The ID of the claim that keeps scans from being deleted while no job's file list refers to
    /// them.
    fn claim_id(&self) -> Digest {
        digest_of(&[b"scans of ", &entry_name(&self.root)[..]].concat())
    }

    fn name(&self, shard: &RemoteFile) -> PathBuf {
        download::list_name(&self.root, &self.entry, shard)
    }

    /// Returns the store's lookup table for `shard`, and the key of the shard's current version and
    /// size in that table.
    fn stamp(&self, shard: &RemoteFile) -> (Stamps, Stamp) {
        let prefix: &[u8] = match self.kind {
            IndexKind::Images => b"scan of ",
            IndexKind::Raw => b"raw scan of ",
        };
        let key = digest_of(&[prefix, &entry_name(&self.name(shard))[..]].concat());
        let version = shard.version.as_deref().unwrap_or_default();
        let bytes = shard.bytes.unwrap_or(0).to_le_bytes();
        let stamp = Stamp::new(&[version.as_bytes(), &bytes]);
        (self.store.stamps(&key), stamp)
    }
}

/// Returns the shard's index as JSON.
pub(super) fn scan(
    remote: &Arc<Remote>,
    file: &RemoteFile,
    kind: IndexKind,
    progress: &Arc<Progress>,
) -> Result<Vec<u8>, ImagesError> {
    let files = Files::new(None, Arc::clone(progress));
    let path = Path::new(remote.address()).join(&file.name);
    let reader = |min_request_bytes| RangeReader::new(remote, file, min_request_bytes, progress);
    let index = if kind == IndexKind::Raw {
        let bytes = if is_parquet(file) {
            PARQUET_REQUEST_BYTES
        } else {
            TAR_REQUEST_BYTES
        };
        ShardIndex::Raw(RawIndex::scan(&files, reader(bytes), &path)?)
    } else if is_parquet(file) {
        ShardIndex::Parquet(parquet::index(
            &files,
            reader(PARQUET_REQUEST_BYTES),
            &path,
        )?)
    } else {
        ShardIndex::Tar(webdataset::index(&files, reader(TAR_REQUEST_BYTES), &path)?)
    };
    Ok(index.to_json())
}
