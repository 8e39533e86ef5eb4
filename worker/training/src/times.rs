//! Measures how long each phase of a training step takes.

use std::ops::AddAssign;
use std::time::{Duration, Instant};

use convoy_torch::{DeviceType, GpuClock, TorchError};

/// The wall time of one step by phase. The phases add up to the whole step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StepTimes {
    /// Waiting for batches that were not ready.
    pub data: Duration,
    /// Clearing gradients, restoring buffers, copying images, and computing the network and the
    /// loss.
    pub forward: Duration,
    /// The backward pass with its overlapped reductions, summing the buffers, and counting correct
    /// predictions.
    pub backward: Duration,
    /// Waiting for the reductions that did not overlap with the backward pass.
    pub reduction: Duration,
    /// The optimizer update.
    pub update: Duration,
}

impl AddAssign for StepTimes {
    fn add_assign(&mut self, other: Self) {
        self.data += other.data;
        self.forward += other.forward;
        self.backward += other.backward;
        self.reduction += other.reduction;
        self.update += other.update;
    }
}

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

impl StepTimes {
    /// Substitutes the GPU's forward and backward times. The remaining time until the sums arrived
    /// counts as reduction.
    pub(crate) fn with_gpu_times(self, [forward, backward]: [Duration; 2]) -> Self {
        let total = self.forward + self.backward + self.reduction;
        Self {
            forward,
            backward,
            reduction: total.saturating_sub(forward + backward),
            ..self
        }
    }
}

/// Attributes all of a step's wall time to its phases.
pub(crate) struct Stopwatch {
    times: StepTimes,
    since: Instant,
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self {
            times: StepTimes::default(),
            since: Instant::now(),
        }
    }

    /// Adds the time since the previous lap to the field that `phase` selects.
    pub(crate) fn lap(&mut self, phase: impl FnOnce(&mut StepTimes) -> &mut Duration) {
        let now = Instant::now();
        *phase(&mut self.times) += now - self.since;
        self.since = now;
    }

    pub(crate) fn times(&self) -> StepTimes {
        self.times
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpu_compute_time_is_not_counted_as_reduction() {
        let ms = Duration::from_millis;
        let host_times = StepTimes {
            data: ms(1),
            forward: ms(2),
            backward: ms(3),
            reduction: ms(95),
            update: ms(1),
        };
        let elapsed = host_times.with_gpu_times([ms(30), ms(60)]);
        assert_eq!((elapsed.forward, elapsed.backward), (ms(30), ms(60)));
        assert_eq!((elapsed.reduction, elapsed.data), (ms(10), ms(1)));
        assert_eq!(host_times.with_gpu_times([ms(90), ms(60)]).reduction, ms(0));
    }

    #[test]
    fn laps_add_up_to_the_elapsed_time() {
        let start = Instant::now();
        let mut stopwatch = Stopwatch {
            times: StepTimes::default(),
            since: start,
        };
        stopwatch.lap(|times| &mut times.data);
        stopwatch.lap(|times| &mut times.forward);
        stopwatch.lap(|times| &mut times.data);
        let StepTimes { data, forward, .. } = stopwatch.times();
        assert_eq!(data + forward, stopwatch.since - start);
    }
}
