//! The `replace_disk` chaos fault. Like an administrator, it drains a node, wipes its files, waits
//! for the agent to return, and ends the drain.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use convoy_client::{JobsClient, NodesClient};
use convoy_common::ids::NodeId;
use convoy_status::Node;

use super::local_cluster::{LocalCluster, while_supervising};

/// Covers moving the workers, copying checkpoints locally and restarting the agent.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A replacement in progress.
pub(super) struct DiskReplacement {
    node: NodeId,
    is_wiped: bool,
    started: Instant,
    /// The node's latest status, or why it is unknown.
    status: String,
}

impl DiskReplacement {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            is_wiped: false,
            started: Instant::now(),
            status: "the node is not drained yet".to_owned(),
        }
    }

    /// Takes the next step if the node is ready for it; returns `None` after the last. A request
    /// that fails is repeated by the next call, since other faults may hit the coordinators.
    pub(super) async fn advance(
        mut self,
        jobs: &JobsClient,
        local: &mut Option<LocalCluster>,
    ) -> anyhow::Result<Option<Self>> {
        ensure!(
            self.started.elapsed() < TIMEOUT,
            "after {TIMEOUT:?}, {self}"
        );
        let nodes = NodesClient::new(jobs.caller().clone());
        let view = match while_supervising(local, nodes.describe(&self.node)).await? {
            Ok(view) => view,
            Err(error) => {
                self.status = error.to_string();
                return Ok(Some(self));
            }
        };
        self.status = Node::from(view.clone()).reason;
        let cluster = local
            .as_mut()
            .context("disks can be replaced only in a cluster that the scenario started")?;
        cluster.supervise()?;
        // `silent_ms` is set only while the agent has a session with the leader.
        let is_connected =
            cluster.is_running(&self.node) && view.lost.is_none() && view.silent_ms.is_some();
        let is_draining = view.drains.is_some();
        // The steps, in order: start the drain (`Some`), wipe the drained node, end the drain
        // (`None`) once the agent is back, and finish. The last arm waits between them.
        let drain_reason = match (self.is_wiped, is_draining) {
            (false, false) => Some("a chaos scenario replaces its disk"),
            (false, true) if view.is_drained => {
                cluster.wipe_disk(&self.node)?;
                self.is_wiped = true;
                return Ok(Some(self));
            }
            (true, true) if is_connected => None,
            (true, false) => return Ok(None),
            (_, true) => return Ok(Some(self)),
        };
        if let Err(error) =
            while_supervising(local, jobs.drain_node(&self.node, drain_reason)).await?
        {
            self.status = error.to_string();
        }
        Ok(Some(self))
    }
}

impl fmt::Display for DiskReplacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, status, .. } = self;
        write!(f, "the disk of {node} was still being replaced: {status}")
    }
}
