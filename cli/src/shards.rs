//! How large data shards should be: the sizes that `convoy new` writes, and the warning about
//! shards that are too small.

use convoy_cli::words::count;
use convoy_common::spec::{Freeze, JobSpec, NetworkSource};
use convoy_network::NetworkFile;

/// With fewer samples, BatchNorm's statistics are so noisy that accuracy falls quickly (Wu and He,
/// "Group Normalization", 2018, table 2).
const MIN_BATCH_NORM_SHARD: u32 = 8;
/// With fewer, a GPU mostly waits for its kernels to be launched.
const MIN_GPU_SHARD: u32 = 16;
/// A classifier's shard on a GPU: ResNet-18 at 224x224 then takes about 2 GB.
const GPU_SHARD: u32 = 64;
/// The batch for which learning rates are written, and the smallest that is chosen.
pub(crate) const BASE_BATCH: u32 = 32;
/// Shards shrink to leave an epoch of a small dataset so many steps.
const MIN_STEPS: u64 = 8;

/// The workers that a job is meant for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workers {
    pub(crate) count: u32,
    pub(crate) on_gpus: bool,
}

impl Workers {
    /// The most that the spec's batch has large enough shards for: for advice where nobody said
    /// how many there will be.
    pub(crate) fn most(spec: &JobSpec, on_gpus: bool) -> Self {
        let most = spec.training.global_batch / min_shard(on_gpus);
        let count = most
            .min(spec.elastic.max_workers)
            .max(spec.elastic.min_workers);
        Self { count, on_gpus }
    }

    /// The global batch for one shard on each worker. Tasks have larger images, or outputs.
    pub(crate) fn suitable_batch(self, samples: u64, is_task: bool) -> u32 {
        let wanted = match (self.on_gpus, is_task) {
            (true, false) => GPU_SHARD,
            (true, true) => MIN_GPU_SHARD,
            (false, _) => 2 * MIN_BATCH_NORM_SHARD,
        };
        let available = samples / (MIN_STEPS * u64::from(self.count));
        let available = u32::try_from(available).unwrap_or(u32::MAX);
        let shard = (1 << available.max(1).ilog2()).clamp(min_shard(self.on_gpus), wanted);
        shard.max(BASE_BATCH.div_ceil(self.count)) * self.count
    }
}

/// The fewest samples that a shard should have.
pub(crate) fn min_shard(on_gpus: bool) -> u32 {
    match on_gpus {
        true => MIN_GPU_SHARD,
        false => MIN_BATCH_NORM_SHARD,
    }
}

/// Why the spec's shards are too small, with the lines to write. Its paths are absolute.
pub(crate) fn warning(spec: &JobSpec, workers: Workers) -> Option<String> {
    let (batch, shards) = (spec.training.global_batch, spec.data_shards());
    let size = batch / shards;
    let starves_gpu = workers.on_gpus && size < MIN_GPU_SHARD;
    let is_noisy = size < MIN_BATCH_NORM_SHARD && trains_batch_norm(spec);
    let why = match (starves_gpu, is_noisy) {
        (false, false) => return None,
        (false, true) => "for BatchNorm, which sees one shard",
        (true, false) => "to keep a GPU busy",
        (true, true) => "for BatchNorm and to keep a GPU busy",
    };
    let min = min_shard(workers.on_gpus);
    let fewer = workers.count;
    let mut lines = Vec::new();
    if fewer < shards {
        lines.push(format!("`data_shards = {fewer}` in [training]"));
        lines.push(format!("`max_workers = {fewer}` in [elastic]"));
    }
    if batch < min * fewer {
        lines.push(format!("`global_batch = {}` in [training]", min * fewer));
    }
    Some(format!(
        "warning: a batch of {batch} in {} leaves {} in each, too few {why}; for up to {}, write {}",
        count(shards.into(), "data shard"),
        count(size.into(), "sample"),
        count(fewer.into(), "worker"),
        lines.join(" and ")
    ))
}

/// A frozen backbone normalises with its stored statistics. A file that can't be read is reported
/// by whoever needs it.
fn trains_batch_norm(spec: &JobSpec) -> bool {
    if spec.model.freeze == Freeze::Backbone && spec.model.freeze_epochs.is_none() {
        return false;
    }
    match spec.model.network() {
        NetworkSource::BuiltIn(_) => true,
        NetworkSource::File(path) => NetworkFile::open(path).is_ok_and(|file| {
            let mut calls = file.network.training.calls.iter();
            calls.any(|call| call.operator.contains("batch_norm"))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(batch: u32, shards: u32) -> JobSpec {
        let text = include_str!("../../deploy/examples/fashion-mnist.toml");
        let mut spec = JobSpec::parse(text, "job.toml").unwrap();
        (spec.training.global_batch, spec.training.data_shards) = (batch, Some(shards));
        spec
    }

    #[test]
    fn small_shards_are_warned_of_with_the_lines_that_cure_them() {
        let check = |spec: &JobSpec, count, on_gpus, expected: Option<&str>| {
            let found = warning(spec, Workers { count, on_gpus });
            assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
            let (found, expected) = (found.unwrap_or_default(), expected.unwrap_or_default());
            assert!(found.ends_with(expected), "{found}");
        };
        let fewer = "write `data_shards = 2` in [training] and `max_workers = 2` in [elastic]";
        check(&spec(32, 8), 2, false, Some(fewer));
        check(&spec(64, 8), 2, false, None);
        check(&spec(64, 8), 2, true, Some(fewer));
        let larger = "for up to 8 workers, write `global_batch = 128` in [training]";
        check(&spec(64, 8), 8, true, Some(larger));
        assert_eq!(Workers::most(&spec(32, 8), true).count, 2);
        let mut frozen = spec(32, 8);
        frozen.model.freeze = Freeze::Backbone;
        check(&frozen, 2, false, None);
        frozen.model.freeze_epochs = Some(1);
        check(&frozen, 2, false, Some(fewer));
    }

    #[test]
    fn suitable_batches_are_never_warned_of() {
        for (count, samples) in [(1, 40), (2, 244), (3, 5_000), (8, 244), (64, 1_281_167)] {
            for (on_gpus, is_task) in [(false, false), (true, false), (true, true)] {
                let workers = Workers { count, on_gpus };
                let batch = workers.suitable_batch(samples, is_task);
                assert_eq!(warning(&spec(batch, count), workers), None);
            }
        }
        let (count, on_gpus) = (4, true);
        let batch = |samples| Workers { count, on_gpus }.suitable_batch(samples, false);
        assert_eq!([244, 1_100, 50_000].map(batch), [64, 128, 256]);
    }
}
