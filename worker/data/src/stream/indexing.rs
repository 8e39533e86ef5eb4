//! Builds a job's list of data files for the streamed objects at one address. The list holds an
//! index in place of each *shard* (tar or Parquet file), so that the job can locate any sample.
//!
//! A tar shard's index comes from the first of these sources that is available:
//!
//! 1. The index file that `convoy data pack` or `convoy data index` wrote beside the shard.
//! 2. The shard's sample count in `_info.json`, if the shards there are shuffled (`counts`).
//! 3. A scan of the shard, on this node or a peer. The result is kept for later jobs (`scans`).
//!
//! With `data.lazy_index`, source 2 is tried first, and also applies to sorted shards that have
//! index files. Parquet files are scanned, unless `data.lazy_index` is set and their footers have
//! enough information (`footers`). For raw samples, `raw::index` describes the sources.

mod counts;
mod footers;
mod index_files;
mod options;
mod scans;
mod shared_scans;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use convoy_inputs::{
    Claim, ContentId, EntryKind, ObjectWriter, digest_of, entry_name, parallel_map,
};
use convoy_stores::{RemoteFile, StoreError};

use self::counts::Counter;
pub(crate) use self::counts::Info;
pub(crate) use self::footers::FooterOptions;
use self::index_files::IndexFiles;
pub use self::options::IndexOptions;
pub use self::scans::{IndexPeer, ScanStore, ScanTask, SendToPeer};
use self::shared_scans::SharedScans;
use super::objects;
use super::shard_index::{INFO_FILE, IndexKind, MAX_INDEX_BYTES, ShardIndex};
use crate::files::Files;
use crate::images::error::unusable;
use crate::images::folders::{has_extension, is_image};
use crate::images::layouts::webdataset;
use crate::images::lookup::parent;
use crate::images::names::SplitRole;
use crate::images::remote::RemoteFiles;
use crate::images::{ImagesError, download, sources};
use crate::raw::index::{Counts, RawIndex};

/// Limits the samples that a data check loads, because each takes about 200 bytes of memory.
const MAX_CHECKED_SAMPLES: u64 = if cfg!(test) { 5_000 } else { 2_000_000 };

/// The concurrency for small requests, whose duration is mostly the store's latency.
const CONCURRENT_REQUESTS: usize = 48;

/// A shard, with its position among those of an address.
type NumberedShard<'a> = (usize, &'a RemoteFile);

/// Indexes the objects at one address.
pub(crate) struct Indexer<'a> {
    pub(crate) disk: &'a Files,
    pub(crate) address: &'a Path,
    pub(crate) listing: &'a RemoteFiles,
    pub(crate) claim: &'a Claim,
    pub(crate) options: &'a IndexOptions,
}

/// Whether a file is streamed from its store. Other files, such as label lists, are downloaded up
/// front.
pub(crate) fn is_streamed(file: &RemoteFile) -> bool {
    let name = Path::new(&file.name);
    is_image(name) || sources::is_packed(&file.name) || has_extension(name, &["zip"])
}

pub(super) fn is_parquet(file: &RemoteFile) -> bool {
    has_extension(Path::new(&file.name), &["parquet"])
}

impl Indexer<'_> {
    /// Returns the entries of the job's file list, by name: each loose image, the stored index of
    /// each shard, and one table with the sizes and versions of all `files`.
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
        // Finish even after an error, so that the next attempt can reuse the completed scans.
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

    /// Returns `file` with its size and version filled in, or an error if it can't be streamed.
    fn with_version(&self, file: &RemoteFile) -> Result<RemoteFile, ImagesError> {
        // Advancing by 0 reports that the work goes on, and fails if it has been cancelled.
        self.disk.progress().advance(0)?;
        let is_pinned = |file: &RemoteFile| file.bytes.is_some() && file.version.is_some();
        let file = match is_pinned(file) {
            true => file.clone(),
            false => self.listing.remote.stat(&file.name)?,
        };
        let obstacle = match has_extension(Path::new(&file.name), &["zip"]) {
            true => "a zip archive can't be streamed; upload the extracted files",
            false if is_pinned(&file) => return Ok(file),
            false => {
                "streaming requires the server to report the file's size and version (ETag or Last-Modified), so that changes can be detected; use a bucket"
            }
        };
        let reason = match self.options.kind {
            IndexKind::Images => format!("{obstacle}, or set data.stream = false"),
            IndexKind::Raw => format!("{obstacle}, or download the files"),
        };
        Err(unusable(&self.name(&file), reason))
    }

    /// Stores an index for each shard, trying the sources in the order given in the module docs.
    fn index_all(
        &self,
        shards: &[&RemoteFile],
        writer: &ObjectWriter<'_>,
    ) -> Result<Vec<ContentId>, ImagesError> {
        let scans = SharedScans::new(self, writer)?;
        let mut indexes = Indexes {
            indexer: self,
            writer,
            shards,
            contents: vec![None; shards.len()],
            shared: HashMap::new(),
        };
        let index_files = self.list_index_files(shards)?;
        let is_lazy = self.options.lazy.is_some();
        if is_lazy {
            indexes.add_counts(&scans, &index_files)?;
        }
        // Each step below handles only the shards that still lack an index. `leave_out` gives empty
        // indexes to the shards that a data check skips; for a job it does nothing.
        let indexed_samples = index_files.estimated_samples();
        indexes.leave_out(&indexes.lacking_tars(), self.stride_for(indexed_samples))?;
        // Source 1: index files.
        let lacking = indexes.lacking_tars();
        let found = parallel_map(CONCURRENT_REQUESTS, lacking.len(), |index| {
            let (_, shard) = lacking[index];
            let file = self.index_file(shard, &index_files)?;
            file.map(|index| indexes.store(shard, &index)).transpose()
        })?;
        for ((number, _), content) in lacking.into_iter().zip(found) {
            indexes.contents[number] = content;
        }
        if !is_lazy {
            indexes.add_counts(&scans, &index_files)?;
        }
        indexes.add_footers()?;
        indexes.leave_out_unscanned()?;
        // Source 3: scan all that remain.
        let lacking = indexes.lacking();
        let scanned = scans.index_all(&Vec::from_iter(lacking.iter().map(|(_, shard)| *shard)))?;
        for ((number, _), content) in lacking.into_iter().zip(scanned) {
            indexes.contents[number] = Some(content);
        }
        Ok(indexes.contents.into_iter().flatten().collect())
    }

    /// Returns N such that a data check reads every Nth shard, given the total number of `samples`.
    fn stride_for(&self, samples: u64) -> u64 {
        let is_check = self.options.max_scanned_bytes.is_some();
        if is_check {
            samples.div_ceil(MAX_CHECKED_SAMPLES).max(1)
        } else {
            1
        }
    }

    fn find_optional(&self, name: &str) -> Result<Option<RemoteFile>, ImagesError> {
        self.disk.progress().advance(0)?;
        match self.listing.remote.stat(name) {
            // S3 reports a missing file as forbidden to a client that may not list its bucket.
            Err(StoreError::Missing { .. } | StoreError::Forbidden { .. }) => Ok(None),
            file => Ok(Some(file?)),
        }
    }

    /// Reads a file, or returns no bytes if it is missing, too large or an HTML page.
    fn read_optional(&self, name: &str) -> Result<Vec<u8>, ImagesError> {
        let (remote, progress) = (&self.listing.remote, self.disk.progress());
        let Some(file) = self.find_optional(name)? else {
            return Ok(Vec::new());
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

/// The stored indexes of the shards at one address, as far as they are known.
struct Indexes<'a> {
    indexer: &'a Indexer<'a>,
    writer: &'a ObjectWriter<'a>,
    shards: &'a [&'a RemoteFile],
    /// The stored index of each of `shards`, or `None` while it has none.
    contents: Vec<Option<ContentId>>,
    /// Indexes that list no individual samples, keyed by their JSON. Many shards have identical
    /// ones, which are stored only once.
    shared: HashMap<Vec<u8>, ContentId>,
}

impl<'a> Indexes<'a> {
    /// The shards that have no index yet.
    fn lacking(&self) -> Vec<NumberedShard<'a>> {
        let numbered = self.shards.iter().copied().enumerate();
        Vec::from_iter(numbered.filter(|(number, _)| self.contents[*number].is_none()))
    }

    fn lacking_tars(&self) -> Vec<NumberedShard<'a>> {
        let mut shards = self.lacking();
        shards.retain(|(_, shard)| !is_parquet(shard));
        shards
    }

    fn store(&self, shard: &RemoteFile, index: &ShardIndex) -> Result<ContentId, ImagesError> {
        self.report_indexed(shard)?;
        store(self.writer, &index.to_json())
    }

    fn report_indexed(&self, shard: &RemoteFile) -> Result<(), ImagesError> {
        let progress = self.indexer.disk.progress();
        progress.skip(shard.bytes.unwrap_or(0));
        Ok(progress.advance(0)?)
    }

    fn store_shared(&mut self, number: usize, index: &ShardIndex) -> Result<(), ImagesError> {
        self.report_indexed(self.shards[number])?;
        let content = match self.shared.entry(index.to_json()) {
            Entry::Occupied(entry) => *entry.get(),
            Entry::Vacant(entry) => {
                let content = store(self.writer, entry.key())?;
                *entry.insert(content)
            }
        };
        self.contents[number] = Some(content);
        Ok(())
    }

    /// Indexes the tar shards for which the sample count in `_info.json` is enough.
    fn add_counts(
        &mut self,
        scans: &SharedScans<'_>,
        index_files: &IndexFiles,
    ) -> Result<(), ImagesError> {
        if self.indexer.options.kind == IndexKind::Raw {
            return self.add_raw_counts();
        }
        let counter = Counter {
            indexer: self.indexer,
            scans,
            index_files,
        };
        let counted = counter.count(&self.lacking_tars())?;
        let samples = counted.iter().map(|(_, shard)| shard.images as u64).sum();
        let shards = counted
            .iter()
            .map(|(number, _)| (*number, self.shards[*number]));
        self.leave_out(&Vec::from_iter(shards), self.indexer.stride_for(samples))?;
        for (number, shard) in counted {
            // A shard that was just left out keeps its empty index.
            if self.contents[number].is_none() {
                self.store_shared(number, &shard.into())?;
            }
        }
        Ok(())
    }

    fn add_raw_counts(&mut self) -> Result<(), ImagesError> {
        if !self.indexer.options.uses_raw_counts {
            return Ok(());
        }
        let shards = self.lacking_tars();
        let Some((_, first)) = shards.first() else {
            return Ok(());
        };
        // All shards of an address are in one folder.
        let name = parent(&self.indexer.name(first)).join(INFO_FILE);
        let json = self.indexer.read_optional(INFO_FILE)?;
        let counts = Counts::parse(self.indexer.disk, &name, &json);
        for (number, shard) in shards {
            if let Some(index) = counts.index(Path::new(&shard.name), shard.bytes.unwrap_or(0)) {
                self.contents[number] = Some(self.store(shard, &ShardIndex::Raw(index))?);
            }
        }
        Ok(())
    }

    /// Treats unindexed tar shards as empty if `max_scanned_bytes` or `scanned_prefix` excludes
    /// them.
    fn leave_out_unscanned(&mut self) -> Result<(), ImagesError> {
        let options = self.indexer.options;
        let shards = self.lacking_tars();
        let sizes = shards.iter().filter_map(|(_, shard)| shard.bytes);
        let bytes = sizes.fold(0, u64::saturating_add);
        let stride = options
            .max_scanned_bytes
            .map(|max| bytes.div_ceil(max.max(1)));
        self.leave_out(&shards, stride.unwrap_or(1).max(1))?;
        for (number, shard) in shards {
            if !entry_name(&self.indexer.name(shard)).starts_with(&options.scanned_prefix) {
                self.treat_as_empty(number)?;
            }
        }
        Ok(())
    }

    /// Keeps every `stride`-th shard and the first and last of each split; treats the rest as
    /// empty.
    fn leave_out(&mut self, shards: &[NumberedShard<'_>], stride: u64) -> Result<(), ImagesError> {
        if stride == 1 {
            return Ok(());
        }
        for split in shards.chunk_by(are_in_same_split) {
            for (rank, (number, _)) in (0..).zip(&split[..split.len() - 1]) {
                if rank % stride != 0 {
                    self.treat_as_empty(*number)?;
                }
            }
        }
        Ok(())
    }

    fn treat_as_empty(&mut self, number: usize) -> Result<(), ImagesError> {
        self.indexer.disk.mark_sampled();
        let shard = self.shards[number];
        if self.indexer.options.kind == IndexKind::Raw {
            let empty = RawIndex::empty(shard.bytes.unwrap_or(0));
            return self.store_shared(number, &ShardIndex::Raw(empty));
        }
        let mut empty = webdataset::TarIndex::default();
        empty.bytes = shard.bytes.unwrap_or(0);
        self.store_shared(number, &ShardIndex::Tar(empty))
    }
}

/// Whether two shards belong to the same split, judging by their folders and names.
fn are_in_same_split((_, first): &NumberedShard<'_>, (_, second): &NumberedShard<'_>) -> bool {
    let first = Path::new(&first.name);
    let second = Path::new(&second.name);
    first.parent() == second.parent() && SplitRole::from_path(first) == SplitRole::from_path(second)
}

pub(crate) fn store(writer: &ObjectWriter<'_>, bytes: &[u8]) -> Result<ContentId, ImagesError> {
    /// Temporary names must differ even for equal content, since they are renamed in batches.
    static NEXT_NAME: AtomicU64 = AtomicU64::new(0);
    let name = NEXT_NAME.fetch_add(1, Ordering::Relaxed);
    let mut object = writer.create(&digest_of(&name.to_le_bytes()))?;
    object.append(bytes)?;
    Ok(writer.accept_new(object)?)
}
