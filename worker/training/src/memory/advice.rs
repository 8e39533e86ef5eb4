//! The keys that make a job fit its devices.

use convoy_common::limits::MAX_GPUS_PER_WORKER;
use convoy_common::memory::{DeviceMemory, MemoryShortage};
use convoy_common::partition::MIN_SHARD_SAMPLES;
use convoy_common::units::size;

use super::{MemorySpec, Needs};

/// Of a device. The rest is for what the estimate misses.
const ADVISED_PERCENT: u64 = 90;

impl Needs<'_> {
    /// None if `devices` fit, or their memory is not known.
    pub(super) fn shortage(&self, devices: &[DeviceMemory]) -> Option<MemoryShortage> {
        let capacity = self.spec.memory.device_bytes?;
        let total = peak(devices).filter(|total| *total > capacity)?;
        let state = devices
            .iter()
            .map(|one| one.weights + one.optimizer)
            .max()?;
        let is_certain = state > capacity;
        let needed = match is_certain {
            true => format!("weights and optimizer state alone take {}", size(state)),
            false => format!("a step takes about {}", size(total)),
        };
        let cure = self.cure(capacity);
        let cure =
            cure.unwrap_or_else(|| "use devices with more memory, or a smaller network".to_owned());
        Some(MemoryShortage {
            is_certain,
            message: format!("{needed} on a device that has {}: {cure}", size(capacity)),
        })
    }

    /// The first that fits: computing twice changes no result, more shards change BatchNorm's
    /// batch, and more GPUs add no speed.
    fn cure(&self, capacity: u64) -> Option<String> {
        let own = self.spec.memory;
        let max_stages = match self.spec.processor.is_gpu() {
            true => MAX_GPUS_PER_WORKER as usize,
            false => 1,
        };
        let fits = |memory: MemorySpec| {
            let arrangement = self.arrange(memory).ok()?;
            peak(&arrangement.devices).filter(|total| *total <= capacity / 100 * ADVISED_PERCENT)
        };
        let factors = std::iter::successors(Some(1), |factor| Some(2 * factor));
        let factors =
            factors.take_while(|factor| own.shard_samples / factor >= MIN_SHARD_SAMPLES as usize);
        for stages in own.stages..=max_stages {
            for (factor, recompute) in factors
                .clone()
                .flat_map(|factor| [(factor, own.recompute), (factor, true)])
            {
                let memory = MemorySpec {
                    recompute,
                    stages,
                    shard_samples: own.shard_samples.div_ceil(factor),
                    ..own
                };
                let Some(total) = fits(memory) else {
                    continue;
                };
                let shards = self.spec.data_shards as usize * factor;
                let keys = [
                    (stages != own.stages).then(|| format!("training.gpus_per_worker = {stages}")),
                    (recompute != own.recompute).then(|| "training.recompute = true".to_owned()),
                    (factor > 1).then(|| format!("training.data_shards = {shards}")),
                ];
                let keys = Vec::from_iter(keys.into_iter().flatten()).join(" and ");
                return Some(format!("with {keys} it takes about {}", size(total)));
            }
        }
        None
    }
}

fn peak(devices: &[DeviceMemory]) -> Option<u64> {
    devices.iter().map(DeviceMemory::total).max()
}
