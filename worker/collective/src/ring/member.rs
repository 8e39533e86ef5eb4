//! The identities of a ring's members, and the listening socket on which a worker accepts its
//! previous rank.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use convoy_access::{Access, ClusterKey};
use convoy_common::ids::{Attempt, Incarnation, JobId, Rank};

use crate::error::{CollectiveError, Failure};
use crate::sync::locked;

/// Identifies a ring and this member within it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub job: JobId,
    /// The attempt that this ring is built for.
    pub attempt: Attempt,
    /// This member's index in `0..world`.
    pub rank: Rank,
    /// The number of members.
    pub world: u32,
    /// Identifies this member's process.
    pub incarnation: Incarnation,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            job,
            attempt,
            rank,
            world,
            incarnation,
        } = self;
        write!(
            f,
            "rank {rank} of {world} (job {job}, attempt {attempt}, incarnation {incarnation})"
        )
    }
}

/// A neighbour in the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub rank: Rank,
    /// Where it listens.
    pub address: SocketAddr,
    /// The expected process. Any other incarnation is rejected.
    pub incarnation: Incarnation,
}

/// The socket to which the previous rank connects. A process creates one and reuses it for all its
/// rings. Its key, if any, authenticates both neighbours.
#[derive(Debug)]
pub struct RingListener {
    listener: TcpListener,
    address: SocketAddr,
    key: RingKey,
    /// The relay for connections to the next rank; see `convoy_common::relay`.
    relay: Option<SocketAddr>,
}

/// A handle for changing a listener's key from any thread.
#[derive(Clone, Debug)]
pub struct RingKey(Arc<Mutex<Option<ClusterKey>>>);

impl RingKey {
    /// Sets the key for rings that are connected from now on.
    pub fn set(&self, key: ClusterKey) {
        *locked(&self.0) = Some(key);
    }
}

impl RingListener {
    /// Listens on a loopback `address` without authentication. Port 0 picks a free port.
    ///
    /// # Errors
    /// [`Failure::InsecureListener`] for any other address, [`Failure::System`] if binding fails.
    pub fn bind(address: SocketAddr) -> Result<Self, CollectiveError> {
        let port = address.port();
        Self::bind_within(address.ip(), port..=port, &Access::Loopback)
    }

    /// Listens on the first free port in `ports`; 0 picks any. If `access` has a key, both
    /// neighbours must prove that they have it.
    ///
    /// # Errors
    /// [`Failure::InsecureListener`] if unauthenticated hosts could connect, [`Failure::System`] if
    /// the address is unavailable or no port is free.
    pub fn bind_within(
        host: IpAddr,
        ports: RangeInclusive<u16>,
        access: &Access,
    ) -> Result<Self, CollectiveError> {
        access
            .check_listen(host)
            .map_err(Failure::InsecureListener)?;
        let listen = |port: u16| {
            let listener = TcpListener::bind(SocketAddr::new(host, port))?;
            listener.set_nonblocking(true)?;
            let address = listener.local_addr()?;
            let key = RingKey(Arc::new(Mutex::new(access.key().cloned())));
            Ok(Self {
                listener,
                address,
                key,
                relay: None,
            })
        };
        let (first, last) = (*ports.start(), *ports.end());
        // Try the next port only if this one is in use; any other error would just repeat.
        let mut source = io::Error::from(io::ErrorKind::AddrInUse);
        for port in ports {
            match listen(port) {
                Ok(listening) => return Ok(listening),
                Err(error) => source = error,
            }
            if source.kind() != io::ErrorKind::AddrInUse {
                break;
            }
        }
        let ports = if first == last {
            first.to_string()
        } else {
            format!("any port from {first} to {last}")
        };
        let operation = format!("listen for ring neighbours on {host}, {ports}");
        Err(Failure::System { operation, source }.into())
    }

    /// Routes connections to the next rank through an agent's relay, for chaos tests.
    #[must_use]
    pub fn with_relay(self, relay: SocketAddr) -> Self {
        let relay = Some(relay);
        Self { relay, ..self }
    }

    /// The bound address, including the assigned port.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn listener(&self) -> &TcpListener {
        &self.listener
    }

    /// A handle for changing this listener's key.
    #[must_use]
    pub fn ring_key(&self) -> RingKey {
        self.key.clone()
    }

    pub(super) fn key(&self) -> Option<ClusterKey> {
        locked(&self.key.0).clone()
    }

    pub(super) fn relay(&self) -> Option<SocketAddr> {
        self.relay
    }
}
