//! The leader's sense of time.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use convoy_state_machine::time::MonotonicTime;

use crate::config::ms;

/// What the clocks outside say.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    /// Of a clock that only goes on: deadlines are by this one.
    pub(super) moment: MonotonicTime,
    /// For people, in milliseconds.
    pub(super) unix_ms: u64,
}

impl Reading {
    /// Now, in a leader loop that began then.
    pub(super) fn since(began: Instant) -> Self {
        let unix = SystemTime::now().duration_since(UNIX_EPOCH);
        Self {
            moment: MonotonicTime::from_ms(ms(began.elapsed())),
            unix_ms: unix.map_or(0, ms),
        }
    }
}

/// Simulated time, which begins with 1970.
impl From<MonotonicTime> for Reading {
    fn from(moment: MonotonicTime) -> Self {
        Self {
            moment,
            unix_ms: moment.ms,
        }
    }
}

/// Time as the leader lives through it. While it did not run itself, because its process was stopped or its machine slept, it
/// could hear nobody, and holds that against nobody: the clock goes on by one bounded step, so that every deadline moves by
/// the rest.
#[derive(Debug)]
pub(super) struct PatientClock {
    /// What the clock outside said last.
    outside: MonotonicTime,
    now: MonotonicTime,
    longest_step_ms: u64,
}

impl PatientClock {
    /// For a leader that looks at the time every `tick_ms`; twice as long is late.
    pub(super) fn new(tick_ms: u64) -> Self {
        Self {
            outside: MonotonicTime::default(),
            now: MonotonicTime::default(),
            longest_step_ms: tick_ms.saturating_mul(2),
        }
    }

    /// What time it was for the leader when it looked last.
    pub(super) fn now(&self) -> MonotonicTime {
        self.now
    }

    /// What time it is for the leader when the clock outside says `outside`.
    pub(super) fn at(&mut self, outside: MonotonicTime) -> MonotonicTime {
        let step_ms = outside.ms_since(self.outside).min(self.longest_step_ms);
        self.outside = self.outside.max(outside);
        self.now = self.now.plus_ms(step_ms);
        self.now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_that_the_leader_slept_through_does_not_count() {
        let mut clock = PatientClock::new(100);
        let mut at = |ms| clock.at(MonotonicTime::from_ms(ms)).ms;
        assert_eq!(at(100), 100);
        assert_eq!(at(300), 300, "a tick that is a little late counts in full");
        assert_eq!(at(60_300), 500);
        assert_eq!(at(60_400), 600);
    }

    #[test]
    fn clock_never_goes_back() {
        let mut clock = PatientClock::new(100);
        let mut at = |ms| clock.at(MonotonicTime::from_ms(ms)).ms;
        assert_eq!([at(150), at(50), at(150), at(200)], [150, 150, 150, 200]);
    }
}
