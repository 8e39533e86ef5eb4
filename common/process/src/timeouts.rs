//! Timeouts that users set in the environment, so that all processes of a run inherit them.

use std::env;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The timeout for each phase of a cold start: loading the CUDA libraries, and connecting NCCL.
/// Each can take minutes when all nodes read from one file server, or on thousands of GPUs.
pub const STARTUP_TIMEOUT: TimeoutVariable = TimeoutVariable {
    name: "CONVOY_STARTUP_TIMEOUT_S",
    default_s: 600,
    allowed_s: 1..=86_400,
};

/// `convoy run` considers a node or worker lost after this long without a heartbeat. The default is
/// also the minimum, because nodes need that long to find a new leader among the coordinators.
pub const HEARTBEAT_TIMEOUT: TimeoutVariable = TimeoutVariable {
    name: "CONVOY_HEARTBEAT_TIMEOUT_S",
    default_s: 3,
    allowed_s: 3..=3_600,
};

/// An environment variable that holds an integer number of seconds.
#[derive(Clone, Debug)]
pub struct TimeoutVariable {
    /// Public so that error messages can suggest raising the timeout.
    pub name: &'static str,
    default_s: u64,
    allowed_s: RangeInclusive<u64>,
}

/// A [`TimeoutVariable`] is not an integer in its allowed range.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} is {value:?}: set it to a whole number of seconds from {} to {}",
    variable.name, variable.allowed_s.start(), variable.allowed_s.end()
)]
pub struct InvalidTimeout {
    variable: TimeoutVariable,
    value: String,
}

impl TimeoutVariable {
    /// Reads the variable. Returns the default if it is unset, empty or invalid; [`check_timeouts`]
    /// reports invalid values.
    #[must_use]
    pub fn get(&self) -> Duration {
        Duration::from_secs(self.parse().unwrap_or(self.default_s))
    }

    fn parse(&self) -> Result<u64, InvalidTimeout> {
        let value = env::var_os(self.name)
            .unwrap_or_default()
            .display()
            .to_string();
        match value.trim().parse() {
            Ok(seconds) if self.allowed_s.contains(&seconds) => Ok(seconds),
            _ if value.is_empty() => Ok(self.default_s),
            _ => Err(InvalidTimeout {
                variable: self.clone(),
                value,
            }),
        }
    }
}

/// Validates all timeout variables. Call this at startup.
///
/// # Errors
/// If one of the variables is invalid.
pub fn check_timeouts() -> Result<(), InvalidTimeout> {
    STARTUP_TIMEOUT
        .parse()
        .and(HEARTBEAT_TIMEOUT.parse())
        .map(drop)
}
