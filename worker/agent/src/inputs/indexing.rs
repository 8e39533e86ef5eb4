//! Spreads the indexing of a streamed dataset over several nodes. A *scan* reads one shard file
//! from the object store to list its samples. The node that *pins* the job's data (fixes its file
//! list) asks its peers to scan shards, or to return scans that they have stored. If a peer fails
//! in any way, the pinning node scans the shard itself, and reports any error from its own attempt.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use convoy_client::inputs::{RemoteStore, run_on_thread, stream_chunks};
use convoy_common::inputs::{InputKind, InputSource, JobInputOrder};
use convoy_common::limits::MAX_MESSAGE_BYTES;
use convoy_data::stream::{IndexKind, IndexPeer, ScanStore, ScanTask, SendToPeer};
use convoy_inputs::Progress;
use convoy_proto::v1;
use convoy_stores::{RemoteFile, redacted, relative_name, retry_reason};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::members::Trust;
use super::{Inputs, StagingTask};
use crate::errors::error_text;

/// The scans that this node runs for others at once. It is enough for two nodes that pin data at
/// the same time. Each scan holds one response of the object store in memory.
pub(super) const MAX_SCANS: usize = 32;

/// The largest scan that is sent to a peer for storage, about 30,000 samples. It must fit into one
/// message together with the spec.
const MAX_SENT_SCAN_BYTES: usize = MAX_MESSAGE_BYTES / 4 * 3;

const PROGRESS_PERIOD: Duration = Duration::from_millis(250);

/// How long a peer waits for an unavailable object store before it leaves the scan to the pinning
/// node.
const MAX_STORE_WAIT: Duration = Duration::from_secs(5);

pub(super) type IndexStream = ReceiverStream<Result<v1::InputBytes, Status>>;

impl Inputs {
    /// The peers to ask: first the nodes that `order` assigns to scan, then its other sources,
    /// which are asked only for scans that they already have.
    pub(super) fn index_peers(
        &self,
        order: &JobInputOrder,
        spec_json: &str,
        progress: &Arc<Progress>,
    ) -> Vec<IndexPeer> {
        let is_other =
            |source: &&InputSource| source.node != self.node && !order.index_peers.contains(source);
        let others = order.sources.iter().filter(is_other);
        let peer = |source: &InputSource| IndexPeer {
            can_scan: order.index_peers.contains(source),
            send: self.sender_to(source, spec_json, progress),
        };
        order.index_peers.iter().chain(others).map(peer).collect()
    }

    /// Returns a blocking function that sends one task to the peer `source`, and returns the peer's
    /// reply or `None` on any failure. It connects on first use. The peer's progress is added to
    /// `progress`.
    fn sender_to(
        &self,
        source: &InputSource,
        spec_json: &str,
        progress: &Arc<Progress>,
    ) -> Arc<SendToPeer> {
        let (runtime, spec_json) = (Handle::current(), spec_json.to_owned());
        let endpoints = self.context.endpoints.clone();
        let shared = Arc::new((
            source.clone(),
            endpoints,
            OnceCell::new(),
            Arc::clone(progress),
        ));
        Arc::new(
            move |address: &Path, shard: &RemoteFile, task: ScanTask<'_>| {
                let scan = match task {
                    // A scan that is too large for a message is not sent, which is not a failure.
                    ScanTask::Store(scan) if scan.len() > MAX_SENT_SCAN_BYTES => {
                        return Some(Vec::new());
                    }
                    ScanTask::Store(scan) => scan.to_vec(),
                    ScanTask::Find | ScanTask::Scan => Vec::new(),
                };
                let request = v1::IndexRequest {
                    spec_json: spec_json.clone(),
                    address: address.to_string_lossy().into_owned(),
                    name: shard.name.clone(),
                    bytes: shard.bytes,
                    version: shard.version.clone(),
                    stored_only: task == ScanTask::Find,
                    scan,
                };
                let (shared, (sender, reply)) = (Arc::clone(&shared), oneshot::channel());
                runtime.spawn(async move {
                    let (source, endpoints, store, progress) = &*shared;
                    // After a failure `sender` is dropped, so the caller gets `None`.
                    let connect = || RemoteStore::connect(source, endpoints);
                    if let Ok(store) = store.get_or_init(connect).await {
                        match store.index(request, progress).await {
                            Ok(index) => drop(sender.send(index)),
                            Err(error) => {
                                tracing::info!(node = %source.node, %error, "a scan failed")
                            }
                        }
                    }
                });
                reply.blocking_recv().ok()
            },
        )
    }

    /// Answers the RPC `Index`. Cancels the scan if the caller disconnects.
    pub(super) fn serve_index(
        self: &Arc<Self>,
        request: v1::IndexRequest,
        caller: Trust,
        permit: OwnedSemaphorePermit,
    ) -> IndexStream {
        let (inputs, task) = (Arc::clone(self), StagingTask::default());
        let address = redacted(&request.address);
        let progress = Arc::clone(&task.progress);
        let scan = run_on_thread(move || {
            let _permit = permit;
            inputs.scan_shard(request, caller, &progress)
        });
        let (sender, parts) = mpsc::channel(1);
        tokio::spawn(async move {
            if let Err(error) = send_index(scan, &address, task, &sender).await {
                let status = Status::failed_precondition(error_text(&error));
                let _ = sender.send(Err(status)).await;
            }
        });
        ReceiverStream::new(parts)
    }

    fn scan_shard(
        &self,
        request: v1::IndexRequest,
        caller: Trust,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<Vec<u8>> {
        let (trust, json) = caller.unmark(&request.spec_json);
        let spec = self.context.unresolved_spec(&json)?;
        let spec = self.authorize_input(&spec, InputKind::Data, trust)?;
        let address = PathBuf::from(request.address);
        let is_streamed = spec.streaming().is_some() && spec.data_locations().contains(&address);
        let data = self.data_source(&spec).filter(|_| is_streamed);
        let data = data.context("the requested URL is not part of the job's streamed data")?;
        let shard = RemoteFile {
            name: relative_name(&request.name)?,
            bytes: request.bytes,
            version: request.version,
        };
        let task = if !request.scan.is_empty() {
            ScanTask::Store(&request.scan)
        } else if request.stored_only {
            ScanTask::Find
        } else {
            tracing::info!(
                shard = shard.name,
                "indexing a dataset shard for another node"
            );
            ScanTask::Scan
        };
        let scans = ScanStore::open(self.store(), &address, IndexKind::from_spec(&spec))?;
        Ok(scans.serve(&shard, task, &data.environment(), progress)?)
    }
}

/// Waits for `scan` and streams its result. Until then, an empty message tells the caller whenever
/// the scan has made progress.
async fn send_index(
    scan: impl Future<Output = anyhow::Result<Vec<u8>>>,
    address: &str,
    task: StagingTask,
    sender: &mpsc::Sender<Result<v1::InputBytes, Status>>,
) -> anyhow::Result<()> {
    let (mut scan, mut last_ticks, mut last_read) = (pin!(scan), 0, Instant::now());
    let index = loop {
        if let Ok(index) = timeout(PROGRESS_PERIOD, &mut scan).await {
            break index?;
        }
        // `last_read` is the last time at which no request to the object store was being retried.
        if retry_reason(address).is_none() {
            last_read = Instant::now();
        }
        ensure!(
            last_read.elapsed() < MAX_STORE_WAIT,
            "timed out waiting for the object store"
        );
        ensure!(!sender.is_closed(), "the requesting node disconnected");
        let ticks = task.progress.ticks();
        if std::mem::replace(&mut last_ticks, ticks) != ticks {
            let _ = sender.try_send(Ok(v1::InputBytes::default()));
        }
    };
    let mut parts = pin!(stream_chunks(index, Vec::as_slice));
    while let Some(part) = parts.next().await {
        sender.send(Ok(part)).await?;
    }
    Ok(())
}
