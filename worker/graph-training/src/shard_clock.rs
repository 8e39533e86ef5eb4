//! Times the forward and backward pass of each data shard (part of a step's batch) on a GPU.

use std::time::Duration;

use convoy_torch::{DeviceType, GpuClock, TorchError};

/// Only this many shards per step are timed; the rest is extrapolated.
const MAX_TIMED_SHARDS: usize = 64;
/// One for each [`ShardMark`].
const MARKS_PER_SHARD: usize = 3;

/// Times a worker's shards on the GPU, since the host only sees how long it takes to queue the
/// work.
pub(crate) struct ShardClock {
    clock: GpuClock,
    shards: usize,
}

/// The points in a shard at which the GPU's time is recorded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ShardMark {
    Start,
    ForwardDone,
    BackwardDone,
}

impl ShardClock {
    /// Returns `None` for a CPU, which the host can time directly.
    pub(crate) fn for_device(device_type: DeviceType) -> Result<Option<Self>, TorchError> {
        match device_type {
            DeviceType::Cpu => Ok(None),
            DeviceType::Gpu => {
                let clock = GpuClock::new(MAX_TIMED_SHARDS * MARKS_PER_SHARD)?;
                Ok(Some(Self { clock, shards: 0 }))
            }
        }
    }

    pub(crate) fn reset(&mut self) {
        self.shards = 0;
    }

    pub(crate) fn mark(&mut self, mark: ShardMark) -> Result<(), TorchError> {
        if self.shards < MAX_TIMED_SHARDS {
            self.clock
                .mark(self.shards * MARKS_PER_SHARD + mark as usize)?;
        }
        if matches!(mark, ShardMark::BackwardDone) {
            self.shards += 1;
        }
        Ok(())
    }

    /// The total `[forward, backward]` time of all shards. The GPU must have finished them.
    pub(crate) fn read(&mut self) -> Result<[Duration; 2], TorchError> {
        let timed = self.shards.min(MAX_TIMED_SHARDS);
        let mut phases = [Duration::ZERO; 2];
        for shard in 0..timed {
            for (phase, elapsed) in phases.iter_mut().enumerate() {
                let first = shard * MARKS_PER_SHARD + phase;
                *elapsed += self.clock.elapsed(first, first + 1)?;
            }
        }
        let extrapolation = self.shards as f64 / timed.max(1) as f64;
        Ok(phases.map(|elapsed| elapsed.mul_f64(extrapolation)))
    }
}
