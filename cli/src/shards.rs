//! How large data shards should be: the sizes that `convoy new` writes, and the warning about
//! shards that are too small.

use convoy_cli::formatting::count;
use convoy_cli::spec_file::{Workload, uses_batch_statistics};
use convoy_common::partition::EpochPlan;
use convoy_common::spec::{Freeze, JobSpec};
use convoy_network::NetworkFile;

/// With fewer samples, BatchNorm's statistics are so noisy that accuracy falls quickly (Wu and He,
/// "Group Normalization", 2018, table 2).
const MIN_BATCH_NORM_SHARD: u32 = 8;
/// With fewer, a GPU mostly waits for its kernels to be launched.
const MIN_GPU_SHARD: u32 = 16;
/// A classifier's shard on a GPU.
const GPU_SHARD: u32 = 64;
/// The batch for which learning rates are written, and the smallest that is chosen.
pub(crate) const BASE_BATCH: u32 = 32;
/// The same for detectors and U-Nets, which learn more from more steps than from larger ones.
pub(crate) const DENSE_BATCH: u32 = 8;
/// Shards shrink to leave an epoch of a small dataset so many steps.
const MIN_STEPS: u64 = 8;

/// How much one sample is to a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Classifier,
    /// An exported network with targets, which has larger images or outputs.
    Task,
    /// A built-in detector or U-Net. Its images are large and labelled all over, so half as many
    /// fill a GPU and give BatchNorm its statistics.
    Dense,
}

impl Load {
    /// As far as the smallest shards depend on it.
    fn from_spec(spec: &JobSpec) -> Self {
        match spec.model.task.is_dense() {
            true => Self::Dense,
            false => Self::Classifier,
        }
    }
}

/// The workers that a job is meant for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workers {
    pub(crate) count: u32,
    pub(crate) on_gpus: bool,
}

impl Workers {
    /// The most that the spec's batch has large enough shards for: for advice where nobody said
    /// how many there will be.
    pub(crate) fn max_for_batch(spec: &JobSpec, on_gpus: bool) -> Self {
        let most = spec.training.global_batch / min_shard(on_gpus, Load::from_spec(spec));
        let count = most
            .min(spec.elastic.max_workers)
            .max(spec.elastic.min_workers);
        Self { count, on_gpus }
    }

    /// The global batch for one shard on each worker.
    pub(crate) fn suitable_batch(self, samples: u64, load: Load) -> u32 {
        let min = min_shard(self.on_gpus, load);
        let (wanted, smallest_batch) = match (self.on_gpus, load) {
            (_, Load::Dense) => (min, DENSE_BATCH),
            (true, Load::Classifier) => (GPU_SHARD, BASE_BATCH),
            (true, Load::Task) => (MIN_GPU_SHARD, BASE_BATCH),
            (false, Load::Classifier | Load::Task) => (2 * MIN_BATCH_NORM_SHARD, BASE_BATCH),
        };
        let available = samples / (MIN_STEPS * u64::from(self.count));
        let available = u32::try_from(available).unwrap_or(u32::MAX);
        let shard = (1 << available.max(1).ilog2()).clamp(min, wanted);
        let batch = shard.max(smallest_batch.div_ceil(self.count)) * self.count;
        self.sufficient_batch(batch, Some(samples), load)
    }

    /// The smallest batch from `batch` on that gives each worker a large enough shard, or else
    /// takes the whole epoch.
    fn sufficient_batch(self, batch: u32, samples: Option<u64>, load: Load) -> u32 {
        let min = min_shard(self.on_gpus, load);
        let suffices = |batch: &u32| {
            shard_size(*batch, self.count, samples) >= min
                || samples.is_some_and(|samples| samples <= u64::from(*batch))
        };
        // Steps are more than half as large as the batch, so this ends before twice the start.
        let start = batch.max(min * self.count);
        (start..u32::MAX).find(suffices).unwrap_or(start)
    }
}

/// The fewest samples that a shard should have.
pub(crate) fn min_shard(on_gpus: bool, load: Load) -> u32 {
    let min = if on_gpus {
        MIN_GPU_SHARD
    } else {
        MIN_BATCH_NORM_SHARD
    };
    if load == Load::Dense { min / 2 } else { min }
}

/// What a command knows of a job beyond its spec.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known {
    /// Of the training split; None where the data were not opened.
    pub(crate) samples: Option<u64>,
    pub(crate) uses_batch_statistics: bool,
}

impl Known {
    pub(crate) fn from_workload(workload: &Workload) -> Self {
        Self {
            samples: Some(workload.plan.samples()),
            uses_batch_statistics: workload.uses_batch_statistics,
        }
    }

    /// For a command that opens nothing else. The spec's paths are absolute; a `model.file` that
    /// can't be read is reported by whoever needs it.
    pub(crate) fn without_data(spec: &JobSpec) -> Self {
        let path = spec.model.file.as_deref();
        let file = path.and_then(|path| NetworkFile::open(path).ok());
        Self {
            samples: None,
            uses_batch_statistics: uses_batch_statistics(&spec.model, file.as_ref()),
        }
    }
}

/// Why the spec's shards are too small, with the lines to write.
pub(crate) fn warning(spec: &JobSpec, known: Known, wanted: Workers) -> Option<String> {
    let (batch, shards) = (spec.training.global_batch, spec.data_shards());
    let size = shard_size(batch, shards, known.samples);
    // A frozen backbone normalises with its stored statistics.
    let is_frozen = spec.model.freeze == Freeze::Backbone && spec.model.freeze_epochs.is_none();
    let load = Load::from_spec(spec);
    let is_noisy = size < min_shard(false, load) && known.uses_batch_statistics && !is_frozen;
    let starves_gpu = wanted.on_gpus && size < min_shard(true, load);
    let why = match (starves_gpu, is_noisy) {
        (false, false) => return None,
        (false, true) => "for BatchNorm, which sees one shard",
        (true, false) => "to keep a GPU busy",
        (true, true) => "for BatchNorm and to keep a GPU busy",
    };
    let cure = cure(spec, known.samples, wanted)?;
    let step = match known.samples {
        Some(samples) if size < batch / shards => format!(
            "an epoch of {samples} samples in {} of",
            count(samples.div_ceil(batch.into()), "step")
        ),
        Some(_) | None => format!("a batch of {batch} in"),
    };
    Some(format!(
        "warning: {step} {} leaves {} in each, too few {why}; {cure}",
        count(shards.into(), "data shard"),
        count(size.into(), "sample"),
    ))
}

/// The lines that give large enough shards to as many of the workers as the data allow. None if
/// all data are in one shard already.
fn cure(spec: &JobSpec, samples: Option<u64>, wanted: Workers) -> Option<String> {
    let load = Load::from_spec(spec);
    let full_shards = samples.map(|samples| samples / u64::from(min_shard(wanted.on_gpus, load)));
    let full_shards = full_shards.and_then(|shards| u32::try_from(shards).ok());
    let workers = full_shards.map_or(wanted.count, |shards| shards.clamp(1, wanted.count));
    let mut lines = Vec::new();
    if workers < spec.data_shards() {
        lines.push(format!("`data_shards = {workers}` in [training]"));
        lines.push(format!("`max_workers = {workers}` in [elastic]"));
    }
    if workers < spec.elastic.min_workers {
        lines.push(format!("`min_workers = {workers}` in [elastic]"));
    }
    let possible = Workers {
        count: workers,
        ..wanted
    };
    let batch = possible.sufficient_batch(spec.training.global_batch, samples, load);
    if spec.training.global_batch < batch {
        lines.push(format!("`global_batch = {batch}` in [training]"));
    }
    let (workers, lines) = (count(workers.into(), "worker"), lines.join(" and "));
    (!lines.is_empty()).then(|| format!("for up to {workers}, write {lines}"))
}

/// The steps of an epoch are equal, so those of a small dataset can be far below `batch`. Their
/// largest shard counts: nearly every dataset has some that lack one sample.
fn shard_size(batch: u32, shards: u32, samples: Option<u64>) -> u32 {
    let plan = samples.and_then(|samples| EpochPlan::new(samples, batch.into(), shards).ok());
    let largest = plan.and_then(|plan| u32::try_from(plan.largest_shard()).ok());
    largest.unwrap_or(u32::MAX).min(batch / shards)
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

    fn known(samples: Option<u64>) -> Known {
        Known {
            samples,
            uses_batch_statistics: true,
        }
    }

    #[test]
    fn small_shards_are_warned_of_with_the_lines_that_cure_them() {
        let check = |spec: &JobSpec, count, on_gpus, expected: Option<&str>| {
            let found = warning(spec, known(None), Workers { count, on_gpus });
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
        assert_eq!(Workers::max_for_batch(&spec(32, 8), true).count, 2);
        let mut frozen = spec(32, 8);
        frozen.model.freeze = Freeze::Backbone;
        check(&frozen, 2, false, None);
        frozen.model.freeze_epochs = Some(1);
        check(&frozen, 2, false, Some(fewer));
    }

    #[test]
    fn small_steps_of_a_small_dataset_are_warned_of_with_lines_that_work() {
        let (count, on_gpus) = (2, true);
        let warn = |batch, shards, samples| {
            let workers = Workers {
                count: shards,
                on_gpus,
            };
            warning(&spec(batch, shards), known(Some(samples)), workers)
        };
        assert_eq!(warn(32, count, 50_001), None);
        let expected = "warning: an epoch of 40 samples in 2 steps of 2 data shards leaves 10 samples in each, \
                        too few to keep a GPU busy; for up to 2 workers, write `global_batch = 40` in [training]";
        assert_eq!(warn(32, count, 40).unwrap(), expected);
        assert_eq!(warn(40, count, 40), None);
        let one = "for up to 1 worker, write `data_shards = 1` in [training] and `max_workers = 1` in [elastic]";
        assert!(warn(32, count, 20).unwrap().ends_with(one));
        assert_eq!(warn(32, 1, 20), None);
        assert_eq!(warn(32, 1, 5), None, "no line would help");
    }

    #[test]
    fn suitable_batches_are_never_warned_of() {
        for (count, samples) in [(1, 40), (2, 40), (3, 100), (8, 244), (64, 1_281_167)] {
            for (on_gpus, load) in [
                (false, Load::Classifier),
                (true, Load::Classifier),
                (true, Load::Task),
                (false, Load::Dense),
                (true, Load::Dense),
            ] {
                let workers = Workers { count, on_gpus };
                let batch = workers.suitable_batch(samples, load);
                let mut spec = spec(batch, count);
                if load == Load::Dense {
                    spec.model.task = convoy_common::spec::TaskName::Detection;
                }
                let found = warning(&spec, known(Some(samples)), workers);
                assert_eq!(found, None);
            }
        }
        let (count, on_gpus) = (4, true);
        let batch = |samples| Workers { count, on_gpus }.suitable_batch(samples, Load::Classifier);
        assert_eq!([244, 1_100, 50_000].map(batch), [64, 128, 256]);
    }
}
