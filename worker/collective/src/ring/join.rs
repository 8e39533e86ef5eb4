//! Joins a ring by running the handshakes with both neighbours concurrently. Running them in
//! sequence would deadlock, because each neighbour waits for its own neighbours too.

use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags};

use crate::abort::AbortHandle;
use crate::error::{CollectiveError, Failure};
use crate::wake::{WakeEvent, wait_for};

use super::acceptor::Acceptor;
use super::dial::Dialer;
use super::link::Link;
use super::member::{Identity, Peer, RingListener};
use super::progress_thread::Links;

/// One member's progress in connecting to its neighbours.
pub(super) struct Join<'a> {
    next: Peer,
    previous: Peer,
    dialer: Dialer,
    acceptor: Acceptor<'a>,
    timeout: Duration,
    deadline: Instant,
    abort: &'a AbortHandle,
    /// Signalled by `abort`.
    wake: &'a WakeEvent,
}

impl<'a> Join<'a> {
    pub(super) fn new(
        listener: &'a RingListener,
        identity: &Identity,
        (next, previous): (Peer, Peer),
        timeout: Duration,
        abort: &'a AbortHandle,
        wake: &'a WakeEvent,
    ) -> Self {
        let now = Instant::now();
        Self {
            next,
            previous,
            dialer: Dialer::new(identity.clone(), next, listener, now),
            acceptor: Acceptor::new(listener, identity.clone(), previous),
            timeout,
            deadline: now + timeout,
            abort,
            wake,
        }
    }

    /// Returns once both neighbours are connected.
    pub(super) fn run(mut self) -> Result<Links, CollectiveError> {
        loop {
            if let Some(error) = self.abort.error() {
                return Err(error);
            }
            let now = Instant::now();
            self.dialer.step(now)?;
            self.acceptor.step(now)?;
            if self.dialer.is_established() && self.acceptor.has_admitted() {
                return self.into_links();
            }
            if now >= self.deadline {
                return Err(self.timeout_error());
            }
            self.wait_for_events(now)?;
        }
    }

    fn into_links(self) -> Result<Links, CollectiveError> {
        let (Some(next), Some(previous)) = (self.dialer.into_stream(), self.acceptor.into_stream())
        else {
            unreachable!("both handshakes have succeeded, so each has a stream");
        };
        Ok(Links {
            next: Link::new(next, self.next)?,
            previous: Link::new(previous, self.previous)?,
        })
    }

    fn timeout_error(&self) -> CollectiveError {
        let (next, previous) = (self.next.rank, self.previous.rank);
        let (missing, mut ranks) =
            match (self.dialer.is_established(), self.acceptor.has_admitted()) {
                (true, _) => (self.acceptor.describe_failure(), vec![previous]),
                (false, true) => (self.dialer.describe_failure(), vec![next]),
                (false, false) => {
                    let both = format!(
                        "{}, {}",
                        self.dialer.describe_failure(),
                        self.acceptor.describe_failure()
                    );
                    (both, vec![next, previous])
                }
            };
        // In a ring of two, both neighbours are the same rank.
        ranks.dedup();
        Failure::NotConnected {
            limit: self.timeout,
            missing,
            ranks,
        }
        .into()
    }

    fn wait_for_events(&self, now: Instant) -> Result<(), CollectiveError> {
        let deadlines = [
            Some(self.deadline),
            self.dialer.next_deadline(),
            self.acceptor.next_deadline(),
        ];
        let wake_at = deadlines
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(self.deadline);
        let mut interests = vec![PollFd::new(self.wake, PollFlags::IN)];
        let sockets = self
            .dialer
            .interest()
            .into_iter()
            .chain(self.acceptor.interests());
        interests.extend(sockets.map(|(socket, flags)| PollFd::from_borrowed_fd(socket, flags)));
        wait_for(&mut interests, Some(wake_at.saturating_duration_since(now)))
            .map_err(|source| CollectiveError::system("wait for ring neighbours", source))
    }
}
