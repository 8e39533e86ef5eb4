//! The relay: everything between this node and others passes through it, so that it can be held back without root rights.
//!
//! Workers and the agent itself connect to it on loopback and say first whom they mean. Others reach a worker at a door of the relay, since
//! a node that is cut off must not be reached either. A connection that is held back stays open and silent, as behind a cut cable.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use convoy_common::relay::{MAX_RELAY_REQUEST_BYTES, RelayRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::links::{Gate, Links, Peer};
use crate::life::DataPlane;

/// Read at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Chunks of one way of a connection that may wait: what a long link holds.
const WAITING_CHUNKS: usize = 64;

/// The first line leaves with the connection.
const OPENING_LIMIT: Duration = Duration::from_secs(5);

/// Connections of others to one worker: two rings, and tries at more.
const MAX_VISITORS: usize = 64;

/// After a connection that could not be taken, as without a free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The relay of this node.
#[derive(Debug)]
pub(super) struct Relay {
    links: watch::Sender<Links>,
    /// Where the own workers listen, by the ports at which others reach them.
    doors: Mutex<BTreeMap<u16, SocketAddr>>,
    outside: IpAddr,
    advertised: IpAddr,
    ports: RangeInclusive<u16>,
}

/// Bytes and when they came.
type Chunk = (Instant, Vec<u8>);

impl Relay {
    /// Starts it; where the processes of this node reach it.
    pub(super) async fn start(data_plane: &DataPlane) -> io::Result<(Arc<Self>, SocketAddr)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let relay = Arc::new(Self {
            links: watch::Sender::default(),
            doors: Mutex::default(),
            outside: data_plane.listen,
            advertised: data_plane.advertised,
            ports: data_plane.ports.clone().unwrap_or(0..=0),
        });
        let serving = Arc::clone(&relay);
        tokio::spawn(async move {
            loop {
                let stream = accept(&listener).await;
                tokio::spawn(Arc::clone(&serving).serve(stream));
            }
        });
        Ok((relay, address))
    }

    /// Changes what happens to all connections.
    pub(super) fn change(&self, change: impl FnOnce(&mut Links)) {
        self.links.send_modify(change);
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream) {
        let served = match timeout(OPENING_LIMIT, opening(&mut stream)).await {
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
            Ok(Err(error)) => Err(error),
            Ok(Ok(RelayRequest::Listen(worker))) => self.open_door(stream, worker).await,
            Ok(Ok(RelayRequest::Worker(address))) => match self.own_worker(address) {
                Some(own) => self.pass_on(stream, own, Peer::OwnWorker).await,
                None => self.pass_on(stream, address, Peer::Worker).await,
            },
            Ok(Ok(RelayRequest::Coordinator(address))) => {
                let host = address.host().trim_matches(['[', ']']);
                let address = (host, address.port());
                self.pass_on(stream, address, Peer::Coordinator).await
            }
        };
        if let Err(error) = served {
            // Whoever dialled sees it hang up, and tries again.
            tracing::debug!(%error, "a connection was not passed on");
        }
    }

    /// Lets others in to a worker until that hangs up.
    async fn open_door(
        self: Arc<Self>,
        mut worker: TcpStream,
        inside: SocketAddr,
    ) -> io::Result<()> {
        // Whoever else runs here must not lead others to where they can't go by themselves.
        if !inside.ip().is_loopback() && inside.ip() != self.outside {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let listener = self.listen_outside().await?;
        let port = listener.local_addr()?.port();
        self.doors().insert(port, inside);
        let answered = worker.write_all(format!("{port}\n").as_bytes()).await;
        if answered.is_ok() {
            tokio::select! {
                // It never says anything more.
                _ = worker.read_u8() => {}
                never = self.let_in(&listener, inside) => match never {},
            }
        }
        self.doors().remove(&port);
        answered
    }

    async fn let_in(self: &Arc<Self>, listener: &TcpListener, inside: SocketAddr) -> Infallible {
        let visitors = Arc::new(Semaphore::new(MAX_VISITORS));
        loop {
            // It is never closed; others wait at the door.
            let visitor = Arc::clone(&visitors).acquire_owned().await;
            let stream = accept(listener).await;
            let relay = Arc::clone(self);
            tokio::spawn(async move {
                let _visitor = visitor;
                let passed = relay.pass_on(stream, inside, Peer::Worker).await;
                if let Err(error) = passed {
                    tracing::debug!(%error, %inside, "a connection was not passed on");
                }
            });
        }
    }

    /// On the first port that is free, as a worker does that listens itself.
    async fn listen_outside(&self) -> io::Result<TcpListener> {
        let mut refused = io::Error::from(io::ErrorKind::AddrInUse);
        for port in self.ports.clone() {
            match TcpListener::bind((self.outside, port)).await {
                Ok(listener) => return Ok(listener),
                Err(error) => refused = error,
            }
        }
        tracing::error!(address = %self.outside, ports = ?self.ports, error = %refused, "a worker can't be reached");
        Err(refused)
    }

    /// Where a worker of this node listens that others reach at `address`.
    fn own_worker(&self, address: SocketAddr) -> Option<SocketAddr> {
        let is_own = address.ip() == self.advertised;
        self.doors()
            .get(&address.port())
            .filter(|_| is_own)
            .copied()
    }

    fn doors(&self) -> MutexGuard<'_, BTreeMap<u16, SocketAddr>> {
        self.doors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects `near` with `far`, until one of them hangs up and all that it said has arrived.
    async fn pass_on(
        &self,
        near: TcpStream,
        far: impl ToSocketAddrs,
        peer: Peer,
    ) -> io::Result<()> {
        let mut gate = Gate::new(&self.links, peer);
        near.set_nodelay(true)?;
        let (from_near, to_near) = near.into_split();
        let (queue, for_far) = mpsc::channel(WAITING_CHUNKS);
        let hearing_near = hear(from_near, queue);
        tokio::pin!(hearing_near);
        let reached = async {
            gate.pass(Instant::now()).await;
            TcpStream::connect(far).await
        };
        let far = tokio::select! {
            // Who gives up before the way is free was never heard of at the other end.
            () = &mut hearing_near => return Ok(()),
            far = reached => far?,
        };
        far.set_nodelay(true)?;
        let (from_far, to_far) = far.into_split();
        let (queue, for_near) = mpsc::channel(WAITING_CHUNKS);
        let hearing = async { tokio::join!(hearing_near, hear(from_far, queue)) };
        let telling = async {
            tokio::select! {
                told = tell(for_far, to_far, gate.clone()) => told,
                told = tell(for_near, to_near, gate.clone()) => told,
            }
        };
        tokio::pin!(telling);
        tokio::select! {
            told = &mut telling => told,
            // Both have hung up; what they said is still on its way.
            _ = hearing => telling.await,
        }
    }
}

async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                tracing::warn!(%error, "the relay can't take a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Reads the first line and nothing beyond it.
async fn opening(stream: &mut TcpStream) -> io::Result<RelayRequest> {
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
async fn hear(mut stream: OwnedReadHalf, queue: mpsc::Sender<Chunk>) {
    loop {
        let mut bytes = Vec::with_capacity(CHUNK_BYTES);
        match stream.read_buf(&mut bytes).await {
            // An error is an end, too, and what came before it was said.
            Ok(0) | Err(_) => return,
            Ok(_) => {
                if queue.send((Instant::now(), bytes)).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Passes on what was heard, as the links allow, until nothing more comes.
async fn tell(
    mut heard: mpsc::Receiver<Chunk>,
    mut stream: OwnedWriteHalf,
    mut gate: Gate,
) -> io::Result<()> {
    while let Some((came, bytes)) = heard.recv().await {
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            gate.pass(came).await;
            let (most, pause) = gate.piece().unwrap_or((rest.len(), Duration::ZERO));
            let (piece, others) = rest.split_at(most.min(rest.len()));
            stream.write_all(piece).await?;
            rest = others;
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    }
    // The end waits as everything else does.
    gate.pass(Instant::now()).await;
    Ok(())
}

#[cfg(test)]
mod tests;
