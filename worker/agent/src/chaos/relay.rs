//! A TCP proxy for chaos testing. All traffic between this node and others passes through it, so
//! that it can be delayed or blocked without root privileges.
//!
//! Workers and the agent connect over loopback and name their destination in the first line.
//! Inbound connections to a worker use a port that the relay forwards, so that a partition blocks
//! both directions. A blocked connection stays open and silent, as if its cable were cut.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use convoy_common::relay::{MAX_RELAY_REQUEST_BYTES, RelayRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::links::{Gate, Links, Peer};
use super::worker_faults::Subscribers;
use crate::sync::locked;
use crate::worker_process::DataPlane;

/// The size of the read buffer.
const CHUNK_BYTES: usize = 64 << 10;

/// Chunks queued per direction of a connection, like data in flight on a long link.
const MAX_QUEUED_CHUNKS: usize = 64;

/// Timeout for the request line, which clients send as soon as they connect.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Limit per worker: enough for its current and next all-reduce ring, plus further connection
/// attempts.
const MAX_INBOUND_CONNECTIONS: usize = 64;

/// Delay after a failed `accept`, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The relay of this node.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) subscribers: Subscribers,
    links: watch::Sender<Links>,
    /// Maps each external port to the address on which its local worker listens.
    forwarded_ports: Mutex<BTreeMap<u16, SocketAddr>>,
    listen_ip: IpAddr,
    advertised: IpAddr,
    ports: RangeInclusive<u16>,
}

/// Received bytes with their arrival time.
type Chunk = (Instant, Vec<u8>);

impl Relay {
    /// Starts the relay. Also returns the address to which local processes connect.
    pub(super) async fn start(data_plane: &DataPlane) -> io::Result<(Arc<Self>, SocketAddr)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let relay = Arc::new(Self {
            subscribers: Subscribers::default(),
            links: watch::Sender::default(),
            forwarded_ports: Mutex::default(),
            listen_ip: data_plane.listen,
            advertised: data_plane.advertised,
            // Port 0 lets the kernel choose a free one.
            ports: data_plane.ports.clone().unwrap_or(0..=0),
        });
        let server = Arc::clone(&relay);
        tokio::spawn(async move {
            loop {
                let stream = accept(&listener).await;
                tokio::spawn(Arc::clone(&server).serve(stream));
            }
        });
        Ok((relay, address))
    }

    /// Updates the faults that apply to all connections.
    pub(super) fn update_links(&self, change: impl FnOnce(&mut Links)) {
        self.links.send_modify(change);
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream) {
        let result = match timeout(REQUEST_TIMEOUT, read_request(&mut stream)).await {
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
            Ok(Err(error)) => Err(error),
            Ok(Ok(RelayRequest::Listen(worker))) => self.forward_port(stream, worker).await,
            Ok(Ok(RelayRequest::Faults(worker))) => self.subscribers.serve(worker, stream).await,
            Ok(Ok(RelayRequest::Worker(address))) => match self.local_worker(address) {
                Some(local) => self.proxy(stream, local, Peer::LocalWorker).await,
                None => self.proxy(stream, address, Peer::Worker).await,
            },
            Ok(Ok(RelayRequest::Coordinator(address))) => {
                let host = address.host().trim_matches(['[', ']']);
                let address = (host, address.port());
                self.proxy(stream, address, Peer::Coordinator).await
            }
        };
        if let Err(error) = result {
            // The client sees the connection close and retries.
            tracing::debug!(%error, "cannot forward a connection");
        }
    }

    /// Forwards an external port to a worker until the worker closes this control connection.
    async fn forward_port(
        self: Arc<Self>,
        mut worker: TcpStream,
        worker_address: SocketAddr,
    ) -> io::Result<()> {
        // Other local processes must not use the relay to expose otherwise unreachable hosts.
        if !worker_address.ip().is_loopback() && worker_address.ip() != self.listen_ip {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let listener = self.bind_external().await?;
        let port = listener.local_addr()?.port();
        locked(&self.forwarded_ports).insert(port, worker_address);
        let result = worker.write_all(format!("{port}\n").as_bytes()).await;
        if result.is_ok() {
            tokio::select! {
                // The worker sends nothing more, so this returns when it disconnects.
                _ = worker.read_u8() => {}
                never = self.accept_inbound(&listener, worker_address) => match never {},
            }
        }
        locked(&self.forwarded_ports).remove(&port);
        result
    }

    async fn accept_inbound(
        self: &Arc<Self>,
        listener: &TcpListener,
        worker_address: SocketAddr,
    ) -> ! {
        let permits = Arc::new(Semaphore::new(MAX_INBOUND_CONNECTIONS));
        loop {
            // The semaphore is never closed. Excess connections wait in the listen backlog.
            let permit = Arc::clone(&permits).acquire_owned().await;
            let stream = accept(listener).await;
            let relay = Arc::clone(self);
            tokio::spawn(async move {
                let _permit = permit;
                let result = relay.proxy(stream, worker_address, Peer::Worker).await;
                if let Err(error) = result {
                    tracing::debug!(%error, inside = %worker_address, "cannot forward a connection");
                }
            });
        }
    }

    /// Binds the first free port in the range, as a worker without a relay would.
    async fn bind_external(&self) -> io::Result<TcpListener> {
        let mut last_error = io::Error::from(io::ErrorKind::AddrInUse);
        for port in self.ports.clone() {
            match TcpListener::bind((self.listen_ip, port)).await {
                Ok(listener) => return Ok(listener),
                Err(error) => last_error = error,
            }
        }
        tracing::error!(address = %self.listen_ip, ports = ?self.ports, error = %last_error, "the network relay for chaos tests cannot bind a port for a worker, so other nodes can't reach that worker");
        Err(last_error)
    }

    /// If `address` is a forwarded port of this node, returns the address of the worker behind it.
    fn local_worker(&self, address: SocketAddr) -> Option<SocketAddr> {
        if address.ip() != self.advertised {
            return None;
        }
        locked(&self.forwarded_ports).get(&address.port()).copied()
    }

    /// Proxies between `client` and `target` until one closes and all its data has been delivered.
    async fn proxy(
        &self,
        client: TcpStream,
        target: impl ToSocketAddrs,
        peer: Peer,
    ) -> io::Result<()> {
        let mut gate = Gate::new(&self.links, peer);
        client.set_nodelay(true)?;
        let (from_client, to_client) = client.into_split();
        // Each direction has a reader that stamps chunks with their arrival time and queues them,
        // and a writer that forwards them when the gate allows. `target_queue` holds the chunks for
        // the target, and `client_queue` those for the client.
        let (queue, target_queue) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let client_reader = read_chunks(from_client, queue);
        tokio::pin!(client_reader);
        let connect = async {
            gate.wait(Instant::now()).await;
            TcpStream::connect(target).await
        };
        let target = tokio::select! {
            // If the client gives up while the link is blocked, the target never sees a connection.
            () = &mut client_reader => return Ok(()),
            target = connect => target?,
        };
        target.set_nodelay(true)?;
        let (from_target, to_target) = target.into_split();
        let (queue, client_queue) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let readers = async { tokio::join!(client_reader, read_chunks(from_target, queue)) };
        let writers = async {
            tokio::select! {
                result = write_chunks(target_queue, to_target, gate.clone()) => result,
                result = write_chunks(client_queue, to_client, gate.clone()) => result,
            }
        };
        tokio::pin!(writers);
        tokio::select! {
            result = &mut writers => result,
            // Both sides have closed; deliver the queued data.
            _ = readers => writers.await,
        }
    }
}

async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                tracing::warn!(%error, "the network relay for chaos tests cannot accept a connection");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Reads the first line and nothing beyond it.
async fn read_request(stream: &mut TcpStream) -> io::Result<RelayRequest> {
    let mut line = Vec::new();
    while line.last() != Some(&b'\n') {
        if line.len() == MAX_RELAY_REQUEST_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        line.push(stream.read_u8().await?);
    }
    let line = String::from_utf8_lossy(&line);
    line.parse().map_err(io::Error::other)
}

/// Reads until the other end hangs up.
async fn read_chunks(mut stream: OwnedReadHalf, queue: mpsc::Sender<Chunk>) {
    loop {
        let mut bytes = Vec::with_capacity(CHUNK_BYTES);
        match stream.read_buf(&mut bytes).await {
            // Treat an error as EOF, so that earlier data is still delivered.
            Ok(0) | Err(_) => return,
            Ok(_) => {
                if queue.send((Instant::now(), bytes)).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Writes queued chunks, subject to the active faults, until the queue closes.
async fn write_chunks(
    mut queue: mpsc::Receiver<Chunk>,
    mut stream: OwnedWriteHalf,
    mut gate: Gate,
) -> io::Result<()> {
    while let Some((arrived_at, bytes)) = queue.recv().await {
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            gate.wait(arrived_at).await;
            let (max_bytes, pause) = gate.pacing().unwrap_or((rest.len(), Duration::ZERO));
            let (piece, tail) = rest.split_at(max_bytes.min(rest.len()));
            stream.write_all(piece).await?;
            rest = tail;
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    }
    // EOF is delayed like data.
    gate.wait(Instant::now()).await;
    Ok(())
}

#[cfg(test)]
mod tests;
