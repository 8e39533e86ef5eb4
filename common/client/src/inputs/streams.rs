//! Between gRPC streams and the threads that read and write disks; for both ends of a transfer.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread;

use convoy_inputs::{
    BATCH_BYTES, Batch, Claim, Digest, InputError, Intake, MAX_LIST_BYTES, PinnedFiles, Progress,
    Span, Wanted,
};
use convoy_proto::v1;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{STALL_TIMEOUT, TransferError, stall};

/// On their way unread: fills 1 Gbit/s over 60 ms.
pub const WINDOW_BYTES: u32 = 8 << 20;
/// Batches between a disk and the network.
const QUEUED_BATCHES: usize = 4;

/// Starts `work` on a thread of its own. Unlike one of the runtime's, that does not keep the
/// process from ending when a file server hangs.
pub fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> + Send + 'static {
    let (done, result) = oneshot::channel();
    thread::spawn(move || drop(done.send(catch_unwind(AssertUnwindSafe(work)))));
    async {
        let result = result.await.expect("the thread always answers");
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// The `wanted` files, read as fast as they are taken.
pub fn batches(files: Arc<PinnedFiles>, wanted: Wanted) -> ReceiverStream<v1::FileBatch> {
    let (sender, batches) = mpsc::channel(QUEUED_BATCHES);
    let span = |span: Span| v1::FileSpan {
        index: span.index,
        offset: span.offset,
        bytes: span.bytes,
    };
    thread::spawn(move || {
        files.send(&wanted, |batch| {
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

/// Writes what `batches` bring of the `wanted` files into `claim`.
///
/// # Errors
/// If they break off or can't be written; what has arrived stays.
pub async fn receive(
    mut batches: Streaming<v1::FileBatch>,
    claim: &Arc<Claim>,
    files: &Arc<PinnedFiles>,
    wanted: Wanted,
    progress: &Arc<Progress>,
) -> Result<(), TransferError> {
    let (sender, mut queue) = mpsc::channel(QUEUED_BATCHES);
    let (claim, files, progress) = (Arc::clone(claim), Arc::clone(files), Arc::clone(progress));
    let written = on_thread(move || {
        let batches = std::iter::from_fn(|| queue.blocking_recv());
        Intake::new(&claim)?.receive(files.list(), wanted, batches, &progress)
    });
    let span = |span: v1::FileSpan| Span {
        index: span.index,
        offset: span.offset,
        bytes: span.bytes,
    };
    let received = async move {
        while let Some(batch) = next(&mut batches).await? {
            let (spans, data) = (batch.spans.into_iter().map(span).collect(), batch.data);
            if sender.send(Batch { spans, data }).await.is_err() {
                // The writer says why it takes no more.
                break;
            }
        }
        Ok(())
    };
    let received = received.await;
    written.await?;
    received
}

/// The `bytes` of `owner`, in messages.
pub fn parts<T: Send + 'static>(
    owner: T,
    bytes: fn(&T) -> &[u8],
) -> impl Stream<Item = v1::InputBytes> + Send + 'static {
    tokio_stream::iter((0..).map_while(move |number| {
        let bytes = bytes(&owner).chunks(BATCH_BYTES).nth(number)?.to_vec();
        Some(v1::InputBytes { bytes })
    }))
}

/// What [`parts`] sent.
///
/// # Errors
/// If they break off, or are more than any list.
pub async fn collect(
    mut parts: Streaming<v1::InputBytes>,
    progress: &Progress,
) -> Result<Vec<u8>, TransferError> {
    let mut bytes = Vec::new();
    while let Some(part) = next(&mut parts).await? {
        if (bytes.len() + part.bytes.len()) as u64 > MAX_LIST_BYTES {
            return Err(InputError::TooManyFiles.into());
        }
        bytes.extend_from_slice(&part.bytes);
        progress.advance(0)?;
    }
    Ok(bytes)
}

/// As it travels.
#[must_use]
pub fn wanted_files(id: Digest, wanted: &Wanted) -> v1::WantedFiles {
    let (bitmap, offsets) = wanted.to_bitmap();
    v1::WantedFiles {
        id: id.0.to_vec(),
        bitmap,
        offsets,
    }
}

async fn next<T>(stream: &mut Streaming<T>) -> Result<Option<T>, TransferError> {
    Ok(timeout(STALL_TIMEOUT, stream.message())
        .await
        .map_err(|_| stall())??)
}
