//! The `Networks` gRPC service: a fallback store for users' network (model) files. It is used when
//! no node's input store can take an upload: under `convoy run`, or before any node has
//! joined. Each coordinator stores the files it receives under their SHA-256, and agents move them
//! into their own stores.
//!
//! **Invariant:** a stored file is complete and matches the hash in its name.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use convoy_common::limits::MAX_MODEL_BYTES;
use convoy_common::spec::is_sha256;
use convoy_files::{
    CreateOutcome, create_with_sha256, ensure_folder, evict_lru, free_bytes, mark_used,
};
use convoy_proto::v1;
use convoy_proto::v1::networks_server::Networks;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Large enough for efficient disk I/O, small enough for one message.
const PART_BYTES: usize = 1 << 20;
/// Parts buffered between the socket and the disk.
const BUFFERED_PARTS: usize = 4;
/// Uploads and downloads beyond this limit wait for their turn.
const MAX_CONCURRENT_TRANSFERS: usize = 8;
/// Applies to both receiving and sending a part.
const PART_TIMEOUT: Duration = Duration::from_secs(60);
/// Above this total, the least recently used files are deleted.
const MAX_STORED_BYTES: u64 = 2 * MAX_MODEL_BYTES;
/// Disk space that uploads must leave free.
const RESERVED_BYTES: u64 = 1 << 30;

/// The files of one coordinator.
#[derive(Clone, Debug)]
pub(super) struct NetworkStore {
    folder: PathBuf,
    permits: Arc<Semaphore>,
}

impl NetworkStore {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_TRANSFERS)),
        }
    }

    fn path(&self, sha256: &str) -> Result<PathBuf, Status> {
        match is_sha256(sha256) {
            true => Ok(self.folder.join(sha256)),
            false => Err(Status::invalid_argument("invalid SHA-256 checksum")),
        }
    }
}

#[tonic::async_trait]
impl Networks for NetworkStore {
    async fn keep(
        &self,
        request: Request<Streaming<v1::NetworkPart>>,
    ) -> Result<Response<v1::NetworkKept>, Status> {
        let _permit = self.permits.acquire().await;
        let mut parts = request.into_inner();
        let first = next_part(&mut parts).await?.unwrap_or_default();
        let path = self.path(&first.sha256)?;
        let (sender, receiver) = mpsc::channel(BUFFERED_PARTS);
        let (sha256, bytes) = (first.sha256.clone(), first.bytes);
        let written = spawn_blocking(move || write_file(&path, (&sha256, bytes), receiver));
        let mut part = Some(first);
        while let Some(current) = part {
            // The writer stops early if the file already exists or can't be written.
            if sender.send(current.content).await.is_err() {
                break;
            }
            part = next_part(&mut parts).await?;
        }
        drop(sender);
        let written = written.await;
        let written = written.map_err(|error| Status::internal(error.to_string()))?;
        written.map_err(Status::failed_precondition)?;
        Ok(Response::new(v1::NetworkKept {}))
    }

    type ReadStream = Pin<Box<dyn Stream<Item = Result<v1::NetworkPart, Status>> + Send>>;

    async fn read(
        &self,
        request: Request<v1::NetworkWanted>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let path = self.path(&request.into_inner().sha256)?;
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let permit =
            permit.map_err(|_| Status::unavailable("this coordinator is shutting down"))?;
        let opened = spawn_blocking(move || {
            mark_used(&path)?;
            File::open(path)
        });
        let opened = opened.await;
        let opened = opened.map_err(|error| Status::internal(error.to_string()))?;
        let file = opened.map_err(|_| Status::not_found("model not found on this coordinator"))?;
        let (parts, receiver) = mpsc::channel(BUFFERED_PARTS);
        tokio::spawn(async move {
            send_file(file, parts).await;
            drop(permit);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

/// Receives the next part of an upload. Times out so that a stalled client doesn't hold its permit
/// forever.
async fn next_part(
    parts: &mut Streaming<v1::NetworkPart>,
) -> Result<Option<v1::NetworkPart>, Status> {
    let part = timeout(PART_TIMEOUT, parts.message()).await;
    part.map_err(|_| Status::deadline_exceeded("timed out waiting for the model upload"))?
}

/// Writes the received parts to `path`, provided that they match `sha256`.
fn write_file(
    path: &Path,
    (sha256, expected_bytes): (&str, u64),
    mut receiver: mpsc::Receiver<Vec<u8>>,
) -> Result<(), String> {
    let folder = path.parent().unwrap_or(Path::new("."));
    ensure_folder(folder).map_err(|error| error.to_string())?;
    if expected_bytes > MAX_MODEL_BYTES {
        return Err(format!(
            "the model is too large: {expected_bytes} bytes (the limit is {MAX_MODEL_BYTES})"
        ));
    }
    // The Raft log is on the same disk, so an upload must not fill it.
    let free = free_bytes(folder).unwrap_or(u64::MAX);
    if free < expected_bytes + RESERVED_BYTES && !path.exists() {
        return Err(format!(
            "not enough disk space on the coordinator to store the model: {free} bytes are free, \
             and {RESERVED_BYTES} must stay free for the cluster's state"
        ));
    }
    let create_outcome = create_with_sha256(path, sha256, |file| {
        let mut bytes = 0;
        while let Some(part) = receiver.blocking_recv() {
            bytes += part.len() as u64;
            if bytes > expected_bytes {
                return Err(io::Error::other("the upload exceeds its declared size"));
            }
            file.write_all(&part)?;
        }
        Ok(())
    });
    match create_outcome.map_err(|error| error.to_string())? {
        CreateOutcome::New => evict_lru(folder, MAX_STORED_BYTES),
        CreateOutcome::AlreadyExists => mark_used(path).map_err(|error| error.to_string())?,
    }
    Ok(())
}

/// Sends the file in parts. Stops early if the receiver disconnects or stalls.
async fn send_file(mut file: File, parts: mpsc::Sender<Result<v1::NetworkPart, Status>>) {
    loop {
        let read = spawn_blocking(move || {
            let mut content = Vec::with_capacity(PART_BYTES);
            let read = Read::by_ref(&mut file)
                .take(PART_BYTES as u64)
                .read_to_end(&mut content);
            (file, read.map(|_| content))
        });
        let Ok((returned_file, content)) = read.await else {
            return;
        };
        file = returned_file;
        let part = match content {
            Ok(content) if content.is_empty() => return,
            Ok(content) => Ok(v1::NetworkPart {
                content,
                ..Default::default()
            }),
            Err(error) => Err(Status::internal(error.to_string())),
        };
        let is_error = part.is_err();
        let is_sent = matches!(timeout(PART_TIMEOUT, parts.send(part)).await, Ok(Ok(())));
        if !is_sent || is_error {
            return;
        }
    }
}
