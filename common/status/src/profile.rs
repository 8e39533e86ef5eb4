//! The status API types for a profile of a running job.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::us_to_ms;

/// Where some workers of a job spent a few steps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Profile {
    /// Also identifies the profile among those of its job.
    pub started_unix_ms: u64,
    /// Whether each worker has a `recording` or a `failure`.
    pub is_complete: bool,
    pub workers: Vec<ProfiledWorker>,
}

/// One worker's part of a profile.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProfiledWorker {
    pub worker: u32,
    pub node: String,
    /// Null until the worker has sent it.
    pub recording: Option<Recording>,
    /// Why no recording will arrive.
    pub failure: Option<String>,
}

/// Where one worker spent a few consecutive steps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Recording {
    /// Counted from 1.
    pub first_step: u64,
    pub steps: u32,
    pub duration_ms: f64,
    /// The parts of the steps, in their order.
    pub phases: Vec<Cost>,
    /// The lines of the job's code, costliest first. Entries in parentheses are not lines.
    pub lines: Vec<Cost>,
    /// The same for the data loader processes, averaged over them.
    pub loader_lines: Vec<Cost>,
    /// Costliest first: by GPU time if any has some, otherwise by CPU time.
    pub operators: Vec<OperatorCost>,
    /// What the recording lacks, and why.
    pub notes: Vec<String>,
}

/// The time spent in a line of code, or in a part of the steps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Cost {
    pub name: String,
    pub total_ms: f64,
    /// Of the recording's duration, from 0 to 1.
    pub share: f64,
}

/// All calls of one operator, without the operators that it calls.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OperatorCost {
    pub name: String,
    pub calls: u64,
    pub cpu_us: f64,
    pub gpu_us: f64,
}

impl From<v1::Profile> for Profile {
    fn from(profile: v1::Profile) -> Self {
        let convert = |worker: v1::ProfiledWorker| ProfiledWorker {
            worker: worker.worker,
            node: worker.node_id,
            recording: worker.recording.map(Recording::from),
            failure: worker.failure,
        };
        let workers = Vec::from_iter(profile.workers.into_iter().map(convert));
        Self {
            started_unix_ms: profile.started_unix_ms,
            is_complete: !workers.iter().any(ProfiledWorker::is_recording),
            workers,
        }
    }
}

impl ProfiledWorker {
    #[must_use]
    pub fn is_recording(&self) -> bool {
        self.recording.is_none() && self.failure.is_none()
    }
}

impl From<v1::Recording> for Recording {
    fn from(recording: v1::Recording) -> Self {
        let duration_us = recording.duration_us.max(1) as f64;
        let cost = |cost: v1::Cost| Cost {
            name: cost.name,
            total_ms: us_to_ms(cost.total_us),
            share: (cost.total_us as f64 / duration_us).min(1.0),
        };
        let operator = |operator: v1::OperatorCost| OperatorCost {
            name: operator.name,
            calls: operator.calls,
            cpu_us: operator.cpu_us,
            gpu_us: operator.gpu_us,
        };
        Self {
            first_step: recording.first_step,
            steps: recording.steps,
            duration_ms: us_to_ms(recording.duration_us),
            phases: recording.phases.into_iter().map(cost).collect(),
            lines: recording.lines.into_iter().map(cost).collect(),
            loader_lines: recording.loader_lines.into_iter().map(cost).collect(),
            operators: recording.operators.into_iter().map(operator).collect(),
            notes: recording.notes,
        }
    }
}
