//! Time types. The state machine never reads a clock: callers pass the time in.

use std::fmt;

/// A reading of the leader's monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MonotonicTime {
    /// Milliseconds since the leader started.
    pub ms: u64,
}

impl MonotonicTime {
    #[must_use]
    pub fn from_ms(ms: u64) -> Self {
        Self { ms }
    }

    /// Milliseconds elapsed since `earlier`; 0 if that is in the future.
    #[must_use]
    pub fn ms_since(self, earlier: Self) -> u64 {
        self.ms.saturating_sub(earlier.ms)
    }

    #[must_use]
    pub fn plus_ms(self, ms: u64) -> Self {
        Self {
            ms: self.ms.saturating_add(ms),
        }
    }
}

/// Displays a duration as "3.0 s".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seconds {
    pub ms: u64,
}

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{} s", self.ms / 1_000, self.ms % 1_000 / 100)
    }
}
