//! Connects one worker to its peers in an all-reduce ring: the next rank, the previous rank and, in
//! large groups, *partners* with which it has direct connections (*shortcuts*). All handshakes run
//! concurrently. Running them in sequence would deadlock, because each peer waits for its own peers
//! too.

use std::io;
use std::iter::{once, zip};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use convoy_access::{ClusterKey, Role};
use convoy_common::ids::Rank;
use convoy_common::topology::partners;
use rustix::event::{PollFd, PollFlags};

use crate::abort::AbortHandle;
use crate::error::{CollectiveError, Failure};
use crate::wake::{WakeEvent, wait_for};

use super::acceptor::Acceptor;
use super::dial::Dialer;
use super::link::Link;
use super::member::{Identity, Peer, Peers, RingListener};
use super::progress_thread::Links;
use super::tls::TlsSession;

/// One member's progress in connecting to its peers.
pub(super) struct Join<'a> {
    identity: &'a Identity,
    peers: &'a Peers,
    /// One for the next rank, followed by one for each partner with a lower rank.
    dialers: Vec<Dialer>,
    acceptor: Acceptor<'a>,
    key: Option<ClusterKey>,
    timeout: Duration,
    deadline: Instant,
    abort: &'a AbortHandle,
    /// Signalled by `abort`.
    wake: &'a WakeEvent,
}

impl<'a> Join<'a> {
    pub(super) fn new(
        listener: &'a RingListener,
        identity: &'a Identity,
        peers: &'a Peers,
        timeout: Duration,
        abort: &'a AbortHandle,
        wake: &'a WakeEvent,
    ) -> Self {
        let now = Instant::now();
        // Shortcuts are dialled by the higher rank, which is the opposite of the ring's direction.
        // As a result no rank dials the same peer twice, and a listener can identify each
        // connection by the rank that dialled it.
        let shortcuts = peers.shortcuts.iter().copied();
        let (lower, higher): (Vec<_>, Vec<_>) =
            shortcuts.partition(|peer| peer.rank < identity.rank);
        let dial = |peer| Dialer::new(identity.clone(), peer, listener, now);
        let expected = once(peers.previous).chain(higher).collect();
        Self {
            identity,
            peers,
            dialers: once(peers.next).chain(lower).map(dial).collect(),
            acceptor: Acceptor::new(listener, identity.clone(), expected),
            key: listener.key(),
            timeout,
            deadline: now + timeout,
            abort,
            wake,
        }
    }

    /// Returns once all peers are connected.
    pub(super) fn run(mut self) -> Result<Links, CollectiveError> {
        loop {
            if let Some(error) = self.abort.error() {
                return Err(error);
            }
            let now = Instant::now();
            for dialer in &mut self.dialers {
                dialer.step(now)?;
            }
            self.acceptor.step(now)?;
            let has_dialled = self.dialers.iter().all(Dialer::is_established);
            if has_dialled && self.acceptor.missing().next().is_none() {
                return self.into_links();
            }
            if now >= self.deadline {
                return Err(self.timeout_error());
            }
            self.wait_for_events(now)?;
        }
    }

    fn into_links(self) -> Result<Links, CollectiveError> {
        let link = |stream: Option<TcpStream>, peer: Peer, role: Role| {
            let Some(stream) = stream else {
                unreachable!("all handshakes have succeeded, so each has a stream")
            };
            Link::new(stream, peer, |stream| match &self.key {
                Some(key) => TlsSession::new(stream, key, role, self.identity, peer),
                None => Err(io::Error::other("encryption requires a cluster key")),
            })
        };
        let (rank, peers) = (self.identity.rank, self.peers);
        // `dialled` is in the order of `dialers`: the next rank, then the lower partners in the
        // order of `peers.shortcuts`. The code below takes the streams in that same order.
        let mut dialled = self.dialers.into_iter().filter_map(Dialer::into_stream);
        let mut accepted = self.acceptor.into_streams();
        let mut links = Links {
            next: link(dialled.next(), peers.next, Role::Dialer)?,
            previous: link(
                accepted.remove(&peers.previous.rank),
                peers.previous,
                Role::Listener,
            )?,
            shortcuts: Vec::new(),
        };
        for (peer, partner) in zip(&peers.shortcuts, partners(rank, self.identity.world)) {
            let shortcut = match accepted.remove(&peer.rank) {
                Some(stream) => link(Some(stream), *peer, Role::Listener)?,
                None => link(dialled.next(), *peer, Role::Dialer)?,
            };
            links.shortcuts.push((partner, shortcut));
        }
        Ok(links)
    }

    fn timeout_error(&self) -> CollectiveError {
        let (mut missing, mut ranks) = (Vec::new(), Vec::new());
        let mut add = |rank: Rank, description: String| {
            missing.push(description);
            // A peer may be missing on two connections, but its rank is listed only once.
            if !ranks.contains(&rank) {
                ranks.push(rank);
            }
        };
        for dialer in self.dialers.iter().filter(|one| !one.is_established()) {
            let peer = dialer.peer();
            let role = if peer == self.peers.next { "next " } else { "" };
            add(peer.rank, format!("{role}{}", dialer.describe_failure()));
        }
        for &Peer { rank, address, .. } in self.acceptor.missing() {
            let is_previous = rank == self.peers.previous.rank;
            let role = if is_previous { "previous " } else { "" };
            let description = format!("{role}rank {rank} at {address} has not connected");
            add(rank, description);
        }
        Failure::NotConnected {
            limit: self.timeout,
            missing: missing.join(", ") + &self.acceptor.describe_rejection().unwrap_or_default(),
            ranks,
        }
        .into()
    }

    fn wait_for_events(&self, now: Instant) -> Result<(), CollectiveError> {
        let deadlines = self.dialers.iter().filter_map(Dialer::next_deadline);
        let wake_at = deadlines
            .chain(self.acceptor.next_deadline())
            .fold(self.deadline, Instant::min);
        let mut interests = vec![PollFd::new(self.wake, PollFlags::IN)];
        let dialling = self.dialers.iter().filter_map(Dialer::interest);
        let sockets = dialling.chain(self.acceptor.interests());
        interests.extend(sockets.map(|(socket, flags)| PollFd::from_borrowed_fd(socket, flags)));
        wait_for(&mut interests, Some(wake_at.saturating_duration_since(now)))
            .map_err(|source| CollectiveError::system("wait for other workers to connect", source))
    }
}
