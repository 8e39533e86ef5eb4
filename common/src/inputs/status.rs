//! Progress of staging (getting a job's input files onto a node), for display to users.

use std::fmt;
use std::time::Duration;

use crate::ids::NodeId;
use crate::units::{duration, size};

/// Progress on one input. Displayed as `fetching the data: 1.2 GB of 4.0 GB, 25 s left`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagingStatus {
    /// The current activity, such as "fetching the data".
    pub stage: String,
    /// Bytes processed in this stage.
    pub done_bytes: u64,
    /// 0 if unknown.
    pub total_bytes: u64,
    /// Estimated from the stage's mean rate.
    pub time_left: Option<Duration>,
    /// Set when fetching from another node.
    pub source: Option<NodeId>,
}

impl fmt::Display for StagingStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.stage)?;
        match (self.done_bytes, self.total_bytes) {
            (0, 0) => Ok(()),
            // This includes an unknown total, which is 0.
            (done, total) if done > total => write!(f, ": {}", size(done)),
            (done, total) => write!(f, ": {} of {}", size(done), size(total)),
        }?;
        self.time_left.map_or(Ok(()), |time_left| {
            write!(f, ", {} left", duration(time_left))
        })
    }
}

/// The staging of a job's inputs. Displayed as `node a is fetching the data: ...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagingView {
    /// The first of the staging nodes.
    pub node: NodeId,
    /// The number of staging nodes.
    pub nodes: u32,
    /// The progress of `node`.
    pub status: StagingStatus,
}

impl fmt::Display for StagingView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} is {}", self.node, self.status)?;
        match self.nodes {
            0 | 1 => Ok(()),
            nodes => write!(f, " (1 of {nodes} nodes still preparing)"),
        }
    }
}
