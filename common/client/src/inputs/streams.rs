//! Moves data between gRPC streams and the threads that do disk I/O, on both ends of the transfer
//! of a job's input (its code, weights or data) to or from a node.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread;

use convoy_inputs::{
    BATCH_BYTES, Batch, Claim, Digest, InputError, MAX_LIST_BYTES, MissingFiles, ObjectWriter,
    PinnedFiles, Progress, Span,
};
use convoy_proto::v1;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{RemoteStore, STALL_TIMEOUT, TransferError, call_with_timeout, stall_error};

/// The HTTP/2 flow control window: saturates 1 Gbit/s at a round trip of 60 ms.
pub const WINDOW_BYTES: u32 = 8 << 20;
/// The number of batches buffered between the disk and the network.
const QUEUED_BATCHES: usize = 4;

impl RemoteStore {
    /// Asks the node to scan a shard of streamed data, and returns its index.
    ///
    /// # Errors
    /// If the node is busy, can't read the shard, or stalls.
    pub async fn index(
        &self,
        request: v1::IndexRequest,
        progress: &Progress,
    ) -> Result<Vec<u8>, TransferError> {
        let parts = call_with_timeout(STALL_TIMEOUT, self.stub.clone().index(request)).await?;
        collect_chunks(parts, progress).await
    }
}

/// Runs `work` on a new thread. Unlike tokio's blocking pool, such a thread does not block process
/// exit when a file server hangs.
pub fn run_on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> + Send + 'static {
    let (sender, result) = oneshot::channel();
    thread::spawn(move || drop(sender.send(catch_unwind(AssertUnwindSafe(work)))));
    async {
        let result = result.await.expect("the thread always answers");
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Streams `missing_files` from disk, with backpressure.
pub fn stream_batches(
    files: Arc<PinnedFiles>,
    missing_files: MissingFiles,
) -> ReceiverStream<v1::FileBatch> {
    let (sender, batches) = mpsc::channel(QUEUED_BATCHES);
    let span = |span: Span| v1::FileSpan {
        index: span.index,
        offset: span.offset,
        bytes: span.bytes,
    };
    thread::spawn(move || {
        files.send(&missing_files, |batch| {
            let batch = v1::FileBatch {
                id: Vec::new(),
                spans: batch.spans.into_iter().map(span).collect(),
                data: batch.data,
            };
            sender.blocking_send(batch).is_ok()
        });
    });
    ReceiverStream::new(batches)
}

/// Writes incoming batches of `missing_files` into `claim`.
///
/// # Errors
/// If the stream breaks or a write fails. Data already received is kept.
pub async fn receive(
    mut batches: Streaming<v1::FileBatch>,
    claim: &Arc<Claim>,
    files: &Arc<PinnedFiles>,
    missing_files: MissingFiles,
    progress: &Arc<Progress>,
) -> Result<(), TransferError> {
    let (sender, mut queue) = mpsc::channel(QUEUED_BATCHES);
    let (claim, files, progress) = (Arc::clone(claim), Arc::clone(files), Arc::clone(progress));
    let written = run_on_thread(move || {
        let batches = std::iter::from_fn(|| queue.blocking_recv());
        ObjectWriter::new(&claim)?.receive(files.list(), missing_files, batches, &progress)
    });
    let span = |span: v1::FileSpan| Span {
        index: span.index,
        offset: span.offset,
        bytes: span.bytes,
    };
    let received = async move {
        while let Some(batch) = next_message(&mut batches).await? {
            let (spans, data) = (batch.spans.into_iter().map(span).collect(), batch.data);
            if sender.send(Batch { spans, data }).await.is_err() {
                // The writer has stopped; its error is returned below.
                break;
            }
        }
        Ok(())
    };
    // When this future ends it drops `sender`, which lets the writer finish. The writer's error
    // takes precedence over that of the stream.
    let received = received.await;
    written.await?;
    received
}

/// Splits `bytes(&owner)` into messages. The stream keeps `owner` alive, so that a large buffer
/// need not be copied first.
pub fn stream_chunks<T: Send + 'static>(
    owner: T,
    bytes: fn(&T) -> &[u8],
) -> impl Stream<Item = v1::InputBytes> + Send + 'static {
    tokio_stream::iter((0..).map_while(move |number| {
        let bytes = bytes(&owner).chunks(BATCH_BYTES).nth(number)?.to_vec();
        Some(v1::InputBytes { bytes })
    }))
}

/// Reassembles the bytes sent by [`stream_chunks`].
///
/// # Errors
/// If the stream breaks or exceeds the maximum size of a file list.
pub async fn collect_chunks(
    mut parts: Streaming<v1::InputBytes>,
    progress: &Progress,
) -> Result<Vec<u8>, TransferError> {
    let mut bytes = Vec::new();
    while let Some(part) = next_message(&mut parts).await? {
        if (bytes.len() + part.bytes.len()) as u64 > MAX_LIST_BYTES {
            return Err(InputError::TooManyFiles.into());
        }
        bytes.extend_from_slice(&part.bytes);
        // Count the part as activity without adding bytes, and fail if the work was cancelled.
        progress.advance(0)?;
    }
    Ok(bytes)
}

#[must_use]
pub fn wanted_to_proto(id: Digest, missing_files: &MissingFiles) -> v1::WantedFiles {
    let (bitmap, offsets) = missing_files.to_bitmap();
    v1::WantedFiles {
        id: id.0.to_vec(),
        bitmap,
        offsets,
    }
}

async fn next_message<T>(stream: &mut Streaming<T>) -> Result<Option<T>, TransferError> {
    Ok(timeout(STALL_TIMEOUT, stream.message())
        .await
        .map_err(|_| stall_error())??)
}
