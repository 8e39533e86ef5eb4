//! Files of users' networks where no input store took them: from older command lines, for older agents, or before any node has joined. Each
//! coordinator keeps what it is given, by the SHA-256 of its bytes, and agents move it into their stores.
//!
//! **Invariant:** a file is there whole, with the bytes that its name says, or not at all.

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

/// Sent at a time: large enough for a disk, small enough for a message.
const PART_BYTES: usize = 1 << 20;
/// Parts between the network and the disk.
const PARTS_AHEAD: usize = 4;
/// Files that are read and written at the same time. Who comes later waits.
const MOST_AT_ONCE: usize = 8;
/// For the next part of a file, in both directions.
const PART_LIMIT: Duration = Duration::from_secs(60);
/// Of all files. Where there are more, those go that were wanted longest ago.
const MOST_KEPT_BYTES: u64 = 2 * MAX_MODEL_BYTES;
/// Of the disk, which nothing is written to beyond.
const RESERVED_BYTES: u64 = 1 << 30;

/// The files of one coordinator.
#[derive(Clone, Debug)]
pub(super) struct Shelf {
    folder: PathBuf,
    places: Arc<Semaphore>,
}

impl Shelf {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            places: Arc::new(Semaphore::new(MOST_AT_ONCE)),
        }
    }

    /// Where the file of this name is.
    fn path(&self, sha256: &str) -> Result<PathBuf, Status> {
        match is_sha256(sha256) {
            true => Ok(self.folder.join(sha256)),
            false => Err(Status::invalid_argument("that is no SHA-256")),
        }
    }
}

#[tonic::async_trait]
impl Networks for Shelf {
    async fn keep(
        &self,
        request: Request<Streaming<v1::NetworkPart>>,
    ) -> Result<Response<v1::NetworkKept>, Status> {
        let _place = self.places.acquire().await;
        let mut parts = request.into_inner();
        let first = next(&mut parts).await?.unwrap_or_default();
        let path = self.path(&first.sha256)?;
        let (sender, received) = mpsc::channel(PARTS_AHEAD);
        let (sha256, bytes) = (first.sha256.clone(), first.bytes);
        let written = spawn_blocking(move || write(&path, (&sha256, bytes), received));
        let mut part = Some(first);
        while let Some(taken) = part {
            // Nobody takes it where the file is there already, and where it can't be written.
            if sender.send(taken.content).await.is_err() {
                break;
            }
            part = next(&mut parts).await?;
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
        let place = Arc::clone(&self.places).acquire_owned().await;
        let place = place.map_err(|_| Status::unavailable("this coordinator ends"))?;
        let opened = spawn_blocking(move || {
            mark_used(&path)?;
            File::open(path)
        });
        let opened = opened.await;
        let opened = opened.map_err(|error| Status::internal(error.to_string()))?;
        let file = opened.map_err(|_| Status::not_found("this coordinator has no such network"))?;
        let (parts, sent) = mpsc::channel(PARTS_AHEAD);
        tokio::spawn(async move {
            send(file, parts).await;
            drop(place);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(sent))))
    }
}

/// Whoever stands still must not keep the place of others.
async fn next(parts: &mut Streaming<v1::NetworkPart>) -> Result<Option<v1::NetworkPart>, Status> {
    let part = timeout(PART_LIMIT, parts.message()).await;
    part.map_err(|_| Status::deadline_exceeded("the next part did not come"))?
}

/// Writes what comes, if it is what its name says.
fn write(
    path: &Path,
    (sha256, expected): (&str, u64),
    mut received: mpsc::Receiver<Vec<u8>>,
) -> Result<(), String> {
    let folder = path.parent().unwrap_or(Path::new("."));
    ensure_folder(folder).map_err(|error| error.to_string())?;
    if expected > MAX_MODEL_BYTES {
        return Err(format!(
            "it has {expected} bytes, at most {MAX_MODEL_BYTES} are kept"
        ));
    }
    // The log of decisions lies on the same disk.
    let free = free_bytes(folder).unwrap_or(u64::MAX);
    if free < expected + RESERVED_BYTES && !path.exists() {
        return Err(format!(
            "its disk has {free} free bytes, and {RESERVED_BYTES} of them are for the log of decisions"
        ));
    }
    let created = create_with_sha256(path, sha256, |file| {
        let mut bytes = 0;
        while let Some(part) = received.blocking_recv() {
            bytes += part.len() as u64;
            if bytes > expected {
                return Err(io::Error::other("it is longer than it was said to be"));
            }
            file.write_all(&part)?;
        }
        Ok(())
    });
    match created.map_err(|error| error.to_string())? {
        CreateOutcome::New => evict_lru(folder, MOST_KEPT_BYTES),
        CreateOutcome::AlreadyExists => mark_used(path).map_err(|error| error.to_string())?,
    }
    Ok(())
}

/// Sends all of it, until nobody takes it any more.
async fn send(mut file: File, parts: mpsc::Sender<Result<v1::NetworkPart, Status>>) {
    loop {
        let read = spawn_blocking(move || {
            let mut content = Vec::with_capacity(PART_BYTES);
            let read = Read::by_ref(&mut file).take(PART_BYTES as u64);
            let read = { read }.read_to_end(&mut content);
            (file, read.map(|_| content))
        });
        let Ok((read_from, content)) = read.await else {
            return;
        };
        file = read_from;
        let part = match content {
            Ok(content) if content.is_empty() => return,
            Ok(content) => Ok(v1::NetworkPart {
                content,
                ..Default::default()
            }),
            Err(error) => Err(Status::internal(error.to_string())),
        };
        let is_last = part.is_err();
        if !matches!(timeout(PART_LIMIT, parts.send(part)).await, Ok(Ok(()))) || is_last {
            return;
        }
    }
}
