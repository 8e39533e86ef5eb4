//! Makes the entries of a pinned list for the streamed objects at one address.
//!
//! A shard's index is the first of these that exists:
//!
//! 1. The file that `convoy data pack` wrote beside it.
//! 2. Its number of samples in `_info.json`, if the shards there are shuffled (`counts`).
//! 3. What a scan finds, on this node or a peer. The input store keeps that for later jobs.

mod counts;
mod index_files;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use convoy_common::spec::{Balance, DataFiles, JobSpec};
use convoy_inputs::{
    Claim, ContentId, EntryKind, ObjectWriter, PinnedFiles, Progress, Stamp, Stamps, Store,
    digest_of, entry_name, parallel_map,
};
use convoy_stores::{Environment, Remote, RemoteFile, StoreError};

use super::objects;
use super::range_reader::RangeReader;
use super::shard_index::{MAX_INDEX_BYTES, ShardIndex};
use crate::files::{Files, locked};
use crate::images::error::unusable;
use crate::images::folders::{has_extension, is_image};
use crate::images::layouts::{parquet, webdataset};
use crate::images::names::SplitRole;
use crate::images::remote::{self, RemoteFiles};
use crate::images::{ImagesError, download, sources};

const SCANS_PER_NODE: usize = 16;

/// Each is a thread on the node that makes the list.
const MAX_SCANS: usize = 1_024;

/// For requests that take little more than the store's latency.
const CONCURRENT_REQUESTS: usize = 48;

/// A tar shard has headers everywhere, while a Parquet file's labels are short runs between images.
const TAR_REQUEST_BYTES: u64 = 8 << 20;
const PARQUET_REQUEST_BYTES: u64 = 8 << 10;

/// Runs [`index_shard`] on another node, for a shard at the given address of the spec. After `None`
/// the shard is indexed locally.
pub type IndexPeer = Arc<dyn Fn(&Path, &RemoteFile) -> Option<Vec<u8>> + Send + Sync>;

#[derive(Clone, Default)]
pub struct IndexOptions {
    /// The network's classes, if the spec has their number.
    pub classes: Option<u32>,
    /// Whether every label must be known before training.
    pub needs_all_labels: bool,
    /// For commands that only check data: scans evenly spread tar shards of about this size in all,
    /// and treats the others as empty. [`Files::is_sampled`] says whether that happened.
    pub max_scanned_bytes: Option<u64>,
    /// Likewise scans only the tar shards whose names in the list start with these bytes.
    pub scanned_prefix: Vec<u8>,
    pub peers: Vec<IndexPeer>,
}

impl IndexOptions {
    #[must_use]
    pub fn from_spec(spec: &JobSpec) -> Self {
        let is_balanced = spec.training.balance_classes != Balance::None;
        let needs_scan = matches!(spec.data_files(), Some(DataFiles::Images(images)) if counts::requires_scan(images));
        Self {
            classes: spec.model.classes,
            needs_all_labels: is_balanced || needs_scan,
            ..Self::default()
        }
    }
}

/// Indexes the objects at one address.
pub(crate) struct Indexer<'a> {
    pub(crate) disk: &'a Files,
    pub(crate) address: &'a Path,
    pub(crate) listing: &'a RemoteFiles,
    pub(crate) claim: &'a Claim,
    pub(crate) options: &'a IndexOptions,
}

/// Whether a file stays in its store. Others, such as labels, are downloaded.
pub(crate) fn is_streamed(file: &RemoteFile) -> bool {
    let name = Path::new(&file.name);
    is_image(name) || sources::is_packed(&file.name) || has_extension(name, &["zip"])
}

/// Scans a shard at `address`, and returns its index.
///
/// # Errors
/// If the shard can't be read, is damaged, or is no longer this version.
pub fn index_shard(
    address: &Path,
    file: &RemoteFile,
    environment: &Environment,
    progress: &Arc<Progress>,
) -> Result<Vec<u8>, ImagesError> {
    let (remote, _) = remote::open(&address.to_string_lossy(), environment)?;
    Ok(scan(&Arc::new(remote), file, progress)?.to_json())
}

fn scan(
    remote: &Arc<Remote>,
    file: &RemoteFile,
    progress: &Arc<Progress>,
) -> Result<ShardIndex, ImagesError> {
    let (files, path) = (
        Files::new(None, Arc::clone(progress)),
        Path::new(remote.address()).join(&file.name),
    );
    let reader = |min_request_bytes| RangeReader::new(remote, file, min_request_bytes, progress);
    Ok(match is_parquet(file) {
        true => ShardIndex::Parquet(parquet::index(
            &files,
            reader(PARQUET_REQUEST_BYTES),
            &path,
        )?),
        false => ShardIndex::Tar(webdataset::index(&files, reader(TAR_REQUEST_BYTES), &path)?),
    })
}

pub(super) fn is_parquet(file: &RemoteFile) -> bool {
    has_extension(Path::new(&file.name), &["parquet"])
}

impl Indexer<'_> {
    pub(crate) fn entries(
        &self,
        files: &[RemoteFile],
    ) -> Result<BTreeMap<Vec<u8>, EntryKind>, ImagesError> {
        let (root, progress) = (download::root_name(self.address), self.disk.progress());
        progress.start_stage(format!("listing {}", root.display()), 0);
        let files = parallel_map(CONCURRENT_REQUESTS, files.len(), |index| {
            self.with_version(&files[index])
        })?;
        let (shards, images): (Vec<_>, Vec<_>) = files
            .iter()
            .partition(|file| sources::is_packed(&file.name));
        let bytes = shards
            .iter()
            .filter_map(|shard| shard.bytes)
            .fold(0, u64::saturating_add);
        progress.start_stage(format!("indexing {}", root.display()), bytes);
        let writer = ObjectWriter::new(self.claim)?;
        let indexes = self.index_all(&shards, &writer);
        let table_name = objects::table_name(&root);
        let table = store(&writer, &objects::encode_table(&files));
        // Also after an error, so that the next attempt has the scans that were completed.
        writer.finish()?;
        let images = images
            .into_iter()
            .map(|image| (self.name(image), EntryKind::Unread));
        let shards = shards
            .into_iter()
            .map(|shard| self.name(shard))
            .zip(indexes?);
        let stored = shards
            .chain([(table_name, table?)])
            .map(|(name, content)| (name, EntryKind::Stored(content)));
        Ok(images
            .chain(stored)
            .map(|(name, kind)| (entry_name(&name), kind))
            .collect())
    }

    fn with_version(&self, file: &RemoteFile) -> Result<RemoteFile, ImagesError> {
        self.disk.progress().advance(0)?;
        let is_pinned = |file: &RemoteFile| file.bytes.is_some() && file.version.is_some();
        let file = match is_pinned(file) {
            true => file.clone(),
            false => self.listing.remote.stat(&file.name)?,
        };
        let obstacle = match has_extension(Path::new(&file.name), &["zip"]) {
            true => "a zip archive can't be streamed; upload its files",
            false if is_pinned(&file) => return Ok(file),
            false => {
                "its server gives no size or no version (ETag or Last-Modified), so a change would go unnoticed; use a bucket"
            }
        };
        Err(unusable(
            &self.name(&file),
            format!("{obstacle}, or set data.stream = false"),
        ))
    }

    fn index_all(
        &self,
        shards: &[&RemoteFile],
        writer: &ObjectWriter<'_>,
    ) -> Result<Vec<ContentId>, ImagesError> {
        let put = |shard: &RemoteFile, index: ShardIndex| {
            self.disk.progress().skip(shard.bytes.unwrap_or(0));
            store(writer, &index.to_json())
        };
        let index_files = self.list_index_files(shards)?;
        let mut indexes = parallel_map(CONCURRENT_REQUESTS, shards.len(), |index| {
            self.index_file(shards[index], &index_files)?
                .map(|found| put(shards[index], found))
                .transpose()
        })?;
        let lacking = |indexes: &[Option<ContentId>]| {
            let numbered = shards.iter().copied().enumerate();
            Vec::from_iter(
                numbered.filter(|(number, shard)| indexes[*number].is_none() && !is_parquet(shard)),
            )
        };
        for (number, counted) in self.counted(&lacking(&indexes), writer)? {
            indexes[number] = Some(put(shards[number], counted)?);
        }
        for number in self.left_out(&lacking(&indexes)) {
            self.disk.mark_sampled();
            let mut empty = webdataset::TarIndex::default();
            empty.bytes = shards[number].bytes.unwrap_or(0);
            indexes[number] = Some(put(shards[number], ShardIndex::Tar(empty))?);
        }
        // A thread takes a node's turn and puts it back, so that faster nodes scan more.
        let nodes = self.options.peers.iter().map(Some).chain([None]);
        let threads = (nodes.clone().count() * SCANS_PER_NODE).min(MAX_SCANS);
        let turns = Mutex::new(VecDeque::from_iter(nodes.cycle().take(threads)));
        // Limits the local scans even if all peers fail.
        let permits: [Mutex<()>; SCANS_PER_NODE] = Default::default();
        parallel_map(threads, shards.len(), |number| {
            if let Some(content) = indexes[number] {
                return Ok(content);
            }
            let permit = &permits[number % SCANS_PER_NODE];
            let peer = locked(&turns).pop_front().flatten();
            let (content, _) = self.scan_once(shards[number], peer, permit, writer)?;
            locked(&turns).push_back(peer);
            Ok(content)
        })
    }

    /// The shards that the options leave out. A sample has the first and last shard of each split.
    fn left_out(&self, shards: &[(usize, &RemoteFile)]) -> Vec<usize> {
        let bytes = shards
            .iter()
            .filter_map(|(_, shard)| shard.bytes)
            .fold(0, u64::saturating_add);
        let stride = self
            .options
            .max_scanned_bytes
            .map_or(1, |max| bytes.div_ceil(max.max(1)).max(1));
        let split = |shard: &RemoteFile| {
            let name = Path::new(&shard.name);
            (
                name.parent().map(Path::to_owned),
                SplitRole::from_path(name),
            )
        };
        let prefix = &self.options.scanned_prefix;
        let unwanted = shards
            .iter()
            .filter(|(_, shard)| !entry_name(&self.name(shard)).starts_with(prefix));
        let splits = shards.chunk_by(|a, b| split(a.1) == split(b.1));
        let inner = splits.flat_map(|split| (0..).zip(&split[..split.len() - 1]));
        inner
            .filter(|(rank, _)| rank % stride != 0)
            .map(|(_, (number, _))| *number)
            .chain(unwanted.map(|(number, _)| *number))
            .collect()
    }

    /// Returns the stored scan of a shard, with its JSON. A local scan holds `permit`.
    fn scan_once(
        &self,
        shard: &RemoteFile,
        peer: Option<&IndexPeer>,
        permit: &Mutex<()>,
        writer: &ObjectWriter<'_>,
    ) -> Result<(ContentId, Vec<u8>), ImagesError> {
        let (name, progress) = (self.name(shard), self.disk.progress());
        let (stamps, stamp) = scan_stamp(writer.store(), &name, shard);
        let kept = stamps.get(stamp).and_then(|content| {
            let json = std::fs::read(writer.store().object_path(&content.digest)).ok()?;
            (digest_of(&json) == content.digest).then_some(json)
        });
        // A peer that shuts down may send only a part.
        let is_whole = |json: &Vec<u8>| ShardIndex::parse(&name, json).is_ok();
        let json = match kept.or_else(|| peer?(self.address, shard).filter(is_whole)) {
            Some(json) => json,
            None => {
                let _permit = locked(permit);
                scan(&self.listing.remote, shard, progress)?.to_json()
            }
        };
        let content = store(writer, &json)?;
        stamps.insert(stamp, content);
        stamps.finish();
        progress.advance(shard.bytes.unwrap_or(0))?;
        Ok((content, json))
    }

    /// Empty if there is no such file.
    fn read_optional(&self, name: &str) -> Result<Vec<u8>, ImagesError> {
        let (remote, progress) = (&self.listing.remote, self.disk.progress());
        progress.advance(0)?;
        let file = match remote.stat(name) {
            // S3 reports a missing file as forbidden to a client that may not list its bucket.
            Err(StoreError::Missing { .. } | StoreError::Forbidden { .. }) => return Ok(Vec::new()),
            file => file?,
        };
        let bytes = file
            .bytes
            .filter(|bytes| *bytes <= MAX_INDEX_BYTES)
            .unwrap_or(0);
        let content = remote.read_range(&file, 0..bytes, &|_| progress.advance(0).is_ok())?;
        if webdataset::is_html_page(&content) {
            return Ok(Vec::new());
        }
        Ok(content)
    }

    fn name(&self, file: &RemoteFile) -> PathBuf {
        download::list_name(
            &download::root_name(self.address),
            &self.listing.entry,
            file,
        )
    }
}

/// Lets later jobs on this node find the scans in a list that another node made.
pub(crate) fn keep_scans(
    address: &Path,
    pinned: &PinnedFiles,
    store: &Store,
) -> Result<(), ImagesError> {
    let root = download::root_name(address);
    let entry = remote::entry_of(&address.to_string_lossy())?;
    for shard in objects::read_table(pinned, &root)?
        .iter()
        .filter(|file| sources::is_packed(&file.name))
    {
        let name = download::list_name(&root, &entry, shard);
        let (stamps, stamp) = scan_stamp(store, &name, shard);
        let is_scan = || {
            pinned
                .read(&name, 1 << 10)
                .is_ok_and(|start| ShardIndex::is_scan(&start))
        };
        if let Some(content) = pinned.list().find(&name).and_then(EntryKind::content)
            && stamps.get(stamp).is_none()
            && is_scan()
        {
            stamps.insert(stamp, content);
            stamps.finish();
        }
    }
    Ok(())
}

fn scan_stamp(store: &Store, name: &Path, shard: &RemoteFile) -> (Stamps, Stamp) {
    let key = digest_of(&[b"scan of ", &entry_name(name)[..]].concat());
    let version = shard.version.as_deref().unwrap_or_default();
    (
        store.stamps(&key),
        Stamp::new(&[version.as_bytes(), &shard.bytes.unwrap_or(0).to_le_bytes()]),
    )
}

fn store(writer: &ObjectWriter<'_>, bytes: &[u8]) -> Result<ContentId, ImagesError> {
    /// Temporary names must differ even for equal content, since they are renamed in batches.
    static NEXT_NAME: AtomicU64 = AtomicU64::new(0);
    let name = NEXT_NAME.fetch_add(1, Ordering::Relaxed);
    let mut object = writer.create(&digest_of(&name.to_le_bytes()))?;
    object.append(bytes)?;
    Ok(writer.accept_new(object)?)
}
