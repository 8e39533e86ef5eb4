//! Measures the samples per second of a group's most recent steps.

use std::time::Duration;

/// The rate covers between one and two such periods of steps: enough to even out single steps, and
/// little enough to show a slowdown while somebody watches.
const PERIOD: Duration = Duration::from_millis(2_500);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Throughput {
    previous: Steps,
    current: Steps,
    /// The steps so far are those of another group. They count until this one has made a step.
    is_outdated: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Steps {
    samples: u64,
    time: Duration,
}

impl Throughput {
    /// Call when the group changes, since another number of workers has another speed.
    pub(super) fn start_generation(&mut self) {
        self.is_outdated = true;
    }

    pub(super) fn record_step(&mut self, samples: u64, elapsed: Duration) {
        if self.is_outdated {
            *self = Self::default();
        }
        self.current.samples += samples;
        self.current.time += elapsed;
        if self.current.time >= PERIOD {
            self.previous = std::mem::take(&mut self.current);
        }
    }

    /// 0 before the first step.
    pub(super) fn samples_per_second(&self) -> f64 {
        let seconds = (self.previous.time + self.current.time).as_secs_f64();
        if seconds > 0.0 {
            (self.previous.samples + self.current.samples) as f64 / seconds
        } else {
            0.0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step_for(throughput: &mut Throughput, seconds: u64, samples_per_second: u64) {
        for _ in 0..seconds {
            throughput.record_step(samples_per_second, Duration::from_secs(1));
        }
    }

    fn rate(throughput: &Throughput) -> u64 {
        throughput.samples_per_second().round() as u64
    }

    #[test]
    fn throughput_follows_a_slowdown_within_seconds() {
        let mut throughput = Throughput::default();
        step_for(&mut throughput, 601, 94);
        step_for(&mut throughput, 5, 47);
        assert_eq!(rate(&throughput), 47);
    }

    #[test]
    fn throughput_of_a_new_group_shows_after_its_first_step() {
        let mut throughput = Throughput::default();
        step_for(&mut throughput, 600, 94);
        throughput.start_generation();
        assert_eq!(rate(&throughput), 94);
        step_for(&mut throughput, 1, 47);
        assert_eq!(rate(&throughput), 47);
    }
}
