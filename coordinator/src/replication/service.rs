//! The gRPC service that receives Raft messages and snapshots from other coordinators.

use std::iter;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use convoy_consensus::ReplicaId;
use convoy_journal::{RealDisk, SnapshotMeta, Snapshots};
use convoy_proto::raft::v1;
use convoy_proto::raft::v1::raft_message::Body;
use convoy_proto::raft::v1::raft_server::Raft;
use convoy_proto::raft::v1::snapshot_piece::Piece;
use convoy_state_machine::replica::Replica;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request as Call, Response, Status, Streaming};

use super::directory::Directory;
use super::probe::has_exited;
use super::request::DriverRequest;
use super::snapshot_files;
use super::streams::{IncomingStreams, SenderId, StreamId};
use crate::leader::Event;

/// Limit on snapshot pieces waiting to be written.
const MAX_BUFFERED_PIECES: usize = 2;

/// How long to wait for a stream's first message, the introduction. A real coordinator sends it
/// along with the call, so only other senders hit this timeout.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest delivery: a full batch plus the message that exceeded the batch limit.
pub(crate) const MAX_DELIVERY_BYTES: usize = 16 << 20;

#[derive(Clone)]
pub(crate) struct RaftService {
    pub(super) cluster: u64,
    pub(super) requests: mpsc::Sender<DriverRequest>,
    pub(super) events: mpsc::Sender<Event>,
    pub(super) snapshots: Snapshots<RealDisk>,
    /// Allows one incoming snapshot at a time. A second, newer one is rejected and sent again
    /// later.
    pub(super) installing: Arc<Semaphore>,
    pub(super) streams: IncomingStreams,
    pub(super) directory: Directory,
    /// The minimum time without a message from the leader before an election starts.
    pub(super) election_timeout: Duration,
    /// Becomes true on shutdown, to close incoming streams, which would otherwise stay open.
    pub(super) stopping: watch::Receiver<bool>,
}

#[tonic::async_trait]
impl Raft for RaftService {
    type DeliverStream = ReceiverStream<Result<v1::Delivered, Status>>;

    async fn deliver(
        &self,
        call: Call<Streaming<v1::Delivery>>,
    ) -> Result<Response<Self::DeliverStream>, Status> {
        let (status_sender, responses) = mpsc::channel(1);
        let mut service = self.clone();
        let mut deliveries = call.into_inner();
        let (stream, first) = service.handshake(&mut deliveries).await?;
        // Respond before reading further, so that the sender knows that the handshake succeeded.
        tokio::spawn(async move {
            let result = service.forward_messages(first, deliveries).await;
            // `close` returns whether the sender has no newer stream, and so is disconnected.
            let lost = stream.filter(|stream| service.streams.close(*stream));
            if let Err(status) = result {
                // The sender may be gone.
                let _ = status_sender.send(Err(status)).await;
            }
            // End the response now, because the probe below may take an election timeout.
            drop(status_sender);
            if let Some(stream) = lost {
                service.on_connection_lost(stream).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(responses)))
    }

    async fn install(
        &self,
        call: Call<Streaming<v1::SnapshotPiece>>,
    ) -> Result<Response<v1::Installed>, Status> {
        let Ok(_permit) = self.installing.try_acquire() else {
            return Err(Status::resource_exhausted(
                "this coordinator is already receiving another snapshot",
            ));
        };
        let mut pieces = call.into_inner();
        let (meta, message) = self.parse_snapshot_header(pieces.message().await?)?;
        self.receive_snapshot(meta, pieces).await?;
        // Raft gets the message only now that the snapshot file is in place.
        let announcement = DriverRequest::Receive(vec![message]);
        self.requests
            .send(announcement)
            .await
            .map_err(|_| shutting_down())?;
        Ok(Response::new(v1::Installed {}))
    }
}

impl RaftService {
    /// Reads the first delivery and validates its introduction. Returns the stream's id, if it is
    /// tracked, and the delivery's messages.
    async fn handshake(
        &self,
        deliveries: &mut Streaming<v1::Delivery>,
    ) -> Result<(Option<StreamId>, Vec<v1::RaftMessage>), Status> {
        let timed_out = |_| {
            Status::deadline_exceeded(format!(
                "handshake timed out: the other coordinator did not identify itself within \
                 {INTRODUCTION_TIMEOUT:?}"
            ))
        };
        let first = timeout(INTRODUCTION_TIMEOUT, deliveries.message());
        let first = first.await.map_err(timed_out)??;
        let Some(v1::Delivery {
            introduction: Some(introduction),
            messages,
        }) = first
        else {
            return Err(malformed(
                "protocol error: a stream between coordinators must begin with a handshake message",
            ));
        };
        let replica = ReplicaId(introduction.replica);
        self.handle_introduction(introduction).await?;
        let first_message = messages.first().filter(|message| message.from == replica.0);
        let stream = first_message.and_then(|message| {
            // `birth` is the protobuf name for the id of the sender's data folder.
            let storage_id = message.birth;
            self.streams.open(SenderId {
                replica,
                storage_id,
            })
        });
        Ok((stream, messages))
    }

    /// Forwards messages to the driver until the stream ends.
    async fn forward_messages(
        &mut self,
        first: Vec<v1::RaftMessage>,
        mut deliveries: Streaming<v1::Delivery>,
    ) -> Result<(), Status> {
        let mut messages = first;
        loop {
            let received = self.requests.send(DriverRequest::Receive(messages)).await;
            received.map_err(|_| shutting_down())?;
            let delivery = tokio::select! {
                delivery = deliveries.message() => delivery?,
                _ = self.stopping.wait_for(|stopping| *stopping) => return Err(shutting_down()),
            };
            match delivery {
                None => return Ok(()),
                Some(delivery) if delivery.introduction.is_some() => {
                    return Err(malformed(
                        "protocol error: received a second handshake message in one stream \
                         between coordinators",
                    ));
                }
                Some(delivery) => messages = delivery.messages,
            }
        }
    }

    /// Notifies the driver if the leader's process has exited, so that it need not wait for the
    /// election timeout. Broken connections alone prove nothing: a live leader redials or times
    /// out. The probe uses the leader's known address, so an impostor that disconnects has no
    /// effect.
    async fn on_connection_lost(&self, stream: StreamId) {
        let SenderId {
            replica: from,
            storage_id,
        } = stream.from;
        if *self.stopping.borrow() || self.directory.leader() != Some(from) {
            return;
        }
        let Some(address) = self.directory.address_of(from) else {
            return;
        };
        // A result that arrives after the election timeout would be useless.
        if has_exited(&address, self.election_timeout).await {
            tracing::info!(leader = %from, %address, "the leader's process has ended");
            let lost = DriverRequest::ConnectionLost { from, storage_id };
            // The driver may have stopped.
            let _ = self.requests.send(lost).await;
        }
    }

    async fn handle_introduction(&self, introduction: v1::Introduction) -> Result<(), Status> {
        self.check_cluster(introduction.cluster)?;
        let id = ReplicaId(introduction.replica);
        let replica = replica_from_introduction(introduction);
        let sent = self.events.send(Event::Introduction { id, replica }).await;
        sent.map_err(|_| shutting_down())
    }

    fn check_cluster(&self, peer_cluster: u64) -> Result<(), Status> {
        let own_cluster = self.cluster;
        if peer_cluster == own_cluster {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "cluster name mismatch between two coordinators; set the same `cluster` in both \
             configurations, or correct the addresses in `peers` (name hashes: receiver \
             {own_cluster:016x}, sender {peer_cluster:016x})"
        )))
    }

    /// Validates the first piece of a snapshot and extracts the metadata.
    fn parse_snapshot_header(
        &self,
        first: Option<v1::SnapshotPiece>,
    ) -> Result<(SnapshotMeta, v1::RaftMessage), Status> {
        let Some(Piece::Message(message)) = first.and_then(|piece| piece.piece) else {
            return Err(malformed(
                "protocol error: a snapshot transfer must begin with a Raft message",
            ));
        };
        self.check_cluster(message.cluster)?;
        let own_id = self.directory.own_id().0;
        if message.to != own_id {
            let to = message.to;
            return Err(malformed(&format!(
                "received a snapshot for coordinator {to}, but this is coordinator {own_id}"
            )));
        }
        let Some(Body::InstallSnapshot(header)) = &message.body else {
            return Err(malformed(
                "protocol error: a snapshot transfer must begin with InstallSnapshot",
            ));
        };
        let meta = SnapshotMeta {
            index: header.index,
            term: header.term,
            voters: header.voters.clone(),
            learners: header.learners.clone(),
            voters_outgoing: header.voters_outgoing.clone(),
            learners_next: header.learners_next.clone(),
            auto_leave: header.auto_leave,
        };
        Ok((meta, message))
    }

    /// Writes the snapshot's content to disk and installs the file.
    async fn receive_snapshot(
        &self,
        meta: SnapshotMeta,
        mut pieces: Streaming<v1::SnapshotPiece>,
    ) -> Result<(), Status> {
        let (contents, mut receiver) = mpsc::channel(MAX_BUFFERED_PIECES);
        let snapshots = self.snapshots.clone();
        let write_task = tokio::task::spawn_blocking(move || {
            let pieces = iter::from_fn(|| receiver.blocking_recv());
            snapshot_files::install(&snapshots, meta, pieces)
        });
        let mut received = 0;
        let transfer_result = loop {
            let piece = pieces.message().await;
            match piece.map(|piece| piece.and_then(|piece| piece.piece)) {
                Ok(Some(Piece::Content(content))) => {
                    received += content.len() as u64;
                    if contents.send(content).await.is_err() {
                        // The write task has failed; its error is returned below.
                        break Ok(());
                    }
                }
                Ok(Some(Piece::ContentBytes(sent))) if sent == received => {
                    // An empty piece marks the end. Without it the file is not installed.
                    let _ = contents.send(Bytes::new()).await;
                    break Ok(());
                }
                Ok(Some(Piece::ContentBytes(sent))) => {
                    break Err(malformed(&format!(
                        "received an incomplete snapshot: {received} of the snapshot's {sent} bytes"
                    )));
                }
                Ok(Some(Piece::Message(_))) => {
                    break Err(malformed(
                        "protocol error: extra Raft message in a snapshot transfer",
                    ));
                }
                Ok(None) => break Err(malformed("incomplete snapshot")),
                Err(status) => break Err(status),
            }
        };
        // Closing the channel ends the write task. After a failed transfer it has seen no end
        // marker, so it installs nothing.
        drop(contents);
        let written = write_task.await;
        transfer_result?;
        match written {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => {
                let reason = match error.into_recoverable() {
                    Ok(reason) => reason,
                    Err(fatal) => {
                        let reason = fatal.to_string();
                        // The driver may have stopped already.
                        let _ = self
                            .requests
                            .send(DriverRequest::Fail(reason.clone()))
                            .await;
                        reason
                    }
                };
                Err(Status::internal(reason))
            }
            Err(error) => Err(Status::internal(error.to_string())),
        }
    }
}

pub(super) fn replica_from_introduction(introduction: v1::Introduction) -> Replica {
    Replica {
        api_address: introduction.api_address,
        ..Replica::new(introduction.raft_address, introduction.build)
    }
}

fn malformed(message: &str) -> Status {
    Status::invalid_argument(message)
}

fn shutting_down() -> Status {
    Status::unavailable("this coordinator is shutting down")
}
