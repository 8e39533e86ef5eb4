//! The status API type for a job's spares (standby workers), and for how much losing workers slows
//! the job down.

use std::fmt;

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A training job's spare workers and relative speed. Speeds are estimated from the number of data
/// shards per worker.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Capacity {
    /// Spare workers that the job should have.
    pub spares_wanted: u32,
    /// Spare workers that can take over at once.
    pub spares_ready: u32,
    /// The current speed, as a fraction of the speed with `workers_wanted` workers.
    pub speed: f64,
    /// `speed` if one more worker were lost; 0 if the job would then have to wait.
    pub speed_after_loss: f64,
}

impl From<v1::Capacity> for Capacity {
    fn from(capacity: v1::Capacity) -> Self {
        Self {
            spares_wanted: capacity.spares_wanted,
            spares_ready: capacity.spares_ready,
            speed: capacity.speed,
            speed_after_loss: capacity.speed_after_loss,
        }
    }
}

/// Formats as `100% capacity, 50% if a worker is lost; 0 of 2 spares ready`.
impl fmt::Display for Capacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (now, after) = (100.0 * self.speed, 100.0 * self.speed_after_loss);
        write!(f, "{now:.0}% capacity, {after:.0}% if a worker is lost")?;
        match self.spares_wanted {
            0 => Ok(()),
            1 => write!(f, "; {} of 1 spare ready", self.spares_ready),
            wanted => write!(f, "; {} of {wanted} spares ready", self.spares_ready),
        }
    }
}
