//! Measures how long each phase of a training step takes.

use std::ops::AddAssign;
use std::time::{Duration, Instant};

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

impl StepTimes {
    /// Replaces the forward and backward times with those measured on the GPU. The rest of the time
    /// until the summed gradients arrived counts as reduction.
    pub fn with_gpu_times(self, [forward, backward]: [Duration; 2]) -> Self {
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
pub struct Stopwatch {
    times: StepTimes,
    since: Instant,
}

impl Stopwatch {
    pub fn start() -> Self {
        Self {
            times: StepTimes::default(),
            since: Instant::now(),
        }
    }

    /// Adds the time since the previous lap to the field that `phase` selects.
    pub fn lap(&mut self, phase: impl FnOnce(&mut StepTimes) -> &mut Duration) {
        let now = Instant::now();
        *phase(&mut self.times) += now - self.since;
        self.since = now;
    }

    pub fn times(&self) -> StepTimes {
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
