//! Collects step completion times in a chaos run: from worker logs in a local cluster, or else from
//! the coordinators' periodic job status.

use convoy_common::ids::JobId;
use convoy_proto::v1;

use super::local_cluster::LocalCluster;
use crate::steps::{StepFormat, StepReader};
use crate::timeline::{StepCompletion, UnixMicros};

/// Workers report every half second, and delivery takes time too.
const REPORT_LAG_S: f64 = 1.0;

/// Where the times come from.
pub(super) enum StepTimes {
    /// The exact time of every step.
    Logs(StepReader),
    /// One sample per worker report, every half second.
    Reports(Vec<StepCompletion>),
}

impl StepTimes {
    pub(super) fn new(local: Option<&LocalCluster>, job: &JobId) -> Self {
        match local {
            Some(local) => Self::Logs(StepReader::new(
                local.log_folders(job).collect(),
                StepFormat::Log,
            )),
            None => Self::Reports(Vec::new()),
        }
    }

    /// How far a recorded time may lag behind the real one.
    pub(super) fn max_lag_s(&self) -> f64 {
        match self {
            Self::Logs(_) => 0.0,
            Self::Reports(_) => REPORT_LAG_S,
        }
    }

    /// Also follows the logs of nodes that were added since the last call.
    pub(super) fn add_new_nodes(&mut self, local: &LocalCluster, job: &JobId) {
        match self {
            Self::Logs(step_reader) => step_reader.add_folders(local.log_folders(job)),
            Self::Reports(_) => {}
        }
    }

    /// Records the newest step in `view`, unless times come from logs.
    pub(super) fn observe(&mut self, view: &v1::JobView) {
        let Self::Reports(reports) = self else {
            return;
        };
        let position = view
            .progress
            .as_ref()
            .and_then(|progress| progress.position);
        // The position counts completed steps, so the last one has the index before it.
        let Some(step) = position.and_then(|position| position.step.checked_sub(1)) else {
            return;
        };
        let is_new = reports.last().is_none_or(|last| last.step != step);
        if is_new {
            reports.push(StepCompletion {
                at: UnixMicros::now(),
                // Reports describe the whole job, which therefore counts as a single process.
                process: 0,
                group: view.generation,
                step,
            });
        }
    }

    /// Returns all completions so far.
    pub(super) fn poll(&mut self) -> anyhow::Result<&[StepCompletion]> {
        match self {
            Self::Logs(step_reader) => step_reader.poll(),
            Self::Reports(reports) => Ok(reports),
        }
    }
}
