//! Takes the sizes of tar shards from timm's `_info.json`, which saves reading them all before the
//! first step. Without offsets, each shard is a single block. A window then has few blocks, so
//! this is done only if the first shard of a split shows that its samples are shuffled already.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use convoy_common::document::decode_text;
use convoy_common::spec::ImagesSpec;
use serde::Deserialize;

use super::shared_scans::SharedScans;
use super::{Indexer, NumberedShard};
use crate::images::ImagesError;
use crate::images::layouts::webdataset::{CLASSES_FILE, TarIndex, parse_classes};
use crate::images::lookup::parent;
use crate::images::shard_samples::selects_samples;
use crate::stream::blocks::ClassOrder;
use crate::stream::shard_index::{INFO_FILE, ShardIndex};

#[derive(Default, Deserialize)]
pub(in crate::stream) struct Info {
    splits: BTreeMap<String, SplitInfo>,
}

#[derive(Deserialize)]
struct SplitInfo {
    filenames: Vec<String>,
    shard_lengths: Vec<usize>,
}

impl Info {
    pub(in crate::stream) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_str(&decode_text(bytes, INFO_FILE).ok()?).ok()
    }

    /// Each shard's name and number of images.
    pub(in crate::stream) fn into_counts(self) -> impl Iterator<Item = (String, usize)> {
        let splits = self.splits.into_values();
        splits.flat_map(|split| split.filenames.into_iter().zip(split.shard_lengths))
    }
}

impl Indexer<'_> {
    /// The indexes of those of the numbered `shards` that need no scan.
    pub(super) fn counted(
        &self,
        shards: &[NumberedShard<'_>],
        scans: &SharedScans<'_>,
    ) -> Result<Vec<(usize, ShardIndex)>, ImagesError> {
        let mut counted = Vec::new();
        if self.options.needs_all_labels {
            return Ok(counted);
        }
        let by_name = BTreeMap::from_iter(
            shards
                .iter()
                .map(|shard| (Path::new(&shard.1.name), *shard)),
        );
        for folder in BTreeSet::from_iter(by_name.keys().map(|name| parent(name))) {
            let read = |name: &str| self.read_optional(&folder.join(name).to_string_lossy());
            let info_name = folder.join(INFO_FILE);
            let info = self.parse_info(&info_name, &read(INFO_FILE)?);
            let names = parse_classes(&folder.join(CLASSES_FILE), &read(CLASSES_FILE)?)?;
            let listed = u32::try_from(names.len()).ok().filter(|count| *count > 0);
            let Some(classes) = listed.or(self.options.classes) else {
                continue;
            };
            for split in info.splits.into_values() {
                let files = split
                    .filenames
                    .iter()
                    .map(|name| by_name.get(&*folder.join(name)));
                let files = Vec::from_iter(
                    files
                        .zip(split.shard_lengths)
                        .filter_map(|(shard, images)| Some((*shard?, images))),
                );
                let Some(&((_, first), images)) = files.first() else {
                    continue;
                };
                let ShardIndex::Tar(tar) = scans.index_one(first)? else {
                    continue;
                };
                if tar.images.len() != images {
                    let reason = "wrong about the number of images in a split's first shard";
                    self.disk.ignore_index(&info_name, reason);
                } else if is_shuffled(&tar, classes) {
                    counted.extend(files.into_iter().map(|((number, shard), images)| {
                        let bytes = shard.bytes.unwrap_or(0);
                        (
                            number,
                            ShardIndex::Counted {
                                bytes,
                                images,
                                classes,
                            },
                        )
                    }));
                }
            }
        }
        counted.retain(|(_, index)| index.is_consistent());
        Ok(counted)
    }

    /// Has no splits if the file is missing or invalid.
    fn parse_info(&self, name: &Path, bytes: &[u8]) -> Info {
        let info = Info::parse(bytes);
        if info.is_none() && !bytes.is_empty() {
            let reason = "not JSON with `filenames` and `shard_lengths` for each of `splits`";
            self.disk.ignore_index(name, reason);
        }
        info.unwrap_or_default()
    }
}

/// Whether the spec needs more of each shard than its number of samples.
pub(super) fn requires_scan(images: &ImagesSpec) -> bool {
    // The labels of counted shards are class indexes as they stand.
    selects_samples(images) || images.labels.numeric_labels
}

/// Whether all labels are class indexes, in a shuffled order.
fn is_shuffled(tar: &TarIndex, classes: u32) -> bool {
    let class = |label: &Option<String>| {
        label
            .as_ref()?
            .parse()
            .ok()
            .filter(|class| *class < classes)
    };
    let mut order = ClassOrder::default();
    for image in &tar.images {
        let Some(class) = class(&image.label) else {
            return false;
        };
        order.add(class);
    }
    order.is_shuffled()
}
