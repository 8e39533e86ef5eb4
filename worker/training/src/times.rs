//! Where the time of a step goes.

use std::ops::AddAssign;
use std::time::{Duration, Instant};

use convoy_torch::{DeviceType, GpuClock, TorchError};

/// Wall time of one step by part; together all of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StepTimes {
    /// Waiting for batches that were not ready.
    pub data: Duration,
    /// Clearing gradients, putting buffers back, copying images in, the network and the loss.
    pub forward: Duration,
    /// Backward, with the reductions that go on meanwhile; adding up the buffers of the shards, and counting right answers.
    pub backward: Duration,
    /// Waiting for the reductions that backward did not hide.
    pub reduction: Duration,
    /// From reduced gradients to new parameters.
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

/// Shards of a step that are timed; those of a worker with more take as long.
const TIMED_SHARDS: usize = 64;

/// How long a GPU computes the own shards of a step: the host only sees how long it takes to tell it.
pub(crate) struct ShardClock {
    clock: GpuClock,
    shards: usize,
}

/// When a shard is how far.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ShardMark {
    Begins,
    HasLoss,
    IsDone,
}

impl ShardClock {
    /// None where the host sees it all.
    pub(crate) fn of(processor: DeviceType) -> Result<Option<Self>, TorchError> {
        match processor {
            DeviceType::Cpu => Ok(None),
            DeviceType::Gpu => {
                let clock = GpuClock::new(TIMED_SHARDS * 3)?;
                Ok(Some(Self { clock, shards: 0 }))
            }
        }
    }

    /// A step begins.
    pub(crate) fn begin(&mut self) {
        self.shards = 0;
    }

    pub(crate) fn mark(&mut self, mark: ShardMark) -> Result<(), TorchError> {
        if self.shards < TIMED_SHARDS {
            self.clock.mark(self.shards * 3 + mark as usize)?;
        }
        self.shards += usize::from(matches!(mark, ShardMark::IsDone));
        Ok(())
    }

    /// Forward and backward of all shards, once the GPU is through with them.
    pub(crate) fn read(&mut self) -> Result<[Duration; 2], TorchError> {
        let timed = self.shards.min(TIMED_SHARDS);
        let mut parts = [Duration::ZERO; 2];
        for shard in 0..timed {
            for (part, took) in parts.iter_mut().enumerate() {
                let first = shard * 3 + part;
                *took += self.clock.elapsed(first, first + 1)?;
            }
        }
        let all = self.shards as f64 / timed.max(1) as f64;
        Ok(parts.map(|took| took.mul_f64(all)))
    }
}

impl StepTimes {
    /// The same where a GPU took so long for forward and backward: what is left of the step until its sums were there is reduction.
    pub(crate) fn on_gpu(self, [forward, backward]: [Duration; 2]) -> Self {
        let computed = self.forward + self.backward + self.reduction;
        Self {
            forward,
            backward,
            reduction: computed.saturating_sub(forward + backward),
            ..self
        }
    }
}

/// Gives each moment of a step to one part of it.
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

    /// What passed since the last call belongs to the part that `part` names.
    pub(crate) fn lap(&mut self, part: impl FnOnce(&mut StepTimes) -> &mut Duration) {
        let now = Instant::now();
        *part(&mut self.times) += now - self.since;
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
    fn what_a_gpu_took_is_no_waiting_for_others() {
        let ms = Duration::from_millis;
        let told = StepTimes {
            data: ms(1),
            forward: ms(2),
            backward: ms(3),
            reduction: ms(95),
            update: ms(1),
        };
        let took = told.on_gpu([ms(30), ms(60)]);
        assert_eq!((took.forward, took.backward), (ms(30), ms(60)));
        assert_eq!((took.reduction, took.data), (ms(10), ms(1)));
        assert_eq!(told.on_gpu([ms(90), ms(60)]).reduction, ms(0));
    }

    #[test]
    fn every_moment_belongs_to_one_part() {
        let began = Instant::now();
        let mut watch = Stopwatch {
            times: StepTimes::default(),
            since: began,
        };
        watch.lap(|times| &mut times.data);
        watch.lap(|times| &mut times.forward);
        watch.lap(|times| &mut times.data);
        let StepTimes { data, forward, .. } = watch.times();
        assert_eq!(data + forward, watch.since - began);
    }
}
