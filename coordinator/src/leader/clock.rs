//! The leader loop's clock, which leaves the leader's own stalls out of all timeouts.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use convoy_state_machine::time::MonotonicTime;

use crate::config::ms;

/// A reading of the system's clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    /// Used for deadlines.
    pub(super) monotonic: MonotonicTime,
    /// Wall-clock time, shown to users.
    pub(super) unix_ms: u64,
}

impl ClockReading {
    /// Reads the clocks, counting monotonic time from `started_at`.
    pub(super) fn since(started_at: Instant) -> Self {
        let unix = SystemTime::now().duration_since(UNIX_EPOCH);
        Self {
            monotonic: MonotonicTime::from_ms(ms(started_at.elapsed())),
            unix_ms: unix.map_or(0, ms),
        }
    }
}

/// Simulated time starts at the Unix epoch.
impl From<MonotonicTime> for ClockReading {
    fn from(monotonic: MonotonicTime) -> Self {
        Self {
            monotonic,
            unix_ms: monotonic.ms,
        }
    }
}

/// A monotonic clock that advances by a bounded step per reading. A leader whose process was
/// stopped or whose machine slept couldn't receive messages, so the rest of such a gap doesn't
/// count against its peers.
#[derive(Debug)]
pub(super) struct LeaderClock {
    /// The latest reading of the system's monotonic clock.
    real_time: MonotonicTime,
    now: MonotonicTime,
    max_step_ms: u64,
}

impl LeaderClock {
    /// For a leader that ticks every `tick_ms`. A gap of more than two ticks is a stall.
    pub(super) fn new(tick_ms: u64) -> Self {
        Self {
            real_time: MonotonicTime::default(),
            now: MonotonicTime::default(),
            max_step_ms: tick_ms.saturating_mul(2),
        }
    }

    /// The leader's time as of the last [`Self::advance_to`].
    pub(super) fn now(&self) -> MonotonicTime {
        self.now
    }

    /// Advances the clock for a new system reading, and returns the leader's time.
    pub(super) fn advance_to(&mut self, real_time: MonotonicTime) -> MonotonicTime {
        let step_ms = real_time.ms_since(self.real_time).min(self.max_step_ms);
        self.real_time = self.real_time.max(real_time);
        self.now = self.now.plus_ms(step_ms);
        self.now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_stall_does_not_count() {
        let mut clock = LeaderClock::new(100);
        let mut at = |ms| clock.advance_to(MonotonicTime::from_ms(ms)).ms;
        assert_eq!(at(100), 100);
        assert_eq!(at(300), 300, "a tick that is a little late counts in full");
        assert_eq!(at(60_300), 500);
        assert_eq!(at(60_400), 600);
    }

    #[test]
    fn clock_never_goes_back() {
        let mut clock = LeaderClock::new(100);
        let mut at = |ms| clock.advance_to(MonotonicTime::from_ms(ms)).ms;
        assert_eq!([at(150), at(50), at(150), at(200)], [150, 150, 150, 200]);
    }
}
