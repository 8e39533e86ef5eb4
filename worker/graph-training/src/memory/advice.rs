//! Reports when a job does not fit its devices' memory, and suggests spec keys that make it fit.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::limits::MAX_GPUS_PER_WORKER;
use convoy_common::memory::{DeviceMemory, MemoryShortage};
use convoy_common::partition::MIN_SHARD_SAMPLES;
use convoy_common::units::size;

use super::{MemoryProfile, MemorySpec};

/// Suggestions use at most this much of a device, leaving a margin for estimation errors.
const MAX_USAGE_PERCENT: u64 = 90;

/// A job needs more memory than a device has.
pub(super) struct Shortage {
    /// See [`MemoryShortage::is_certain`].
    pub(super) is_certain: bool,
    pub(super) error: Diagnostic,
}

impl From<Shortage> for MemoryShortage {
    fn from(shortage: Shortage) -> Self {
        Self {
            is_certain: shortage.is_certain,
            message: shortage.error.to_string(),
        }
    }
}

impl MemoryProfile<'_> {
    /// Returns `None` if the estimates in `devices` fit, or the device capacity is unknown.
    pub(super) fn shortage(&self, devices: &[DeviceMemory]) -> Option<Shortage> {
        let capacity = self.spec.memory.device_bytes?;
        let total = peak(devices)?;
        if total <= capacity {
            return None;
        }
        let state_bytes = devices
            .iter()
            .map(|device| device.weights + device.optimizer)
            .max()?;
        // The size of the state is exact, whereas the rest is estimated.
        let is_certain = state_bytes > capacity;
        let needed = match is_certain {
            true => format!(
                "weights and optimizer state alone take {}",
                size(state_bytes)
            ),
            false => format!("a step takes about {} of memory", size(total)),
        };
        let hint = self.hint(capacity);
        let hint =
            hint.unwrap_or_else(|| "use devices with more memory, or a smaller model".to_owned());
        let headline = format!("{needed}, but the device has only {}", size(capacity));
        let error = Diagnostic::error(Code::OUT_OF_MEMORY, headline).hint(hint);
        Some(Shortage { is_certain, error })
    }

    /// Suggests the least intrusive settings that fit: first recomputation (same results), then
    /// more shards (changes BatchNorm's batch), then more GPUs (no faster).
    fn hint(&self, capacity: u64) -> Option<String> {
        let current = self.spec.memory;
        let max_stages = match self.spec.device_type.is_gpu() {
            true => MAX_GPUS_PER_WORKER as usize,
            false => 1,
        };
        let peak_if_fits = |memory: MemorySpec| {
            let plan = self.plan(memory).ok()?;
            peak(&plan.devices).filter(|total| *total <= capacity / 100 * MAX_USAGE_PERCENT)
        };
        // Multiples of the current shard count: 1, 2, 4 and so on, while shards stay large enough.
        let factors = std::iter::successors(Some(1), |factor| Some(2 * factor));
        let factors = factors
            .take_while(|factor| current.shard_samples / factor >= MIN_SHARD_SAMPLES as usize);
        // The first fit wins. `recompute` varies fastest, then the shard count, then the stages.
        for stages in current.stages..=max_stages {
            for (factor, recompute) in factors
                .clone()
                .flat_map(|factor| [(factor, current.recompute), (factor, true)])
            {
                let memory = MemorySpec {
                    recompute,
                    stages,
                    shard_samples: current.shard_samples.div_ceil(factor),
                    ..current
                };
                let Some(total) = peak_if_fits(memory) else {
                    continue;
                };
                let shards = self.spec.data_shards as usize * factor;
                let keys = [
                    (stages != current.stages)
                        .then(|| format!("training.gpus_per_worker = {stages}")),
                    (recompute != current.recompute)
                        .then(|| "training.recompute = true".to_owned()),
                    (factor > 1).then(|| format!("training.data_shards = {shards}")),
                ];
                let keys = Vec::from_iter(keys.into_iter().flatten()).join(" and ");
                return Some(format!(
                    "with {keys}, a step would take about {}",
                    size(total)
                ));
            }
        }
        None
    }
}

fn peak(devices: &[DeviceMemory]) -> Option<u64> {
    devices.iter().map(DeviceMemory::total).max()
}
