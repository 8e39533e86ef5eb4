//! Takes the number of samples in each streamed tar shard from timm's `_info.json`, which avoids
//! reading all shards before the first step. Such shards are called *counted*.
//!
//! The offsets of their images are unknown, so each shard must be downloaded as a single block, and
//! only a few blocks can be shuffled together. Counts are therefore used only if the first shard of
//! a split shows that its samples are already shuffled.
//!
//! With `data.lazy_index`, a shard that has an index file is divided into smaller blocks (*parts*),
//! so its samples may also be sorted.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use convoy_common::document::decode_text;
use convoy_common::spec::ImagesSpec;
use convoy_stores::RemoteFile;
use serde::Deserialize;
use serde_json::Value;

use super::index_files::IndexFiles;
use super::shared_scans::SharedScans;
use super::{Indexer, NumberedShard};
use crate::images::ImagesError;
use crate::images::layouts::webdataset::{CLASSES_FILE, TarIndex, parse_classes};
use crate::images::lookup::parent;
use crate::images::shard_samples::selects_samples;
use crate::images::shares::has_share;
use crate::stream::blocks::{Blocks, ClassOrder};
use crate::stream::counted::CountedShard;
use crate::stream::shard_index::{INFO_FILE, ShardIndex};
use crate::stream::tar_parts::{PartLocation, RemoteShard};

/// The settings of a spec with `data.lazy_index`.
#[derive(Clone, Copy)]
pub(crate) struct LazyIndex {
    /// The target size of a part.
    part_bytes: u64,
    /// Whether the spec holds out a fraction of the data for evaluation. Whole shards are held out,
    /// which is rejected later if their labels turn out to be sorted.
    has_share: bool,
}

impl LazyIndex {
    pub(super) fn from_spec(images: &ImagesSpec) -> Option<Self> {
        images.lazy_index.then(|| Self {
            part_bytes: Blocks::part_bytes(images.stream_sizes.shuffle_mb),
            has_share: has_share(images),
        })
    }
}

/// The content of `_info.json`.
#[derive(Default, Deserialize)]
pub(crate) struct Info {
    splits: BTreeMap<String, SplitInfo>,
    /// Written by `convoy data index`. It can have any JSON type, because other programs may use
    /// this key differently.
    #[serde(default)]
    num_classes: Value,
}

#[derive(Deserialize)]
struct SplitInfo {
    filenames: Vec<String>,
    shard_lengths: Vec<usize>,
}

impl Info {
    /// Describes a file that [`Self::parse`] rejects.
    pub(crate) const INVALID: &str =
        "not JSON with `filenames` and `shard_lengths` in each entry of `splits`";

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_str(&decode_text(bytes, INFO_FILE).ok()?).ok()
    }

    /// Each shard's name and number of images.
    pub(crate) fn into_counts(self) -> impl Iterator<Item = (String, usize)> {
        self.splits.into_values().flat_map(SplitInfo::into_counts)
    }
}

impl SplitInfo {
    fn into_counts(self) -> impl Iterator<Item = (String, usize)> {
        self.filenames.into_iter().zip(self.shard_lengths)
    }
}

/// Finds the shards for which a sample count is enough, so that they need no full index.
pub(super) struct Counter<'a> {
    pub(super) indexer: &'a Indexer<'a>,
    pub(super) scans: &'a SharedScans<'a>,
    pub(super) index_files: &'a IndexFiles,
}

/// A shard that `_info.json` has a count for.
struct Candidate<'a> {
    /// The shard's position among those of its address.
    number: usize,
    file: &'a RemoteFile,
    counted: CountedShard,
}

/// The ways in which a split's shards may be fetched, judging by its first shard.
#[derive(Default)]
struct Allowed {
    /// Whether a shard may be fetched as a single block.
    whole: bool,
    /// If set, a shard with an index file may be fetched in parts of this many bytes.
    in_parts: Option<u64>,
}

impl Counter<'_> {
    /// Returns those of `shards` for which a count is enough, each with its number.
    pub(super) fn count(
        &self,
        shards: &[NumberedShard<'_>],
    ) -> Result<Vec<(usize, CountedShard)>, ImagesError> {
        let mut counted = Vec::new();
        if self.indexer.options.needs_all_labels {
            return Ok(counted);
        }
        let by_name = HashMap::<_, _>::from_iter(
            shards
                .iter()
                .map(|shard| (Path::new(&shard.1.name), *shard)),
        );
        for folder in BTreeSet::from_iter(by_name.keys().map(|name| parent(name))) {
            let info_name = folder.join(INFO_FILE);
            let info = self.parse_info(&info_name, &self.read(&info_name)?);
            let Some(classes) = self.class_count(folder, &info)? else {
                continue;
            };
            let candidate = |(name, images): (String, usize)| {
                let (number, file) = *by_name.get(&*folder.join(name))?;
                let counted = CountedShard {
                    bytes: file.bytes.unwrap_or(0),
                    images,
                    classes,
                    parts: None,
                };
                Some(Candidate {
                    number,
                    file,
                    counted,
                })
            };
            for split in info.splits.into_values() {
                let candidates = Vec::from_iter(split.into_counts().filter_map(candidate));
                counted.append(&mut self.count_split(&candidates, &info_name)?);
            }
        }
        counted.retain(|(_, shard)| shard.is_consistent());
        Ok(counted)
    }

    /// The number of classes, taken from the folder's class list, the spec or `_info.json`, in that
    /// order.
    fn class_count(&self, folder: &Path, info: &Info) -> Result<Option<u32>, ImagesError> {
        let options = self.indexer.options;
        let list = folder.join(CLASSES_FILE);
        let names = parse_classes(&list, &self.read(&list)?)?;
        let listed = u32::try_from(names.len()).ok().filter(|count| *count > 0);
        // Use `num_classes` only with `data.lazy_index`. Otherwise it would change the sample order
        // of jobs started by releases that ignored it.
        let recorded = info.num_classes.as_u64().filter(|_| options.lazy.is_some());
        let recorded = recorded.and_then(|count| u32::try_from(count).ok());
        Ok(listed.or(options.classes).or(recorded))
    }

    /// Like [`Self::count`] for one split. Leaves out the shards that need a full index.
    fn count_split(
        &self,
        candidates: &[Candidate<'_>],
        info_name: &Path,
    ) -> Result<Vec<(usize, CountedShard)>, ImagesError> {
        let Some(first) = candidates.first() else {
            return Ok(Vec::new());
        };
        let allowed = self.examine(first, info_name)?;
        let files = Vec::from_iter(candidates.iter().map(|candidate| candidate.file));
        let have_indexes = match allowed.in_parts {
            Some(_) => self.indexer.have_index_files(&files, self.index_files)?,
            None => vec![false; files.len()],
        };
        let mut counted = Vec::new();
        for (candidate, has_index) in candidates.iter().zip(have_indexes) {
            let mut shard = candidate.counted;
            if self.indexer.options.lazy.is_some() {
                shard = shard.with_rounded_size();
            }
            if let Some(part_bytes) = allowed.in_parts.filter(|_| has_index) {
                counted.push((candidate.number, shard.divided(part_bytes)));
            } else if allowed.whole {
                counted.push((candidate.number, shard));
            }
        }
        Ok(counted)
    }

    /// Reads the full index of a split's first shard, and decides from it for the whole split.
    /// Nothing is allowed unless its count is right and its labels are class indexes.
    fn examine(&self, first: &Candidate<'_>, info_name: &Path) -> Result<Allowed, ImagesError> {
        let lazy = self.indexer.options.lazy;
        let index_file = match lazy {
            Some(_) => self.indexer.index_file(first.file, self.index_files)?,
            None => None,
        };
        let has_index_file = index_file.is_some();
        let index = index_file.map_or_else(|| self.scans.index_one(first.file), Ok)?;
        let mut allowed = Allowed::default();
        let ShardIndex::Tar(tar) = index else {
            return Ok(allowed);
        };
        if tar.images.len() != first.counted.images {
            let reason = "wrong image count for a split's first shard";
            self.indexer.disk.ignore_index(info_name, reason);
            return Ok(allowed);
        }
        let Some(order) = class_order(&tar, first.counted.classes) else {
            return Ok(allowed);
        };
        allowed.whole = order.is_shuffled();
        if let Some(lazy) = lazy
            && has_index_file
            && (order.is_shuffled() || !lazy.has_share)
            && self.has_labels_beside_images(first, &tar, lazy.part_bytes)?
        {
            allowed.in_parts = Some(lazy.part_bytes);
        }
        Ok(allowed)
    }

    /// Whether the first part of a shard contains the labels of all its images. This may not hold
    /// for an archive made by `tar` without `--sort=name`, which scatters the labels.
    fn has_labels_beside_images(
        &self,
        candidate: &Candidate<'_>,
        tar: &TarIndex,
        part_bytes: u64,
    ) -> Result<bool, ImagesError> {
        let part = candidate.counted.divided(part_bytes).part(0);
        let progress = self.indexer.disk.progress();
        let shard = RemoteShard {
            remote: &self.indexer.listing.remote,
            file: candidate.file,
            path: &self.indexer.name(candidate.file),
            on_retry: &|_| progress.advance(0).is_ok(),
        };
        let block = shard.fetch(&PartLocation::new(tar, part), part)?;
        // A block's items are its images, and then their labels.
        let labels = &block.items[part.images().len()..];
        Ok(!labels.is_empty() && labels.iter().all(|label| !label.is_empty()))
    }

    fn read(&self, name: &Path) -> Result<Vec<u8>, ImagesError> {
        self.indexer.read_optional(&name.to_string_lossy())
    }

    /// Parses `_info.json`. The result has no splits if the file is missing or invalid.
    fn parse_info(&self, name: &Path, bytes: &[u8]) -> Info {
        let info = Info::parse(bytes);
        if info.is_none() && !bytes.is_empty() {
            self.indexer.disk.ignore_index(name, Info::INVALID);
        }
        info.unwrap_or_default()
    }
}

/// Whether the spec needs more information about each shard than its number of samples.
pub(super) fn requires_scan(images: &ImagesSpec) -> bool {
    // The labels of counted shards are always used directly as class indexes, so `numeric_labels`
    // needs a scan.
    selects_samples(images) || images.labels.numeric_labels
}

/// Examines the order of a shard's labels. Returns `None` unless all labels are class indexes.
fn class_order(tar: &TarIndex, classes: u32) -> Option<ClassOrder> {
    let mut order = ClassOrder::default();
    for image in &tar.images {
        order.add(image.class_index().filter(|class| *class < classes)?);
    }
    Some(order)
}
