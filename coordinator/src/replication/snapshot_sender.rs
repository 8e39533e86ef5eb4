//! Streams a snapshot to a follower: first the Raft message that announces it, then the content in
//! pieces, then the total length.

use std::io::Read;

use bytes::Bytes;
use convoy_consensus::SnapshotToSend;
use convoy_journal::{RealDisk, SnapshotMeta, Snapshots};
use convoy_proto::raft::v1;
use convoy_proto::raft::v1::snapshot_piece::Piece;
use convoy_wire::sources::with_sources;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::dial::dial;
use super::outbox::TransportContext;
use super::request::DriverRequest;

/// Bytes of one piece; gRPC's own limit is 4 MiB.
const PIECE_BYTES: usize = 1 << 20;

/// Limit on pieces that have been read but not sent.
const MAX_BUFFERED_PIECES: usize = 2;

/// Sends the snapshot and reports the outcome to the driver.
pub(super) async fn send_snapshot(
    transport: TransportContext,
    snapshots: Snapshots<RealDisk>,
    snapshot: SnapshotToSend,
) {
    let (to, index) = (snapshot.to, snapshot.meta.index);
    tracing::info!(%to, index, "sends a snapshot");
    let result = stream_snapshot(&transport, snapshots, snapshot).await;
    match &result {
        Ok(()) => tracing::info!(%to, index, "snapshot is in place"),
        Err(reason) => {
            tracing::warn!(%to, index, reason, "could not send a snapshot of the cluster state to another coordinator")
        }
    }
    let is_installed = result.is_ok();
    // The driver may have stopped.
    let _ = transport
        .requests
        .send(DriverRequest::SnapshotSent { to, is_installed })
        .await;
}

async fn stream_snapshot(
    transport: &TransportContext,
    snapshots: Snapshots<RealDisk>,
    snapshot: SnapshotToSend,
) -> Result<(), String> {
    let SnapshotToSend { to, meta, message } = snapshot;
    let address = transport.addresses.borrow().get(to).cloned();
    let address = address.ok_or_else(|| "its address is not known".to_owned())?;
    let mut client = dial(&address, &transport.credentials).await?;
    let (pieces, receiver) = mpsc::channel(MAX_BUFFERED_PIECES);
    let read_task =
        tokio::task::spawn_blocking(move || read_pieces(&snapshots, &meta, message, &pieces));
    let installed = client.install(ReceiverStream::new(receiver)).await;
    // Prefer a read error: it is more informative than the stream error that it causes.
    match read_task.await {
        Ok(Err(ReadError::Failed(reason))) => return Err(reason),
        Ok(Ok(()) | Err(ReadError::StreamClosed)) => {}
        Err(error) => return Err(with_sources(&error)),
    }
    let installed = installed.map(|_| ());
    installed.map_err(|status| status.message().to_owned())
}

enum ReadError {
    StreamClosed,
    Failed(String),
}

fn read_pieces(
    snapshots: &Snapshots<RealDisk>,
    meta: &SnapshotMeta,
    message: v1::RaftMessage,
    pieces: &mpsc::Sender<v1::SnapshotPiece>,
) -> Result<(), ReadError> {
    let send_piece = |piece: Piece| {
        let piece = v1::SnapshotPiece { piece: Some(piece) };
        pieces
            .blocking_send(piece)
            .map_err(|_| ReadError::StreamClosed)
    };
    let mut reader = snapshots
        .reader(meta)
        .map_err(|error| ReadError::Failed(error.to_string()))?;
    send_piece(Piece::Message(message))?;
    let mut content_bytes = 0;
    loop {
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        let bytes_read = reader
            .by_ref()
            .take(PIECE_BYTES as u64)
            .read_to_end(&mut piece)
            .map_err(|error| ReadError::Failed(error.to_string()))?;
        if bytes_read == 0 {
            return send_piece(Piece::ContentBytes(content_bytes));
        }
        content_bytes += bytes_read as u64;
        send_piece(Piece::Content(Bytes::from(piece)))?;
    }
}
