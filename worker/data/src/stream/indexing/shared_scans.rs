//! Spreads the work of *scanning* shards (reading tar or Parquet files to build their indexes) over
//! the node that lists a job's streamed data and its peer nodes.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use convoy_inputs::{ContentId, ObjectWriter, parallel_map};
use convoy_stores::RemoteFile;

use super::scans::{IndexPeer, ScanStore, ScanTask, scan};
use super::{Indexer, store};
use crate::files::locked;
use crate::images::ImagesError;
use crate::stream::shard_index::ShardIndex;

/// The number of scans that run concurrently on one node.
const SCANS_PER_NODE: usize = 16;

/// Limits the concurrent scans over all nodes, because each takes a thread on this node.
const MAX_SCANS: usize = 1_024;

pub(super) struct SharedScans<'a> {
    indexer: &'a Indexer<'a>,
    writer: &'a ObjectWriter<'a>,
    stored: ScanStore<'a>,
    peers: Vec<Peer<'a>>,
    /// A local scan holds one of these locks, which limits local scans even if all peers fail.
    permits: [Mutex<()>; SCANS_PER_NODE],
}

struct Peer<'a> {
    node: &'a IndexPeer,
    /// Set once the peer has failed to find or store a scan. It gets no more such requests, since
    /// each could cost a timeout.
    has_failed: AtomicBool,
}

impl<'a> SharedScans<'a> {
    pub(super) fn new(
        indexer: &'a Indexer<'a>,
        writer: &'a ObjectWriter<'a>,
    ) -> Result<Self, ImagesError> {
        let peer = |node| Peer {
            node,
            has_failed: AtomicBool::new(false),
        };
        Ok(Self {
            indexer,
            writer,
            stored: ScanStore::open(writer.store(), indexer.address, indexer.options.kind)?,
            peers: indexer.options.peers.iter().map(peer).collect(),
            permits: Default::default(),
        })
    }

    /// Stores an index for each shard. Scans only those that no node has scanned.
    pub(super) fn index_all(&self, shards: &[&RemoteFile]) -> Result<Vec<ContentId>, ImagesError> {
        // First collect the scans that this node or a peer already has.
        let found = parallel_map(SCANS_PER_NODE, shards.len(), |number| {
            self.indexer.disk.progress().advance(0)?;
            let json = self.find(shards[number]);
            json.map(|json| self.accept(shards[number], &json))
                .transpose()
        })?;
        // `turns` is a queue of free scan slots, each belonging to a peer or to this node (`None`).
        // A thread takes a slot and returns it when its scan is done, so faster nodes scan more.
        let scanners = self.peers.iter().map(|peer| peer.node);
        let nodes = scanners
            .filter(|node| node.can_scan)
            .map(Some)
            .chain([None]);
        let threads = (nodes.clone().count() * SCANS_PER_NODE).min(MAX_SCANS);
        let turns = Mutex::new(VecDeque::from_iter(nodes.cycle().take(threads)));
        parallel_map(threads, shards.len(), |number| {
            if let Some(content) = found[number] {
                return Ok(content);
            }
            let shard = shards[number];
            let peer = locked(&turns).pop_front().flatten();
            let json =
                peer.and_then(|peer| (peer.send)(self.indexer.address, shard, ScanTask::Scan));
            // Scan here if the slot is this node's, or if the peer failed.
            let json = match json.filter(|json| self.is_whole(shard, json)) {
                Some(json) => json,
                None => self.scan_locally(shard, number)?,
            };
            locked(&turns).push_back(peer);
            self.accept(shard, &json)
        })
    }

    /// Like [`Self::index_all`] for a single shard, but returns the parsed index.
    pub(super) fn index_one(&self, shard: &RemoteFile) -> Result<ShardIndex, ImagesError> {
        let json = match self.find(shard) {
            Some(json) => json,
            None => self.scan_locally(shard, 0)?,
        };
        self.accept(shard, &json)?;
        ShardIndex::parse(&self.indexer.name(shard), &json)
    }

    fn find(&self, shard: &RemoteFile) -> Option<Vec<u8>> {
        self.stored.find(shard).or_else(|| {
            let peers = self.peers.iter();
            let mut replies = peers.filter_map(|peer| self.ask(peer, shard, ScanTask::Find));
            replies.find(|json| self.is_whole(shard, json))
        })
    }

    /// Scans `shard` on this node, and asks one peer to keep a copy of the result. `number` only
    /// selects the permit.
    fn scan_locally(&self, shard: &RemoteFile, number: usize) -> Result<Vec<u8>, ImagesError> {
        let permit = locked(&self.permits[number % SCANS_PER_NODE]);
        let json = scan(
            &self.indexer.listing.remote,
            shard,
            self.indexer.options.kind,
            self.indexer.disk.progress(),
        )?;
        drop(permit);
        for peer in self.peers.iter().filter(|peer| peer.node.can_scan) {
            if self.ask(peer, shard, ScanTask::Store(&json)).is_some() {
                break;
            }
        }
        Ok(json)
    }

    fn ask(&self, peer: &Peer<'_>, shard: &RemoteFile, task: ScanTask<'_>) -> Option<Vec<u8>> {
        if peer.has_failed.load(Ordering::Relaxed) {
            return None;
        }
        let reply = (peer.node.send)(self.indexer.address, shard, task);
        peer.has_failed.fetch_or(reply.is_none(), Ordering::Relaxed);
        reply
    }

    /// Whether `json` is a complete index. A peer that is shutting down may send a truncated one.
    fn is_whole(&self, shard: &RemoteFile, json: &[u8]) -> bool {
        ShardIndex::parse(&self.indexer.name(shard), json).is_ok()
    }

    fn accept(&self, shard: &RemoteFile, json: &[u8]) -> Result<ContentId, ImagesError> {
        let content = store(self.writer, json)?;
        self.stored.remember(shard, content);
        self.indexer
            .disk
            .progress()
            .advance(shard.bytes.unwrap_or(0))?;
        Ok(content)
    }
}
