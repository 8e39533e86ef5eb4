//! The query and response with which `convoy validate` gets a job's memory estimate from
//! `convoy-worker`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::spec::ModelSpec;
use crate::units::size;

/// A job, with the dimensions of its dataset.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemoryQuery {
    /// The job spec, with absolute paths.
    pub spec_json: String,
    /// The model, with the dataset's number of classes.
    pub model: ModelSpec,
    /// Channels, height and width.
    pub images: [usize; 3],
    /// Samples in the largest data shard.
    pub shard_samples: u64,
    /// Whether workers compute on GPUs.
    pub on_gpus: bool,
    /// The memory of one device.
    pub device_bytes: Option<u64>,
    /// Whether `device_bytes` defaults to the memory of this machine's first GPU.
    pub uses_local_gpu: bool,
}

/// The memory that one worker needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemoryEstimate {
    /// One entry per stage (the part of the network on one device).
    pub devices: Vec<DeviceMemory>,
    /// The device capacity that the estimate was compared with.
    pub device_bytes: Option<u64>,
    /// Present if a device is known to be too small.
    pub shortage: Option<MemoryShortage>,
}

/// Bytes on one device at the peak of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMemory {
    /// Includes buffers and constants.
    pub weights: u64,
    /// Optimizer state and the moving average of the weights.
    pub optimizer: u64,
    /// Gradients accumulated over the data shards.
    pub gradients: u64,
    /// Includes all other temporaries of a step.
    pub activations: u64,
}

/// A job needs more memory than a device has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemoryShortage {
    /// Whether no worker could start, as when weights and optimizer state alone are too large.
    pub is_certain: bool,
    /// States the sizes, and which spec keys would help.
    pub message: String,
}

impl DeviceMemory {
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
