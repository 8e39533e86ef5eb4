//! Nodes that a scenario drains, and when they take workers again. Those that others drain are theirs.

use std::collections::BTreeMap;
use std::time::Duration;

use convoy_client::JobsClient;
use convoy_common::ids::NodeId;
use convoy_output::eprint_line;
use futures::future::join_all;
use tokio::time::Instant;

/// Before a drain that could not be ended is tried again.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// When each drain ends.
#[derive(Debug, Default)]
pub(super) struct Drains(BTreeMap<NodeId, Instant>);

impl Drains {
    pub(super) fn begin(&mut self, node: &NodeId, lasts_ms: u64) {
        let end = Instant::now() + Duration::from_millis(lasts_ms);
        self.0.insert(node.clone(), end);
    }

    /// It takes workers again, or was never drained.
    pub(super) fn forget(&mut self, node: &NodeId) {
        self.0.remove(node);
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.0.keys().cloned().collect()
    }

    /// Lets those take workers again whose time is over. Where that fails it is tried again later.
    pub(super) async fn end_due(&mut self, jobs: &JobsClient) {
        let now = Instant::now();
        let due = self.0.iter().filter(|(_, end)| **end <= now);
        let due = due.map(|(node, _)| node.clone()).collect();
        for (node, _) in self.end(jobs, due).await {
            self.0.insert(node, Instant::now() + TRY_AGAIN_AFTER);
        }
    }

    /// Lets all take workers again, and tells of those that don't.
    pub(super) async fn end_all(&mut self, jobs: &JobsClient) {
        for (node, reason) in self.end(jobs, self.nodes()).await {
            eprint_line(format_args!(
                "node {node} stays drained: {reason}; `convoy drain {node} --undo` ends that"
            ));
        }
    }

    /// Those for which it failed, with the reasons.
    async fn end(&mut self, jobs: &JobsClient, nodes: Vec<NodeId>) -> Vec<(NodeId, String)> {
        let ended = nodes.into_iter().map(async |node| {
            let ended = jobs.drain_node(&node, None).await;
            (node, ended)
        });
        let mut failed = Vec::new();
        for (node, ended) in join_all(ended).await {
            match ended {
                Ok(()) => self.forget(&node),
                Err(error) => failed.push((node, error.to_string())),
            }
        }
        failed
    }
}
