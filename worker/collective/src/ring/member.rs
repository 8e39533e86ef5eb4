//! The identities of a ring's members, and the listening socket on which a worker accepts its
//! peers.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use convoy_access::{Access, ClusterKey};
use convoy_common::ids::{Attempt, Incarnation, JobId, Rank};
use convoy_common::topology::{partners, ring_neighbours};

use crate::error::{CollectiveError, Failure};
use crate::sync::locked;

/// Identifies a ring and this member within it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub job: JobId,
    /// Identifies the try to form a group of workers that this ring belongs to.
    pub attempt: Attempt,
    /// This member's index in `0..world`.
    pub rank: Rank,
    /// The number of members.
    pub world: u32,
    /// Identifies this member's process.
    pub incarnation: Incarnation,
}

impl Identity {
    /// The next and the previous rank.
    fn neighbours(&self) -> Result<[Rank; 2], CollectiveError> {
        let Self { rank, world, .. } = *self;
        if rank.0 >= world {
            let reason = format!("rank {rank} is out of range for a world size of {world}");
            return Err(Failure::InvalidRing { reason }.into());
        }
        Ok(ring_neighbours(rank, world))
    }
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

/// A member at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub rank: Rank,
    /// Where it listens.
    pub address: SocketAddr,
    /// Identifies the expected process, so that an earlier or later one with this rank is rejected.
    pub incarnation: Incarnation,
    /// Whether connections with it use TLS, under the listener's key. Both ends must be given the
    /// same value: it is not negotiated, so a man in the middle can't turn it off.
    pub is_encrypted: bool,
}

/// The members that one rank is connected to.
#[derive(Clone, Debug)]
pub struct Peers {
    pub next: Peer,
    pub previous: Peer,
    /// The rank's [`partners`] in order: peers outside the ring with which it has direct
    /// connections for faster all-reduces. Empty on all ranks if the group does not use these
    /// shortcuts.
    pub shortcuts: Vec<Peer>,
}

impl Peers {
    /// Looks up the peers of `identity` by their ranks.
    ///
    /// # Errors
    /// If `look_up` fails, or the identity's rank is out of range.
    pub fn find<E: From<CollectiveError>>(
        identity: &Identity,
        has_shortcuts: bool,
        look_up: impl Fn(Rank) -> Result<Peer, E>,
    ) -> Result<Self, E> {
        let [next, previous] = identity.neighbours()?;
        let partners = partners(identity.rank, identity.world);
        let shortcuts = partners.iter().filter(|_| has_shortcuts);
        Ok(Self {
            next: look_up(next)?,
            previous: look_up(previous)?,
            shortcuts: shortcuts
                .map(|partner| look_up(partner.rank))
                .collect::<Result<_, E>>()?,
        })
    }

    /// Checks that these are the ranks to which `identity` must be connected.
    pub(super) fn check(&self, identity: &Identity) -> Result<(), CollectiveError> {
        let Identity { rank, world, .. } = *identity;
        let [next, previous] = identity.neighbours()?;
        let expected = Vec::from_iter(partners(rank, world).iter().map(|one| one.rank.0));
        let actual = Vec::from_iter(self.shortcuts.iter().map(|peer| peer.rank.0));
        let reason = if world > 1 && (self.next.rank, self.previous.rank) != (next, previous) {
            format!(
                "rank {rank} of {world} must have the neighbours {next} and {previous} (got {} and {})",
                self.next.rank, self.previous.rank
            )
        } else if !actual.is_empty() && actual != expected {
            format!(
                "rank {rank} of {world} must have the all-reduce partners {expected:?} (got {actual:?})"
            )
        } else {
            return Ok(());
        };
        Err(Failure::InvalidRing { reason }.into())
    }
}

/// The socket to which peers connect. A process creates one and reuses it for all its rings. Its
/// key, if any, authenticates all peers.
#[derive(Debug)]
pub struct RingListener {
    listener: TcpListener,
    address: SocketAddr,
    key: RingKey,
    /// The relay for outgoing connections; see `convoy_common::relay`.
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

    /// Listens on the first free port in `ports`; 0 picks any. If `access` has a key, all
    /// peers must prove that they have it.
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
        let operation = format!("listen for other workers on {host}, {ports}");
        Err(Failure::System { operation, source }.into())
    }

    /// Routes outgoing connections through an agent's relay, for chaos tests.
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
