//! The nodes that a submission talks to.

use std::time::{Duration, Instant};

use convoy_client::inputs::RemoteStore;
use convoy_client::{AccountsClient, Caller, JobsClient};
use convoy_common::inputs::{Digest, InputKind, InputSource};
use convoy_common::limits::MAX_INPUT_SOURCES;
use convoy_inputs::digest_of;
use convoy_proto::v1;
use futures::future::join_all;
use tokio::time::sleep;

use super::upload::SETTLE_TIMEOUT;

/// Between two looks at nodes that have only just joined.
const SETTLE_PAUSE: Duration = Duration::from_millis(100);

/// Some nodes of a cluster, always in the same order for one data set: an upload then resumes
/// where it was, and a new version meets the files of the old one.
pub(super) struct Nodes<'a> {
    caller: &'a Caller,
    key: Digest,
    stores: Vec<RemoteStore>,
    /// Those that were tried in vain, each with why.
    unreached: Vec<String>,
    /// A live node for which a job can't pin an upload.
    outdated: Option<String>,
    /// Whether a node answered that it has no store.
    has_old_agent: bool,
    /// Whether a node has no address for its store: it is old, or the cluster has only just begun.
    lacks_address: bool,
    /// Whether some node of the cluster reports a GPU.
    has_gpus: bool,
}

impl<'a> Nodes<'a> {
    /// `key` names the data set. Waits a moment for a node that has only just joined, or just found
    /// a new leader: until it has reported on its store, it looks like one that takes no uploads.
    pub(super) async fn connect(caller: &'a Caller, key: Digest) -> anyhow::Result<Self> {
        let began = Instant::now();
        let mut nodes = Self::as_they_are(caller, key).await?;
        while nodes.may_settle() && began.elapsed() < SETTLE_TIMEOUT {
            sleep(SETTLE_PAUSE).await;
            nodes.reconnect().await?;
        }
        Ok(nodes)
    }

    fn may_settle(&self) -> bool {
        let has_nodes = self.outdated.is_some() || !self.unreached.is_empty();
        has_nodes && !self.has_old_agent && !self.all_take_uploads()
    }

    async fn as_they_are(caller: &'a Caller, key: Digest) -> anyhow::Result<Self> {
        let mut nodes = JobsClient::new(caller.clone()).list_nodes().await?;
        let mut loads = nodes.iter().filter_map(|node| node.load.as_ref());
        let has_gpus = loads.any(|load| !load.devices.is_empty());
        nodes.retain(|node| node.lost.is_none());
        // One without a session has just been killed, or looks for a new leader.
        let outdated = nodes
            .iter()
            .find(|node| node.silent_ms.is_some() && !node.takes_uploads);
        let outdated = outdated.map(|node| node.node_id.clone());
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
            unreached: Vec::new(),
            outdated,
            has_old_agent: false,
            lacks_address: false,
            has_gpus,
        };
        for (store, InputSource { node, address }) in join_all(sources.map(connect)).await {
            match store {
                Ok(store) => nodes.stores.push(store),
                Err(error) => {
                    nodes.lacks_address |= address.is_empty();
                    nodes.has_old_agent |= !address.is_empty() && !error.is_transient();
                    nodes.unreached.push(format!("node {node}: {error}"));
                }
            }
        }
        Ok(nodes)
    }

    /// Lists and connects anew.
    pub(super) async fn reconnect(&mut self) -> anyhow::Result<()> {
        *self = Self::as_they_are(self.caller, self.key).await?;
        Ok(())
    }

    /// Those that answered.
    pub(super) fn stores(&self) -> &[RemoteStore] {
        &self.stores
    }

    pub(super) fn has_gpus(&self) -> bool {
        self.has_gpus
    }

    /// Whether no node is too old to be asked what it has.
    pub(super) fn all_answer(&self) -> bool {
        !self.has_old_agent && !self.lacks_address
    }

    /// Whether there are nodes to upload to, and a job with uploads can run on all.
    pub(super) fn all_take_uploads(&self) -> bool {
        !self.stores.is_empty() && self.outdated.is_none() && self.all_answer()
    }

    /// Why not all take uploads, or answer.
    pub(super) fn trouble(&self) -> String {
        match (&self.outdated, self.unreached.first()) {
            (Some(node), _) => format!(
                "node {node} takes no uploads; start and upgrade all coordinators, and upgrade its agent"
            ),
            (None, Some(why)) => format!("not every node can be asked ({why})"),
            (None, None) => "the cluster has no live node; start an agent".to_owned(),
        }
    }

    /// What the first `count` nodes say about an input of a spec, as far as they answer in time.
    pub(super) async fn find(
        &self,
        spec_json: &str,
        kind: InputKind,
        count: usize,
        limit: Duration,
    ) -> Vec<(RemoteStore, v1::FindReply)> {
        let find = async |store: &RemoteStore| {
            let answer = store.find(spec_json, kind, limit).await.ok()?;
            Some((store.clone(), answer))
        };
        let answers = join_all(self.stores.iter().take(count).map(find)).await;
        answers.into_iter().flatten().collect()
    }
}

fn source(node: v1::NodeView) -> Option<InputSource> {
    Some(InputSource {
        node: node.node_id.try_into().ok()?,
        address: node.copies_address,
    })
}
