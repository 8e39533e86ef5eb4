//! Lets other agents read the checkpoints of this node.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::Context;
use convoy_access::gate::Gate;
use convoy_access::grpc::AccessLayer;
use convoy_access::tls::{Acceptor, Protocols};
use convoy_checkpoint::{checkpoint_folder, read_manifest};
use convoy_client::agents::PING_PERIOD;
use convoy_client::inputs::WINDOW_BYTES;
use convoy_proto::v1;
use convoy_proto::v1::copies_server::{Copies, CopiesServer};
use convoy_proto::v1::inputs_server::InputsServer;
use convoy_proto::v1::probes_server::ProbesServer;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::inputs::StoreService;
use crate::links::LinkMeter;
use crate::slice_part::WantedFile;

/// Sent at a time: large enough for a disk, small enough for a message.
const PART_BYTES: usize = 1 << 20;
/// Parts that are read before their reader takes them.
const PARTS_AHEAD: usize = 4;
/// Files that are read at the same time. Who comes later waits.
const MOST_READS: usize = 4;

/// Of an upload: few for a batch, and a ping does not wait long behind one on a slow link.
const FRAME_BYTES: u32 = 128 << 10;

/// A listener for other agents, which are answered once it serves.
#[derive(Debug)]
pub(crate) struct Shelf {
    listener: TcpListener,
    acceptor: Acceptor,
    gate: Gate,
}

impl Shelf {
    /// Listens; port 0 takes a free one.
    ///
    /// # Errors
    /// If strangers could read, or the address can't be listened on.
    pub(crate) async fn open(address: SocketAddr, gate: Gate) -> anyhow::Result<Self> {
        gate.access().check_listen(address.ip())?;
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| {
            format!("cannot listen on {address} for nodes that copy checkpoints; `copy_port` names another port")
        })?;
        let acceptor = Acceptor::new(gate.access(), Protocols::Http1And2)?;
        Ok(Self {
            listener,
            acceptor,
            gate,
        })
    }

    /// The port on which it listens.
    ///
    /// # Errors
    /// If the system does not say.
    pub(crate) fn port(&self) -> std::io::Result<u16> {
        Ok(self.listener.local_addr()?.port())
    }

    /// Answers other agents, also about the input `store`, for as long as it is polled.
    pub(crate) async fn serve(self, store: StoreService) {
        let reads = Reads {
            places: Arc::new(Semaphore::new(MOST_READS)),
        };
        let served = Server::builder()
            // A reader that vanished must not keep its place.
            .http2_keepalive_interval(Some(PING_PERIOD))
            .http2_keepalive_timeout(Some(PING_PERIOD))
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(2 * WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES)
            .layer(AccessLayer::from(self.gate.clone()))
            .add_service(CopiesServer::new(reads))
            .add_service(InputsServer::new(store))
            .add_service(ProbesServer::new(LinkMeter::new(
                self.gate.access().credentials(),
            )))
            .serve_with_incoming(self.acceptor.incoming(self.listener))
            .await;
        if let Err(error) = served {
            tracing::error!(%error, "other nodes can't read the checkpoints of this one any more");
        }
    }
}

struct Reads {
    places: Arc<Semaphore>,
}

#[tonic::async_trait]
impl Copies for Reads {
    type ReadStream = Pin<Box<dyn Stream<Item = Result<v1::SlicePart, Status>> + Send>>;

    async fn read(
        &self,
        request: Request<v1::SliceWanted>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let wanted = WantedFile::parse(request.into_inner());
        let wanted = wanted.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let place = Arc::clone(&self.places).acquire_owned().await;
        let place = place.map_err(|_| Status::unavailable("this agent ends"))?;
        let (parts, sent) = mpsc::channel(PARTS_AHEAD);
        tokio::task::spawn_blocking(move || {
            send(&wanted, &parts);
            drop(place);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(sent))))
    }
}

/// Sends all of it, until nobody takes it any more.
fn send(wanted: &WantedFile, parts: &mpsc::Sender<Result<v1::SlicePart, Status>>) {
    let mut offset = wanted.offset;
    loop {
        let is_manifest = wanted.file.is_empty();
        let part = match is_manifest {
            true => manifest(wanted),
            false => wanted
                .part(offset, PART_BYTES)
                .map_err(|error| Status::failed_precondition(error.to_string())),
        };
        let length = part.as_ref().map_or(0, Vec::len);
        let is_last = length < PART_BYTES || is_manifest;
        let part = part.map(|bytes| v1::SlicePart { bytes });
        if parts.blocking_send(part).is_err() || is_last {
            return;
        }
        offset += length as u64;
    }
}

fn manifest(wanted: &WantedFile) -> Result<Vec<u8>, Status> {
    let folder = checkpoint_folder(&wanted.root, &wanted.job, wanted.step);
    let manifest = read_manifest(&folder);
    let manifest = manifest.map_err(|error| Status::not_found(error.to_string()))?;
    serde_json::to_vec(&manifest).map_err(|error| Status::internal(error.to_string()))
}
