//! Describes how a job will stream its data, and warns if it would train slowly or badly.
//!
//! Streamed data is fetched and cached in *blocks*. Each *data shard* (one part of every batch)
//! shuffles a *window* of several blocks at a time. A *lazy index* lets training start without
//! listing all samples first.

use std::collections::BTreeMap;
use std::fmt::Display;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{DataFiles, JobSpec};
use convoy_data::stream::Blocks;
use convoy_data::{Dataset, Splits, TaskDataset};

use crate::formatting::{count, grouped, size};

/// If data is sorted by class, a window needs this many blocks. With fewer, its batches are far
/// from a random sample.
const MIN_SORTED_BLOCKS: u64 = 32;
const MB: u64 = 1_000_000;
/// The memory needed to list one sample, as measured for tar shards. A Parquet row takes more.
const LISTED_SAMPLE_BYTES: u64 = 187;
/// From this many samples, a lazy index is advised: a full one takes over ten seconds to load and
/// to copy to each node.
const MIN_LAZY_INDEX_SAMPLES: u64 = 2_000_000;
/// A sample list that needs more memory than this gets a warning.
const MAX_LIST_BYTES: u64 = 1_000 * MB;
/// The Hugging Face Hub allows a free account 5,000 file requests in five minutes (see its page
/// "Hub Rate limits").
const HUB_RESOLVES_PER_HOUR: u64 = 60_000;

/// The line and the warning that `run` and `submit` can print about streamed data without opening
/// it. `None` unless the data is streamed.
#[must_use]
pub fn announcement(spec: &JobSpec) -> Option<(String, Option<Diagnostic>)> {
    let sizes = spec.streaming()?;
    let cache = size(sizes.cache_bytes());
    let line = format!("data: streamed, with a cache of up to {cache} on each node");
    let warning = sizes
        .shuffle_mb
        .and_then(|window| cache_warning(spec, u64::from(window) * MB));
    Some((line, warning))
}

/// Returns a line about the shuffle window, and any warnings. `None` unless the data is streamed.
#[must_use]
pub fn review(spec: &JobSpec, splits: &Splits) -> Option<(String, Vec<Diagnostic>)> {
    let train = splits.train.as_streamed()?;
    let (blocks, cache) = (train.blocks()?, spec.streaming()?.cache_bytes());
    // If only some shards were read, `sampling_factor` scales counts up to the whole dataset.
    let all_blocks = (blocks.count() as f64 * train.sampling_factor()) as u64;
    let per_shard = all_blocks.div_ceil(spec.data_shards().into());
    let (per_window, block_bytes) = (blocks.per_window.min(per_shard), blocks.mean_bytes());
    let window = format!(
        "{} of about {}",
        count(per_window, "block"),
        size(block_bytes)
    );
    let mut warnings = Vec::new();
    let is_sorted = || !train.has_deferred_labels() && is_sorted_by_class(train, blocks);
    if per_window < MIN_SORTED_BLOCKS && is_sorted() {
        let megabytes = (MIN_SORTED_BLOCKS * block_bytes).div_ceil(MB);
        let setting = match per_shard >= MIN_SORTED_BLOCKS {
            true => format!("set data.shuffle_mb = {megabytes}"),
            false => format!(
                "the data has only {}, so set data.stream = false",
                count(all_blocks, "block")
            ),
        };
        let headline = format!(
            "the data is sorted by class and will be poorly shuffled. The shuffle buffer holds \
             only {window}, but at least {MIN_SORTED_BLOCKS} are needed"
        );
        warnings.push(
            Diagnostic::warning(Code::DATA_QUALITY, headline).hint(format!(
                "{setting}, or rewrite the data in random order or with smaller row groups"
            )),
        );
    }
    // These warnings apply only if the data does not fit into a node's cache.
    if all_blocks * block_bytes > cache {
        warnings.extend(cache_warning(spec, per_window * block_bytes));
        let held_out = splits.named().skip(1);
        warnings
            .extend(held_out.filter_map(|(name, split)| share_warning(spec, name, split, train)));
    }
    warnings.extend(index_warning(spec, train));
    let files = (blocks.objects as f64 * train.sampling_factor()) as u64;
    if is_on_hub(spec) {
        warnings.push(hub_estimate(files, spec.elastic.max_workers));
    }
    let (bytes, cache) = (size(per_window * block_bytes), size(cache));
    let index = match train.has_deferred_labels() {
        true if is_lazy(spec) => "; data.lazy_index is set, so labels are checked during training",
        true => "; sample counts come from _info.json, so labels are checked during training",
        false => "",
    };
    let line = format!(
        "streaming: each data shard shuffles {bytes} at a time ({window}); each node caches up \
         to {cache}{index}"
    );
    Some((line, warnings))
}

fn is_lazy(spec: &JobSpec) -> bool {
    matches!(spec.data_files(), Some(DataFiles::Images(images)) if images.lazy_index)
}

/// Whether the spec lacks `data.lazy_index`, and its job would start sooner with it.
#[must_use]
pub fn needs_lazy_index(spec: &JobSpec, train: &dyn Dataset) -> bool {
    let Some(DataFiles::Images(images)) = spec.data_files() else {
        return false;
    };
    let is_suitable = |train: &TaskDataset| train.suits_lazy_index(images);
    !images.lazy_index
        && train.estimated_len() >= MIN_LAZY_INDEX_SAMPLES
        && train.as_streamed().is_some_and(is_suitable)
}

/// Warns if the job would spend much time or memory on the index of its samples.
fn index_warning(spec: &JobSpec, train: &TaskDataset) -> Option<Diagnostic> {
    let DataFiles::Images(images) = spec.data_files()? else {
        return None;
    };
    if needs_lazy_index(spec, train) {
        let warning = waiting_warning("each worker scans all samples before its first step");
        return Some(warning.hint("for a new job, set data.lazy_index = true"));
    }
    let bytes = train.estimated_len().saturating_mul(LISTED_SAMPLE_BYTES);
    if bytes > MAX_LIST_BYTES && train.needs_sample_list(images) {
        let headline = format!(
            "each worker and each agent needs {} or more of memory to list the samples",
            size(bytes)
        );
        return Some(Diagnostic::warning(Code::MACHINE_RESOURCES, headline).hint(
            "to avoid this, use tar shards, point data.test to separate shards, and remove the \
             spec keys test_share, validation_share and missing_values",
        ));
    }
    (images.lazy_index && !train.has_deferred_labels()).then(|| {
        waiting_warning(
            "data.lazy_index does not apply to this dataset, so the whole index is read before \
             the first step",
        )
        .hint(
            "for a lazy index, labels must be class numbers starting at 0, and balance_classes, \
             missing_values and numeric_labels must be unset",
        )
        .hint(
            "for tar shards, also run `convoy data index` and set model.classes. Parquet files \
             need column statistics and data.test",
        )
        .hint("see docs/reference/streaming.md for all conditions")
    })
}

/// A warning that workers will wait for their data.
fn waiting_warning(headline: impl Display) -> Diagnostic {
    Diagnostic::warning(Code::WAITING_FOR_DATA, headline)
}

fn is_on_hub(spec: &JobSpec) -> bool {
    let Some(DataFiles::Images(images)) = spec.data_files() else {
        return false;
    };
    let hub = convoy_hub::for_job(spec);
    let mut paths = images.root.iter().chain([&images.train]);
    paths.any(|path| hub.serves(&path.to_string_lossy()))
}

/// Compares the job's requests with the Hub's rate limit. Each node asks the Hub for a link to each
/// file that it reads, and a link lasts an hour.
fn hub_estimate(files: u64, max_workers: u32) -> Diagnostic {
    let max_nodes = HUB_RESOLVES_PER_HOUR / files.max(1);
    let estimate = format!(
        "each node requests up to {} per hour from the Hub, and the limit for a free account is {}",
        count(files, "file"),
        grouped(HUB_RESOLVES_PER_HOUR)
    );
    if max_nodes >= max_workers.into() {
        return Diagnostic::note(estimate);
    }
    let nodes = count(max_nodes + 1, "node");
    waiting_warning(format!(
        "{estimate}, so a job on {nodes} or more may have to wait"
    ))
    .hint("copy the data to a bucket, or pack it into fewer shards")
}

/// Warns if a node's cache can't hold the windows of all data shards. One node may have to train
/// all of them, from the start or after the other nodes are lost.
pub(crate) fn cache_warning(spec: &JobSpec, window_bytes: u64) -> Option<Diagnostic> {
    let (cache, shards) = (
        spec.streaming()?.cache_bytes(),
        u64::from(spec.data_shards()),
    );
    (cache < shards * window_bytes).then(|| {
        waiting_warning(format!(
            "a cache of {} is enough for only {} of the {shards} data shards, which each need {} \
             for shuffling. A node that trains more shards will download the same data repeatedly",
            size(cache),
            cache / window_bytes,
            size(window_bytes),
        ))
        .hint(format!(
            "set data.cache_mb = {}, which also leaves room to read ahead",
            (2 * shards * window_bytes).div_ceil(MB)
        ))
    })
}

/// Warns if a split that is held out from the training files (such as by `data.test_share`) is
/// spread over most blocks. Blocks can only be fetched whole, so each evaluation then downloads
/// most of the data.
fn share_warning(
    spec: &JobSpec,
    name: &str,
    split: &dyn Dataset,
    train: &dyn Dataset,
) -> Option<Diagnostic> {
    let DataFiles::Images(images) = spec.data_files()? else {
        return None;
    };
    let path = if name == "test" {
        &images.test
    } else {
        &images.validation
    };
    let bytes = split.as_streamed()?.blocks()?.bytes;
    // The split's size relative to the training split, in bytes to download and in samples.
    let of_bytes = bytes as f64 / train.as_streamed()?.blocks()?.bytes as f64;
    let of_samples = split.len() as f64 / train.len() as f64;
    let takes_whole_shards = images.lazy_index && train.as_streamed()?.suits_lazy_index(images);
    (path.is_none() && !takes_whole_shards && of_bytes > f64::max(0.5, 1.2 * of_samples)).then(
        || {
            let (bytes, samples) = (size(bytes), count(split.len() as u64, "sample"));
            waiting_warning(format!(
                "each evaluation downloads {bytes} again, because the {samples} held out by \
             data.{name}_share are scattered across most of the training data"
            ))
            .hint(format!("set data.{name} to separate files"))
        },
    )
}

/// Whether two samples are much likelier to have the same class if they are in the same block.
fn is_sorted_by_class(split: &dyn Dataset, blocks: &Blocks) -> bool {
    // The number of pairs with equal classes, and of all pairs.
    let count_pairs = |samples: std::ops::Range<u64>| {
        let mut counts = BTreeMap::<u32, f64>::new();
        for class in samples.filter_map(|sample| split.label(sample as usize).ok()?) {
            *counts.entry(class).or_default() += 1.0;
        }
        let pairs = |count: f64| count * (count - 1.0);
        (
            counts.values().copied().map(pairs).sum::<f64>(),
            pairs(counts.values().sum()),
        )
    };
    let (equal, all) = count_pairs(0..split.len() as u64);
    let by_chance = equal / all;
    let in_blocks = (0..blocks.count()).map(|block| count_pairs(blocks.samples(block)));
    let (equal, all) = in_blocks.fold((0.0, 0.0), |sum, pairs| (sum.0 + pairs.0, sum.1 + pairs.1));
    // The rate within blocks must be twice that by chance, or halfway from it to 1 if that is
    // lower.
    equal > all * f64::min(2.0 * by_chance, by_chance.midpoint(1.0))
}

#[cfg(test)]
mod tests {
    use convoy_common::diagnostic::Severity;

    use super::*;

    #[test]
    fn limit_of_the_hub_is_a_warning_only_if_the_job_can_reach_it() {
        assert_eq!(hub_estimate(4_096, 14).severity, Severity::Note);
        assert!(
            hub_estimate(4_096, 16)
                .headline
                .contains("a job on 15 nodes or more may have to wait")
        );
        assert!(
            hub_estimate(100_000, 1)
                .headline
                .contains("a job on 1 node or more")
        );
    }
}
