//! Serves the streaming cache to the workers of a node over a Unix socket, so that they share its
//! capacity and need no credentials. Workers read *blocks* (byte ranges of remote files), and
//! *reserve* the blocks that they will need soon, so that the cache downloads them early.
//!
//! Each frame consists of a one-byte kind, a little-endian `u32` length, and that many bytes.
//! Requests are JSON.

use std::collections::HashSet;
use std::fs::Permissions;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use convoy_files::FileError;
use convoy_inputs::{PinnedFiles, Progress, Store};
use convoy_stores::Environment;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::block::{Address, Block, MAX_BLOCK_BYTES};
use super::cache::{Cache, Reply};
use super::objects::Objects;
use crate::files::locked;
use crate::images::ImagesError;

/// The environment variable in which the agent passes [`BlockServer::socket`] to a worker.
pub const SOCKET_VARIABLE: &str = "CONVOY_DATA_SOCKET";

/// Large enough for a worker's first request to reserve a million blocks.
const MAX_REQUEST_BYTES: u64 = 256 << 20;

/// Bounds the agent's resources: workers may run user code, and what the agent allocates for them
/// does not count toward their own limits. A worker needs one connection per data thread and data
/// shard.
const MAX_CONNECTIONS: usize = 8192;
/// The limit on the memory used by the reservations of all connections.
const MAX_RESERVATION_BYTES: usize = 2 << 30;
/// Requests longer than this are read one at a time.
const SHORT_REQUEST_BYTES: u64 = 64 << 10;

/// A client that reads nothing of a reply for this long is disconnected, which frees its block.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// A longer wait is a stall even if no request has failed: the store may be silent or slow.
const MAX_NORMAL_WAIT: Duration = Duration::from_secs(5);

/// How long a wait reason stays valid. A waiting reader gets several updates in this time.
const REASON_LIFETIME: Duration = Duration::from_secs(2);

// The frame kinds. All but `REQUEST` are replies from the server.
const REQUEST: u8 = 0;
const BYTES: u8 = 1;
const WAITING: u8 = 2;
const FAILED: u8 = 3;
const NODE_FAILED: u8 = 4;
/// Like `WAITING`, but sent while requests to the store are failing.
const OUTAGE: u8 = 5;

#[derive(Serialize, Deserialize)]
enum Request {
    Read(Address),
    /// Changes the connection's reservations, and has no reply. Closing the connection releases all
    /// of its reservations.
    Update(Update),
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Update {
    pub(super) reserved: Vec<Block>,
    pub(super) released: Vec<Block>,
    /// Blocks that are needed now or later in this epoch. The cache fetches such a block early only
    /// if it can add it to the request for an adjacent block.
    #[serde(default)]
    pub(super) expected: Vec<Block>,
}

/// A running cache. Dropping it deletes its files.
#[derive(Debug)]
pub struct BlockServer {
    cache: Arc<Cache>,
    folder: TempDir,
}

impl BlockServer {
    /// Serves the objects that `pinned` lists for `addresses`, and no others. Sends no request yet.
    pub(crate) fn start(
        addresses: &[PathBuf],
        environment: &Environment,
        pinned: &PinnedFiles,
        store: &Store,
        capacity_bytes: u64,
    ) -> Result<Self, ImagesError> {
        let objects = Objects::open(addresses, environment, pinned)?;
        // A socket's path is limited to 107 bytes, so avoid the store, and TMPDIR if it is long.
        let parent = Some(std::env::temp_dir()).filter(|folder| folder.as_os_str().len() < 80);
        let parent = parent.unwrap_or_else(|| "/tmp".into());
        let error = |source| FileError::new("create a socket in", &parent, source);
        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new()
            .prefix("convoy-")
            .permissions(private)
            .tempdir_in(&parent)
            .map_err(error)?;
        let cache = Cache::start(objects, &store.folder().join("blocks"), capacity_bytes)?;
        let server = Self {
            cache: Arc::clone(&cache),
            folder,
        };
        let listener = UnixListener::bind(server.socket()).map_err(error)?;
        thread::Builder::new()
            .spawn(move || accept(&listener, &cache))
            .map_err(error)?;
        Ok(server)
    }

    /// Blocks until this node can read from the store, or `progress` is cancelled.
    ///
    /// # Errors
    /// If the node's credentials are missing or rejected, or it does not trust the server.
    pub fn wait_for_store(&self, progress: &Progress) -> Result<(), ImagesError> {
        Ok(self.cache.objects.probe(&|reason| {
            progress.start_stage(format!("waiting for the store ({reason})"), 0);
            progress.advance(0).is_ok()
        })?)
    }

    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.folder.path().join("blocks")
    }
}

impl Drop for BlockServer {
    fn drop(&mut self) {
        self.cache.close();
        // Wakes the thread that accepts connections.
        let _ = UnixStream::connect(self.socket());
    }
}

/// The resources that all connections of one server share.
#[derive(Default)]
struct Usage {
    reservation_bytes: AtomicUsize,
    long_request: Mutex<()>,
}

/// The approximate memory that reserving `blocks` takes, here and in the cache.
fn reservation_bytes<'a>(blocks: impl IntoIterator<Item = &'a Block>) -> usize {
    let size = |block: &Block| 4 * (size_of::<Block>() + block.object.as_os_str().len());
    blocks.into_iter().map(size).sum()
}

fn accept(listener: &UnixListener, cache: &Arc<Cache>) {
    let usage = Arc::<Usage>::default();
    for connection in listener
        .incoming()
        .take_while(|_| !cache.is_closed())
        .flatten()
    {
        // Each connection's thread holds a reference to `usage`, so this counts the connections.
        if Arc::strong_count(&usage) > MAX_CONNECTIONS {
            continue;
        }
        let (cache, usage) = (Arc::clone(cache), Arc::clone(&usage));
        // Errors are ignored here: the connection closes, and the client reports that.
        let _ = thread::Builder::new().spawn(move || {
            let mut reservations = HashSet::new();
            let _ = serve(&connection, &cache, &usage, &mut reservations);
            cache.forget_expected(connection.as_raw_fd());
            let freed = reservation_bytes(&reservations);
            usage.reservation_bytes.fetch_sub(freed, Ordering::Relaxed);
            cache.update(&[], &Vec::from_iter(reservations));
        });
    }
}

fn serve(
    connection: &UnixStream,
    cache: &Cache,
    usage: &Usage,
    reservations: &mut HashSet<Block>,
) -> io::Result<()> {
    connection.set_write_timeout(Some(WRITE_TIMEOUT))?;
    let mut requests = BufReader::new(connection);
    loop {
        let (_, length) = read_header(&mut requests, MAX_REQUEST_BYTES)?;
        let _turn = (u64::from(length) > SHORT_REQUEST_BYTES).then(|| locked(&usage.long_request));
        match serde_json::from_slice(&read_body(&mut requests, length)?)? {
            Request::Read(address) => cache.read(&address, &mut |reply| match reply {
                Reply::Bytes(content) => {
                    content.write_to(&frame_header(BYTES, content.bytes())?, connection)
                }
                Reply::Waiting { reason, is_outage } => {
                    let kind = if is_outage { OUTAGE } else { WAITING };
                    write_frame(connection, kind, reason.as_bytes())
                }
                Reply::Failed(reason) => write_frame(connection, FAILED, reason.as_bytes()),
                Reply::NodeFailed(error) => write_frame(connection, NODE_FAILED, error.as_bytes()),
            })?,
            Request::Update(Update {
                mut reserved,
                mut released,
                expected,
            }) => {
                cache.expect(connection.as_raw_fd(), &expected);
                let held = &usage.reservation_bytes;
                // Reservations only affect speed, so it is safe to drop those that exceed the
                // limit.
                if held.load(Ordering::Relaxed) + reservation_bytes(&reserved)
                    > MAX_RESERVATION_BYTES
                {
                    reserved.clear();
                }
                // Keep only real changes, so that a connection reserves and releases a block at
                // most once.
                reserved.retain(|block| reservations.insert(block.clone()));
                released.retain(|block| reservations.remove(block));
                held.fetch_add(reservation_bytes(&reserved), Ordering::Relaxed);
                held.fetch_sub(reservation_bytes(&released), Ordering::Relaxed);
                cache.update(&reserved, &released);
            }
        }
    }
}

/// Reads from a [`BlockServer`], on any number of threads.
#[derive(Debug)]
pub(crate) struct BlockClient {
    socket: PathBuf,
    progress: Arc<Progress>,
    /// Connections that no read is using at the moment.
    idle: Mutex<Vec<UnixStream>>,
    /// When the server last sent a reason for waiting, and that reason.
    last_wait: Mutex<Option<(Instant, String)>>,
    /// Whether a read has failed because of the data, and not because of this node.
    pub(crate) has_failed_object: AtomicBool,
    /// The number of reads in progress that have hit an outage or have waited longer than
    /// [`MAX_NORMAL_WAIT`].
    pub(crate) stalled_reads: AtomicUsize,
}

/// Counts a read as stalled until it is dropped.
struct StalledRead<'a>(&'a AtomicUsize);

impl<'a> StalledRead<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for StalledRead<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The connection through which one pipeline reserves blocks. Reservations only affect speed, so
/// errors are ignored here and surface when the blocks are read.
pub(crate) struct Reservations(io::Result<UnixStream>);

impl BlockClient {
    /// A read that waits for the store keeps reporting to `progress`, and ends if that is
    /// cancelled.
    pub(crate) fn new(socket: PathBuf, progress: Arc<Progress>) -> Self {
        Self {
            socket,
            progress,
            idle: Mutex::default(),
            last_wait: Mutex::default(),
            has_failed_object: AtomicBool::new(false),
            stalled_reads: AtomicUsize::new(0),
        }
    }

    /// Blocks for as long as the store is unavailable.
    pub(crate) fn read(&self, address: Address) -> io::Result<Vec<u8>> {
        let lost = |error| {
            io::Error::other(format!(
                "the node's data cache at {:?} is not responding: {error}",
                self.socket
            ))
        };
        let idle = locked(&self.idle).pop();
        let connection = idle
            .map_or_else(|| UnixStream::connect(&self.socket), Ok)
            .map_err(lost)?;
        send(&connection, &Request::Read(address)).map_err(lost)?;
        let started = Instant::now();
        let mut stall = None;
        // The server sends `WAITING` or `OUTAGE` frames until it has the bytes or an error.
        loop {
            let (kind, bytes) = read_frame(&connection, MAX_BLOCK_BYTES).map_err(lost)?;
            if kind == BYTES {
                locked(&self.idle).push(connection);
                return Ok(bytes);
            }
            let reason = String::from_utf8_lossy(&bytes).into_owned();
            if kind != WAITING && kind != OUTAGE {
                self.has_failed_object
                    .fetch_or(kind == FAILED, Ordering::Relaxed);
                return Err(io::Error::other(reason));
            }
            *locked(&self.last_wait) = Some((Instant::now(), reason));
            self.progress.advance(0).map_err(io::Error::other)?;
            if kind == OUTAGE || started.elapsed() > MAX_NORMAL_WAIT {
                stall.get_or_insert_with(|| StalledRead::new(&self.stalled_reads));
            }
        }
    }

    pub(crate) fn wait_reason(&self) -> Option<String> {
        let (since, reason) = locked(&self.last_wait).clone()?;
        (since.elapsed() < REASON_LIFETIME).then_some(reason)
    }

    pub(crate) fn reservations(&self) -> Reservations {
        Reservations(UnixStream::connect(&self.socket))
    }
}

impl Reservations {
    pub(super) fn update(&self, update: Update) {
        let lists = [&update.reserved, &update.released, &update.expected];
        if let Ok(connection) = &self.0
            && lists.iter().any(|blocks| !blocks.is_empty())
        {
            let _ = send(connection, &Request::Update(update));
        }
    }
}

fn send(connection: &UnixStream, request: &Request) -> io::Result<()> {
    write_frame(connection, REQUEST, &serde_json::to_vec(request)?)
}

fn write_frame(mut connection: &UnixStream, kind: u8, bytes: &[u8]) -> io::Result<()> {
    let header = frame_header(kind, bytes.len() as u64)?;
    // Send the header and body in one write, so that the peer wakes only once.
    connection.write_all(&[&header, bytes].concat())
}

fn frame_header(kind: u8, length: u64) -> io::Result<Vec<u8>> {
    let length = u32::try_from(length).map_err(io::Error::other)?;
    Ok([&[kind], &length.to_le_bytes()[..]].concat())
}

fn read_frame(mut connection: impl Read, max_bytes: u64) -> io::Result<(u8, Vec<u8>)> {
    let (kind, length) = read_header(&mut connection, max_bytes)?;
    Ok((kind, read_body(connection, length)?))
}

/// Returns a frame's kind and length.
fn read_header(mut connection: impl Read, max_bytes: u64) -> io::Result<(u8, u32)> {
    let mut header = [0; 5];
    connection.read_exact(&mut header)?;
    let [kind, length @ ..] = header;
    let length = u32::from_le_bytes(length);
    if u64::from(length) > max_bytes {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok((kind, length))
}

fn read_body(mut connection: impl Read, length: u32) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length as usize];
    connection.read_exact(&mut bytes)?;
    Ok(bytes)
}
