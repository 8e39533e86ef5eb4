//! The agent's gRPC server for other nodes. It serves this node's checkpoints, its jobs' loss and
//! output files, its store of job inputs, and probes that measure the network link.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::Context;
use convoy_access::gate::Gate;
use convoy_access::grpc::AccessLayer;
use convoy_access::tls::{Acceptor, Protocols};
use convoy_checkpoint::{checkpoint_folder, read_manifest};
use convoy_client::agents::PING_PERIOD;
use convoy_client::inputs::{WINDOW_BYTES, run_on_thread};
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

use super::job_folder::{self, FileList};
use crate::errors::error_text;
use crate::inputs::StoreService;
use crate::links::LinkMeter;
use crate::slice_part::SliceRequest;
use crate::worker_process::WorkerContext;

/// Bytes per message: large enough for efficient disk reads, small enough for one message.
const PART_BYTES: usize = 1 << 20;
/// The number of parts read ahead of the client.
const PARTS_AHEAD: usize = 4;
/// The number of files that are served at once. Further requests wait for a permit.
const MAX_CONCURRENT_READS: usize = 4;

/// HTTP/2 frame size for uploads: a batch needs few frames, yet a frame does not delay pings for
/// long on a slow link.
const FRAME_BYTES: u32 = 128 << 10;

/// A bound listener for other agents. Requests are handled once [`Self::serve`] runs.
#[derive(Debug)]
pub(crate) struct CheckpointServer {
    listener: TcpListener,
    acceptor: Acceptor,
    gate: Gate,
}

impl CheckpointServer {
    /// Binds `address`; port 0 picks a free port.
    ///
    /// # Errors
    /// If unauthenticated peers would get access, or binding fails.
    pub(crate) async fn bind(address: SocketAddr, gate: Gate) -> anyhow::Result<Self> {
        gate.access().check_listen(address.ip())?;
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| {
            format!("cannot listen on {address} to serve checkpoints to other nodes (set `copy_port` to use another port)")
        })?;
        let acceptor = Acceptor::new(gate.access(), Protocols::Http1And2)?;
        Ok(Self {
            listener,
            acceptor,
            gate,
        })
    }

    /// The bound port.
    ///
    /// # Errors
    /// If the socket's address can't be read.
    pub(crate) fn port(&self) -> std::io::Result<u16> {
        Ok(self.listener.local_addr()?.port())
    }

    /// Serves checkpoints, the input `store` and link probes until the future is dropped.
    pub(crate) async fn serve(self, context: Arc<WorkerContext>, store: StoreService) {
        let copies = CopyService {
            context,
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_READS)),
        };
        let result = Server::builder()
            // Detect dead clients, so that they don't hold a read permit forever.
            .http2_keepalive_interval(Some(PING_PERIOD))
            .http2_keepalive_timeout(Some(PING_PERIOD))
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(2 * WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES)
            .layer(AccessLayer::from(self.gate.clone()))
            .add_service(CopiesServer::new(copies))
            .add_service(InputsServer::new(store))
            .add_service(ProbesServer::new(LinkMeter::new(
                self.gate.access().credentials(),
            )))
            .serve_with_incoming(self.acceptor.incoming(self.listener))
            .await;
        if let Err(error) = result {
            tracing::error!(%error, "the server for checkpoints and inputs failed");
        }
    }
}

type ResponseStream<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;
type PartSender = mpsc::Sender<Result<v1::SlicePart, Status>>;

struct CopyService {
    context: Arc<WorkerContext>,
    permits: Arc<Semaphore>,
}

impl CopyService {
    /// Runs `send` on a thread that may block, once a permit is free.
    async fn stream(
        &self,
        send: impl FnOnce(&PartSender) + Send + 'static,
    ) -> Result<Response<ResponseStream<v1::SlicePart>>, Status> {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let permit = permit.map_err(|_| Status::unavailable("this agent is shutting down"))?;
        let (parts, receiver) = mpsc::channel(PARTS_AHEAD);
        tokio::task::spawn_blocking(move || {
            send(&parts);
            drop(permit);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

#[tonic::async_trait]
impl Copies for CopyService {
    type ReadStream = ResponseStream<v1::SlicePart>;
    type ListJobFilesStream = ResponseStream<v1::JobFile>;
    type ReadJobFileStream = ResponseStream<v1::SlicePart>;

    async fn read(
        &self,
        request: Request<v1::SliceWanted>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let file = SliceRequest::parse(request.into_inner());
        let file = file.map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.stream(move |parts| send_file(&file, parts)).await
    }

    async fn list_job_files(
        &self,
        request: Request<v1::JobFolder>,
    ) -> Result<Response<Self::ListJobFilesStream>, Status> {
        let context = Arc::clone(&self.context);
        let list = move || match job_folder::find(&context, request.get_ref())? {
            Some(source) => anyhow::Ok(job_folder::list(&source, request.get_ref().lists_links)?),
            None => Ok(FileList::default()),
        };
        let FileList { files, omission } = run_on_thread(list).await.map_err(unreadable)?;
        let end = omission.map(|omission| Err(Status::out_of_range(omission)));
        let entries = files.into_iter().map(Ok).chain(end);
        Ok(Response::new(Box::pin(tokio_stream::iter(entries))))
    }

    async fn read_job_file(
        &self,
        request: Request<v1::JobFileWanted>,
    ) -> Result<Response<Self::ReadJobFileStream>, Status> {
        let context = Arc::clone(&self.context);
        let wanted = request.into_inner();
        let open = move || {
            let source = job_folder::find(&context, &wanted.folder.unwrap_or_default())?;
            let source = source.context("the job has no folder on this node")?;
            let path = OsStr::from_bytes(&wanted.path);
            anyhow::Ok(source.folder.open_file(path.as_ref())?)
        };
        let file = run_on_thread(open).await.map_err(unreadable)?;
        self.stream(move |parts| send_job_file(&file, parts)).await
    }
}

fn unreadable(error: impl Into<anyhow::Error>) -> Status {
    Status::failed_precondition(error_text(&error.into()))
}

fn send_job_file(file: &File, parts: &PartSender) {
    loop {
        let mut bytes = Vec::new();
        let read = file.take(PART_BYTES as u64).read_to_end(&mut bytes);
        let is_last = read.is_err() || bytes.len() < PART_BYTES;
        let part = read.map(|_| v1::SlicePart { bytes }).map_err(unreadable);
        if parts.blocking_send(part).is_err() || is_last {
            return;
        }
    }
}

/// Streams the file until its end or until the client disconnects. An empty file name selects the
/// manifest.
fn send_file(file: &SliceRequest, parts: &PartSender) {
    let mut offset = file.offset;
    loop {
        let is_manifest = file.file.is_empty();
        let part = match is_manifest {
            true => manifest_json(file),
            false => file
                .read_at(offset, PART_BYTES)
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

fn manifest_json(file: &SliceRequest) -> Result<Vec<u8>, Status> {
    let folder = checkpoint_folder(&file.root, &file.job, file.step);
    let manifest = read_manifest(&folder);
    let manifest = manifest.map_err(|error| Status::not_found(error.to_string()))?;
    serde_json::to_vec(&manifest).map_err(|error| Status::internal(error.to_string()))
}
