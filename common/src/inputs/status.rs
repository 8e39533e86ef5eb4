//! How far the staging of an input is, in bytes and time left.

use std::fmt;
use std::time::Duration;

use crate::ids::NodeId;
use crate::units::{duration, size};

/// Work on an input at one moment. Displayed as `fetching the data: 1.2 GB of 4.0 GB, 25 s left`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The stage, as a participle: "fetching the data".
    pub stage: String,
    /// Within the stage.
    pub done_bytes: u64,
    /// 0 where that is not known.
    pub total_bytes: u64,
    /// At the mean rate of the stage.
    pub left: Option<Duration>,
    /// The node that the bytes come from, if they come from one.
    pub source: Option<NodeId>,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.stage)?;
        match (self.done_bytes, self.total_bytes) {
            (0, 0) => Ok(()),
            (done, total) if done > total => write!(f, ": {}", size(done)),
            (done, total) => write!(f, ": {} of {}", size(done), size(total)),
        }?;
        self.left
            .map_or(Ok(()), |left| write!(f, ", {} left", duration(left)))
    }
}

/// The staging of a job's inputs. Displayed as `node a is fetching the data: ...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagingView {
    /// The first of the nodes that stage them.
    pub node: NodeId,
    /// How many do.
    pub nodes: u32,
    /// Of the first.
    pub status: Status,
}

impl fmt::Display for StagingView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} is {}", self.node, self.status)?;
        match self.nodes {
            0 | 1 => Ok(()),
            nodes => write!(f, " (1 of {nodes} such nodes)"),
        }
    }
}
