//! Sends Raft messages to one peer over a long-lived gRPC stream, and reconnects when the stream
//! breaks.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_consensus::ReplicaId;
use convoy_proto::raft::v1;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::dial::dial;
use super::outbox::TransportContext;
use super::request::DriverRequest;

/// Delay between connection attempts. Much shorter than an election timeout, so that a restarted
/// replica is reached promptly.
const REDIAL_PERIOD: Duration = Duration::from_millis(100);

/// Messages are batched up to this size, so that small ones share a frame.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Limit on batches waiting to be sent. Further messages stay in the queue.
const MAX_BUFFERED_BATCHES: usize = 2;

pub(super) struct PeerSender {
    to: ReplicaId,
    queue: mpsc::Receiver<v1::RaftMessage>,
    transport: TransportContext,
    /// The last connection error, kept to log it only once.
    last_error: Option<String>,
}

/// Why a stream ended.
enum StreamEnd {
    QueueClosed,
    AddressChanged,
    Broken(String),
}

impl PeerSender {
    pub(super) fn new(
        to: ReplicaId,
        queue: mpsc::Receiver<v1::RaftMessage>,
        transport: TransportContext,
    ) -> Self {
        Self {
            to,
            queue,
            transport,
            last_error: None,
        }
    }

    /// Runs until the queue is closed.
    pub(super) async fn run(mut self) {
        while let Some(first) = self.queue.recv().await {
            let address = self.address();
            let end = match &address {
                Some(address) => self.deliver(first, address).await,
                None => StreamEnd::Broken("its address is not known".to_owned()),
            };
            match end {
                StreamEnd::QueueClosed => return,
                StreamEnd::AddressChanged => {}
                StreamEnd::Broken(reason) => {
                    let address = address.map_or_else(String::new, |address| address.to_string());
                    if self.last_error.as_ref() != Some(&reason) {
                        tracing::warn!(to = %self.to, address, reason, "a coordinator is unreachable");
                        self.last_error = Some(reason);
                    }
                    self.back_off().await;
                }
            }
        }
    }

    fn address(&self) -> Option<CoordinatorAddress> {
        self.transport.addresses.borrow().get(self.to).cloned()
    }

    /// Reports the peer as unreachable, waits, and discards the queued messages, which are now
    /// stale.
    async fn back_off(&mut self) {
        // Best effort: the driver may have stopped, or its queue may be full.
        let _ = self
            .transport
            .requests
            .try_send(DriverRequest::Unreachable(self.to));
        sleep(REDIAL_PERIOD).await;
        while self.queue.try_recv().is_ok() {}
    }

    /// Opens a stream that begins with the introduction and `first`, and sends until it ends.
    async fn deliver(&mut self, first: v1::RaftMessage, address: &CoordinatorAddress) -> StreamEnd {
        let (batches, receiver) = mpsc::channel(MAX_BUFFERED_BATCHES);
        let hello = v1::Delivery {
            introduction: Some(self.transport.introduction.clone()),
            messages: vec![first],
        };
        // Cannot fail: the channel is still empty.
        let _ = batches.try_send(hello);
        let opened = async {
            let mut client = dial(address, &self.transport.credentials).await?;
            let responses = client.deliver(ReceiverStream::new(receiver)).await;
            responses.map_err(|status| status.message().to_owned())
        };
        match opened.await {
            Err(reason) => StreamEnd::Broken(reason),
            Ok(responses) => {
                tracing::info!(to = %self.to, %address, "connected");
                self.last_error = None;
                self.forward_messages(responses.into_inner(), &batches, address)
                    .await
            }
        }
    }

    /// Moves queued messages to `batches`. Any response from the peer ends the stream.
    async fn forward_messages(
        &mut self,
        mut responses: Streaming<v1::Delivered>,
        batches: &mpsc::Sender<v1::Delivery>,
        address: &CoordinatorAddress,
    ) -> StreamEnd {
        let mut addresses = self.transport.addresses.clone();
        loop {
            let first = tokio::select! {
                biased;
                response = responses.message() => return stream_end(response),
                Ok(()) = addresses.changed() => {
                    if addresses.borrow().get(self.to) == Some(address) {
                        continue;
                    }
                    return StreamEnd::AddressChanged;
                }
                first = self.queue.recv() => first,
            };
            let Some(first) = first else {
                return StreamEnd::QueueClosed;
            };
            let delivery = v1::Delivery {
                introduction: None,
                messages: self.collect_batch(first),
            };
            tokio::select! {
                biased;
                response = responses.message() => return stream_end(response),
                sent = batches.send(delivery) => {
                    if sent.is_err() {
                        return StreamEnd::Broken("the connection broke".to_owned());
                    }
                }
            }
        }
    }

    /// Appends queued messages to `first` until the batch reaches `MAX_BATCH_BYTES`.
    fn collect_batch(&mut self, first: v1::RaftMessage) -> Vec<v1::RaftMessage> {
        let mut bytes = first.encoded_len();
        let mut messages = vec![first];
        while bytes < MAX_BATCH_BYTES
            && let Ok(message) = self.queue.try_recv()
        {
            bytes += message.encoded_len();
            messages.push(message);
        }
        messages
    }
}

fn stream_end(response: Result<Option<v1::Delivered>, tonic::Status>) -> StreamEnd {
    StreamEnd::Broken(match response {
        Ok(_) => "it closed the stream".to_owned(),
        Err(status) => status.message().to_owned(),
    })
}
