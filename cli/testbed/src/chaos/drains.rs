//! Tracks the nodes that a chaos scenario has drained, and ends those drains on time. Drains by
//! anyone else are left alone.

use std::collections::BTreeMap;
use std::time::Duration;

use convoy_client::JobsClient;
use convoy_common::ids::NodeId;
use convoy_output::eprint_line;
use futures::future::join_all;
use tokio::time::Instant;

/// The delay before another attempt to end a drain.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// When each drain ends.
#[derive(Debug, Default)]
pub(super) struct Drains(BTreeMap<NodeId, Instant>);

impl Drains {
    pub(super) fn insert(&mut self, node: &NodeId, duration_ms: u64) {
        let end = Instant::now() + Duration::from_millis(duration_ms);
        self.0.insert(node.clone(), end);
    }

    /// Stops tracking a drain that has ended or was rejected.
    pub(super) fn remove(&mut self, node: &NodeId) {
        self.0.remove(node);
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.0.keys().cloned().collect()
    }

    /// Ends the drains that have expired. Failures are retried later.
    pub(super) async fn end_due(&mut self, jobs: &JobsClient) {
        let now = Instant::now();
        let due = self.0.iter().filter(|(_, end)| **end <= now);
        let due = due.map(|(node, _)| node.clone()).collect();
        for (node, _) in self.end(jobs, due).await {
            self.0.insert(node, Instant::now() + RETRY_DELAY);
        }
    }

    /// Ends all drains, and warns about nodes that stay drained.
    pub(super) async fn end_all(&mut self, jobs: &JobsClient) {
        for (node, reason) in self.end(jobs, self.nodes()).await {
            eprint_line(format_args!(
                "node {node} stays drained: {reason}; run `convoy drain {node} --undo` to put it \
                 back in service"
            ));
        }
    }

    /// Ends the drains of `nodes`; returns the failed nodes and their errors.
    async fn end(&mut self, jobs: &JobsClient, nodes: Vec<NodeId>) -> Vec<(NodeId, String)> {
        let requests = nodes.into_iter().map(async |node| {
            let result = jobs.drain_node(&node, None).await;
            (node, result)
        });
        let mut failed = Vec::new();
        for (node, result) in join_all(requests).await {
            match result {
                Ok(()) => self.remove(&node),
                Err(error) => failed.push((node, error.to_string())),
            }
        }
        failed
    }
}
