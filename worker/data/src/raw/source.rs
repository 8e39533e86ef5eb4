//! Finds the shards of a split or of one of its sources, and joins their runs into blocks.
//!
//! **Invariant:** the blocks depend only on the indexes, `data.shuffle_mb` and the weights. They
//! determine the sample order, so changing these rules changes the weights of running jobs.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use convoy_common::spec::RawSpec;
use convoy_inputs::parallel_map;

use super::IndexVisitor;
use super::index::{Counts, RawIndex, is_parquet, pinned_name};
use super::shard::{OpenBlock, Shard, Storage};
use crate::files::Files;
use crate::images::error::{format_names, invalid, unusable};
use crate::images::lookup::parent;
use crate::images::{ImagesError, folders, sources};
use crate::stream::block::{Block, Encoding, MAX_BLOCK_BYTES, check_block_size};
use crate::stream::blocks::{MAX_MERGED_BYTES, SampleRun};
use crate::stream::shard_index::{MAX_INDEX_BYTES, ShardIndex};
use crate::stream::{Blocks, INFO_FILE, IndexKind};

/// By default, a small source is divided into this many blocks.
const MIN_DEFAULT_BLOCKS: u64 = 1_024;

/// A source beyond 1 TB gets larger blocks instead of more, so that they take at most 10 MB of
/// memory.
const MAX_BLOCKS: u64 = 1 << 18;

/// The window of a source shrinks with its weight, but to no fewer blocks than this.
const MIN_BLOCKS_PER_WINDOW: u64 = 8;

/// The number of shards that are indexed at once, and whose indexes are in memory together.
const CONCURRENT_SHARDS: usize = 16;

pub(super) struct Source {
    pub(super) name: String,
    pub(super) blocks: Arc<Blocks>,
    /// Includes the shards that a command has not scanned.
    pub(super) estimated_samples: u64,
    /// See [`RawData::select_columns`](super::RawData::select_columns).
    pub(super) columns: OnceLock<Vec<String>>,
    /// The shards that have samples, each with the number of its first one.
    shards: Vec<(u64, Shard)>,
}

pub(super) struct SourceOpener<'a> {
    pub(super) files: &'a Files,
    pub(super) spec: &'a RawSpec,
    pub(super) visit: &'a mut IndexVisitor<'a>,
}

impl Source {
    pub(super) fn samples(&self) -> u64 {
        self.blocks.total_samples()
    }

    /// What the node's cache must have for [`Self::open_block`].
    pub(super) fn cached_blocks(&self, block: u64) -> Vec<Block> {
        let (_, shard) = self.shard_with(self.blocks.samples(block).start);
        shard.cached_blocks(self.blocks.range(block), self.columns())
    }

    pub(super) fn open_block(&self, block: u64) -> Result<OpenBlock, ImagesError> {
        let samples = self.blocks.samples(block);
        let (first, shard) = self.shard_with(samples.start);
        let samples = samples.start - first..samples.end - first;
        shard.open_block(self.blocks.range(block), samples, self.columns())
    }

    fn columns(&self) -> Option<&[String]> {
        self.columns.get().map(Vec::as_slice)
    }

    /// The name and the pickle of a sample of `block`.
    pub(super) fn read(
        &self,
        block: &OpenBlock,
        sample: u64,
    ) -> Result<(String, Vec<u8>), ImagesError> {
        let (first, shard) = self.shard_with(sample);
        shard.read(block, sample - first)
    }

    fn shard_with(&self, sample: u64) -> &(u64, Shard) {
        let next = self.shards.partition_point(|(first, _)| *first <= sample);
        &self.shards[next - 1]
    }
}

impl SourceOpener<'_> {
    /// `share` is the source's fraction of the draws. Without `locations`, it has no samples.
    pub(super) fn open(
        &mut self,
        name: &str,
        key: &str,
        locations: &[PathBuf],
        share: f64,
    ) -> Result<Source, ImagesError> {
        let paths = self.find_all(key, locations)?;
        let mut bytes = 0u64;
        for path in &paths {
            bytes = bytes.saturating_add(self.size(path)?);
        }
        let shuffle_mb = self.spec.stream_sizes.shuffle_mb;
        let block_bytes = match shuffle_mb {
            Some(_) => Blocks::part_bytes(shuffle_mb),
            None => (bytes / MIN_DEFAULT_BLOCKS).min(MAX_MERGED_BYTES),
        };
        let block_bytes = block_bytes.max((bytes / MAX_BLOCKS).min(MAX_BLOCK_BYTES / 4));

        let counts = self.read_counts(&paths)?;
        let mut shards = Vec::new();
        let mut samples = 0;
        let mut failure = None;
        // The runs are merged as their indexes are read, so that they never are all in memory.
        let chunks = paths.chunks(CONCURRENT_SHARDS).map_while(|paths| {
            let runs = self.add_shards(paths, &counts, &mut shards, &mut samples);
            runs.map_err(|error| failure = Some(error)).ok()
        });
        let mut blocks = Blocks::with_size(chunks.flatten(), block_bytes, shuffle_mb);
        failure.map_or(Ok(()), Err)?;
        if let Some(location) = locations.first().filter(|_| shards.is_empty()) {
            let reason = invalid(format!("{key} has no samples"))
                .hint("the members of a tar shard need names like 0001.jpg and 0001.txt");
            return Err(unusable(location, reason));
        }
        // The windows of all sources together have about the size of one.
        let weighted = (blocks.per_window as f64 * share).ceil() as u64;
        blocks.per_window = weighted.max(blocks.per_window.min(MIN_BLOCKS_PER_WINDOW));
        let scale = match self.files.is_estimate() {
            true => bytes as f64 / blocks.bytes.max(1) as f64,
            false => 1.0,
        };
        let source = Source {
            estimated_samples: (samples as f64 * scale) as u64,
            name: name.to_owned(),
            blocks: Arc::new(blocks),
            columns: OnceLock::new(),
            shards,
        };
        if let Some((bytes, sample)) = source.blocks.largest() {
            check_block_size(&source.shard_with(sample).1.path, bytes)?;
        }
        Ok(source)
    }

    /// Appends the shards at `paths` that have samples, and returns their runs.
    fn add_shards(
        &mut self,
        paths: &[PathBuf],
        counts: &HashMap<&Path, Counts>,
        shards: &mut Vec<(u64, Shard)>,
        samples: &mut u64,
    ) -> Result<Vec<SampleRun<usize>>, ImagesError> {
        let files = self.files;
        let indexes = parallel_map(CONCURRENT_SHARDS, paths.len(), |number| {
            let path = &paths[number];
            index(files, path, counts.get(parent(path)))
        })?;
        let mut runs = Vec::new();
        for (path, index) in paths.iter().zip(indexes) {
            (self.visit)(path, &index)?;
            if index.samples() == 0 {
                continue;
            }
            runs.extend(index.runs().map(|(bytes, samples)| SampleRun {
                object: shards.len(),
                bytes,
                encoding: Encoding::Plain,
                samples,
            }));
            let storage = Storage::find(files, path).map_err(ImagesError::io(path))?;
            shards.push((*samples, Shard::new(path.clone(), storage, &index)));
            *samples += index.samples();
        }
        Ok(runs)
    }

    fn size(&self, path: &Path) -> Result<u64, ImagesError> {
        self.files.progress().advance(0)?;
        match stored_index(self.files, path)? {
            Some(index) => Ok(index.bytes),
            None => local_size(self.files, path),
        }
    }

    /// The counts of each local folder, if the spec uses them.
    fn read_counts<'p>(
        &self,
        paths: &'p [PathBuf],
    ) -> Result<HashMap<&'p Path, Counts>, ImagesError> {
        let mut counts = HashMap::new();
        if self.spec.lazy_index && !self.files.is_streamed() {
            for folder in BTreeSet::from_iter(paths.iter().map(|path| parent(path))) {
                let name = folder.join(INFO_FILE);
                let json = read_optional(self.files, &name)?;
                counts.insert(folder, Counts::parse(self.files, &name, &json));
            }
        }
        Ok(counts)
    }

    fn find_all(&self, key: &str, locations: &[PathBuf]) -> Result<Vec<PathBuf>, ImagesError> {
        let mut paths = Vec::new();
        for location in locations {
            paths.append(&mut find_shards(self.files, key, location)?);
        }
        let mut seen = BTreeSet::new();
        if let Some(path) = paths.iter().find(|path| !seen.insert(*path)) {
            let reason = invalid(format!("{key} names it twice"))
                .hint("to draw some shards more often, make them one of several [[data.sources]]");
            return Err(unusable(path, reason));
        }
        Ok(paths)
    }
}

/// The shards that a file, a folder or a pattern names.
fn find_shards(files: &Files, key: &str, location: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    let error = |headline: String, hint: &str| unusable(location, invalid(headline).hint(hint));
    let mut splits = Vec::new();
    let paths = if files.is_dir(location) {
        let names = folders::entries(files, location)?.packed;
        splits = sources::split_patterns(&names);
        Vec::from_iter(names.iter().map(|name| location.join(name)))
    } else if files.exists(location) {
        vec![location.to_owned()]
    } else {
        let paths = sources::expand_pattern(files, location)?;
        if paths.is_empty() {
            return Err(ImagesError::missing(key, location));
        }
        paths
    };
    let is_shard = |path: &PathBuf| sources::is_packed(&path.to_string_lossy());
    if paths.is_empty() || !paths.iter().all(is_shard) {
        return Err(no_shards(location));
    }
    let tables = paths.iter().filter(|path| is_parquet(path)).count();
    if 0 < tables && tables < paths.len() {
        let headline = "it has both tar shards and Parquet files".to_owned();
        return Err(error(headline, "use a pattern, such as *.tar"));
    }
    if splits.len() > 1 {
        let headline = format!("it holds several splits: {}", format_names(&splits));
        return Err(error(headline, "add one of these patterns to the path"));
    }
    Ok(paths)
}

pub(crate) fn no_shards(location: &Path) -> ImagesError {
    let reason = invalid("it names no .tar or .parquet files")
        .hint("use a pattern such as train-*.tar, or the folder that directly contains them")
        .hint("decompress shards such as .tar.zst first");
    unusable(location, reason)
}

fn index(files: &Files, path: &Path, counts: Option<&Counts>) -> Result<RawIndex, ImagesError> {
    if let Some(index) = stored_index(files, path)? {
        return Ok(index);
    }
    let bytes = local_size(files, path)?;
    if !is_parquet(path) {
        let name = path.with_added_extension(IndexKind::Raw.extension());
        let json = read_optional(files, &name)?;
        match RawIndex::from_file(&json, bytes) {
            Ok(index) => return Ok(index),
            Err(_) if json.is_empty() => {}
            Err(reason) => files.ignore_index(&name, reason),
        }
        if let Some(index) = counts.and_then(|counts| counts.index(path, bytes)) {
            return Ok(index);
        }
    }
    let storage = Storage::find(files, path).map_err(ImagesError::io(path))?;
    RawIndex::scan(files, storage.reader(path, bytes), path)
}

/// The shard's index in the job's list of data files, if that has one.
fn stored_index(files: &Files, path: &Path) -> Result<Option<RawIndex>, ImagesError> {
    let name = pinned_name(path);
    let index = match &files.streamed {
        Some(stream) => stream.read_index(path)?,
        None if files.is_disk() || !files.is_file(&name) => return Ok(None),
        None => ShardIndex::parse(path, &read_optional(files, &name)?)?,
    };
    let ShardIndex::Raw(index) = index else {
        return Err(unusable(path, "its index was made for images"));
    };
    Ok(Some(index))
}

fn local_size(files: &Files, path: &Path) -> Result<u64, ImagesError> {
    let metadata = files.locate(path).and_then(|file| file.metadata());
    Ok(metadata.map_err(ImagesError::io(path))?.len())
}

/// Returns no bytes if there is no such file.
fn read_optional(files: &Files, path: &Path) -> Result<Vec<u8>, ImagesError> {
    if !files.is_file(path) {
        return Ok(Vec::new());
    }
    let bytes = files.read(path, MAX_INDEX_BYTES);
    bytes.map_err(ImagesError::io(path))
}
