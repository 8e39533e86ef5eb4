//! Selects and connects to the nodes whose input stores a job submission queries and uploads to.

use std::time::{Duration, Instant};

use convoy_client::inputs::RemoteStore;
use convoy_client::{AccountsClient, Caller, JobsClient};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::inputs::{Digest, InputKind, InputSource};
use convoy_common::limits::MAX_INPUT_SOURCES;
use convoy_inputs::digest_of;
use convoy_proto::v1;
use futures::future::join_all;
use tokio::time::sleep;

/// How long to wait for a cluster that has just started or elected a leader.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check again on nodes that have only just joined.
const SETTLE_POLL_PERIOD: Duration = Duration::from_millis(100);

/// A subset of the cluster's nodes, in an order that is stable for a given dataset. An interrupted
/// upload thus resumes on the same nodes, and a new version can reuse the old one's files.
pub(super) struct UploadNodes<'a> {
    caller: &'a Caller,
    key: Digest,
    stores: Vec<RemoteStore>,
    /// One message for each node that could not be reached.
    connect_errors: Vec<String>,
    /// The id of a live node that has not reported on its store yet, if any.
    unreported: Option<String>,
    /// Whether a node has refused the connection for good, so that waiting does not help.
    has_refusal: bool,
    /// Whether a node has no store address, because its agent can't listen on its `copy_port`.
    lacks_address: bool,
    /// Whether some node of the cluster reports a GPU.
    has_gpus: bool,
}

impl<'a> UploadNodes<'a> {
    /// `key` identifies the dataset. Waits briefly for nodes that have just joined or reconnected:
    /// until they report on their store, they appear not to accept uploads.
    pub(super) async fn connect(caller: &'a Caller, key: Digest) -> anyhow::Result<Self> {
        let started = Instant::now();
        let mut nodes = Self::connect_once(caller, key).await?;
        while nodes.may_become_ready() && started.elapsed() < SETTLE_TIMEOUT {
            sleep(SETTLE_POLL_PERIOD).await;
            nodes.reconnect().await?;
        }
        Ok(nodes)
    }

    /// Whether waiting could help: some node is not ready, and none has refused.
    fn may_become_ready(&self) -> bool {
        let has_unready_node = self.unreported.is_some() || !self.connect_errors.is_empty();
        has_unready_node && !self.has_refusal && !self.all_accept_uploads()
    }

    async fn connect_once(caller: &'a Caller, key: Digest) -> anyhow::Result<Self> {
        let mut nodes = JobsClient::new(caller.clone()).list_nodes().await?;
        let mut loads = nodes.iter().filter_map(|node| node.load.as_ref());
        let has_gpus = loads.any(|load| !load.devices.is_empty());
        nodes.retain(|node| node.lost.is_none());
        // Ignore nodes without a session (`silent_ms` is `None`): they were just killed, or are
        // searching for a new leader.
        let unreported = nodes
            .iter()
            .find(|node| node.silent_ms.is_some() && !node.takes_uploads);
        let unreported = unreported.map(|node| node.node_id.clone());
        // Nodes that are draining or withholding their slots come last. Hashing the dataset's key
        // with the node id gives each dataset its own stable order (rendezvous hashing).
        nodes.sort_by_cached_key(|node| {
            let rank = digest_of(&[&key.0, node.node_id.as_bytes()].concat());
            (node.drains.is_some(), node.withheld.is_some(), rank)
        });
        let sources = nodes.into_iter().take(MAX_INPUT_SOURCES).filter_map(source);
        let credentials = &AccountsClient::new(caller.clone())
            .node_credentials()
            .await?;
        let connect = async |source| {
            (
                RemoteStore::connect_or_tunnel(&source, caller, credentials).await,
                source,
            )
        };
        let mut nodes = Self {
            caller,
            key,
            stores: Vec::new(),
            connect_errors: Vec::new(),
            unreported,
            has_refusal: false,
            lacks_address: false,
            has_gpus,
        };
        for (store, InputSource { node, address }) in join_all(sources.map(connect)).await {
            match store {
                Ok(store) => nodes.stores.push(store),
                Err(error) => {
                    nodes.lacks_address |= address.is_empty();
                    nodes.has_refusal |= !address.is_empty() && !error.is_transient();
                    nodes.connect_errors.push(format!("node {node}: {error}"));
                }
            }
        }
        Ok(nodes)
    }

    /// Lists the nodes and connects again.
    pub(super) async fn reconnect(&mut self) -> anyhow::Result<()> {
        *self = Self::connect_once(self.caller, self.key).await?;
        Ok(())
    }

    /// The stores of the nodes that were reached.
    pub(super) fn stores(&self) -> &[RemoteStore] {
        &self.stores
    }

    pub(super) fn has_gpus(&self) -> bool {
        self.has_gpus
    }

    /// Whether every node can be queried for its files.
    pub(super) fn all_support_queries(&self) -> bool {
        !self.has_refusal && !self.lacks_address
    }

    /// Whether there are nodes to upload to, and every node can run a job with uploads.
    pub(super) fn all_accept_uploads(&self) -> bool {
        !self.stores.is_empty() && self.unreported.is_none() && self.all_support_queries()
    }

    /// Explains why not all nodes accept uploads or queries.
    pub(super) fn unavailable_reason(&self) -> Diagnostic {
        match (&self.unreported, self.connect_errors.first()) {
            (Some(node), _) => Diagnostic::error(
                Code::NODES_UNAVAILABLE,
                format!("node {node} does not accept uploads yet"),
            )
            .hint("try again, or look for the cause in the log of its agent"),
            (None, Some(reason)) => Diagnostic::error(
                Code::NODES_UNAVAILABLE,
                format!("not every node can be reached ({reason})"),
            ),
            (None, None) => Diagnostic::error(Code::NO_NODES, "the cluster has no live node")
                .hint("add a node with `convoy join`, or start the agent of one that has joined"),
        }
    }

    /// Asks the first `count` nodes to locate an input of the spec. Omits nodes that fail or time
    /// out.
    pub(super) async fn find(
        &self,
        spec_json: &str,
        kind: InputKind,
        count: usize,
        timeout: Duration,
    ) -> Vec<(RemoteStore, v1::FindReply)> {
        let find = async |store: &RemoteStore| {
            let reply = store.find(spec_json, kind, timeout).await.ok()?;
            Some((store.clone(), reply))
        };
        let replies = join_all(self.stores.iter().take(count).map(find)).await;
        replies.into_iter().flatten().collect()
    }
}

fn source(node: v1::NodeView) -> Option<InputSource> {
    Some(InputSource {
        node: node.node_id.try_into().ok()?,
        address: node.copies_address,
    })
}
