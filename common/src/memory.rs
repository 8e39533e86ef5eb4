//! The memory that a worker needs: what `convoy validate` asks `convoy-worker`, and its answer.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::spec::ModelSpec;
use crate::units::size;

/// A job, with what its data say.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemoryQuestion {
    /// With absolute paths.
    pub spec_json: String,
    /// For as many classes as the data have.
    pub model: ModelSpec,
    /// Channels, height and width.
    pub images: [usize; 3],
    /// Of the largest data shard.
    pub shard_samples: u64,
    /// Whether workers compute on GPUs.
    pub on_gpus: bool,
    /// The memory of one device.
    pub device_bytes: Option<u64>,
    /// Whether that of this machine's first GPU counts without it.
    pub uses_local_gpu: bool,
}

/// What one worker needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemoryEstimate {
    /// By stage.
    pub devices: Vec<DeviceMemory>,
    /// What they were compared with.
    pub device_bytes: Option<u64>,
    /// Present if a device is known to be too small.
    pub shortage: Option<Shortage>,
}

/// Bytes on one device at the peak of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMemory {
    /// With buffers and constants.
    pub weights: u64,
    /// Its state, and the average of the weights.
    pub optimizer: u64,
    /// Their sums over the shards.
    pub gradients: u64,
    /// With all else that lives only within a step.
    pub activations: u64,
}

/// A job needs more than a device has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Shortage {
    /// Whether no worker could start, as when weights and optimizer state alone are too large.
    pub is_certain: bool,
    /// The numbers, and the keys that help.
    pub message: String,
}

impl DeviceMemory {
    /// All of it.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.weights + self.optimizer + self.gradients + self.activations
    }
}

impl fmt::Display for DeviceMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} (weights {}, optimizer {}, gradients {}, activations {})",
            size(self.total()),
            size(self.weights),
            size(self.optimizer),
            size(self.gradients),
            size(self.activations)
        )
    }
}
