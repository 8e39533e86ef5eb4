//! A background task that polls the status of nodes and coordinators during a chaos run.

use std::time::Duration;

use convoy_client::{Caller, CoordinatorsClient, JobsClient};
use convoy_proto::v1;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::timeline::UnixMicros;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct ClusterSample {
    pub(super) at: UnixMicros,
    pub(super) nodes: Vec<v1::NodeView>,
    pub(super) coordinators: v1::StatusReply,
}

/// Samples the cluster until the receiver is dropped.
pub(super) fn watch_cluster(caller: &Caller) -> mpsc::Receiver<ClusterSample> {
    let jobs = JobsClient::new(caller.with_new_client_id());
    let coordinators = CoordinatorsClient::new(caller.with_new_client_id());
    let (sender, samples) = mpsc::channel(1);
    tokio::spawn(async move {
        while !sender.is_closed() {
            // Skip the sample on errors, as when there is no leader.
            if let (Ok(nodes), Ok(coordinators)) =
                (jobs.list_nodes().await, coordinators.status().await)
            {
                let sample = ClusterSample {
                    at: UnixMicros::now(),
                    nodes,
                    coordinators,
                };
                if sender.send(sample).await.is_err() {
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    });
    samples
}
