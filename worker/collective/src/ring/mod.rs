//! All-reduce over a TCP ring: each rank sends to the next one and receives from the previous one.
//! Large groups also have *shortcuts*, which are direct connections between ranks that are not
//! neighbours. Small all-reduces use those (see `halving`), since the many hops around the ring
//! would dominate their time.
//!
//! [`TcpRing::connect`] runs the handshakes with all peers on the caller's thread (see `join`).
//! After that, a background progress thread owns the sockets. It starts TLS on the links that are
//! encrypted (`tls`), and runs the queued operations (`exchange`).

mod acceptor;
mod connect;
mod dial;
mod exchange;
mod frame;
pub mod fuzzing;
mod halving;
mod join;
mod link;
mod member;
mod overlap;
mod payload;
mod progress_thread;
mod schedule;
mod tls;
mod wire;

use std::fmt;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use convoy_common::ids::Rank;

use crate::abort::AbortHandle;
use crate::buffer::SharedBuffer;
use crate::collective::{Collective, OpTag, ReadyEvent, Ticket};
use crate::element::ReduceOp;
use crate::error::CollectiveError;
use crate::holders::Holders;
use crate::operation::Request;
use crate::queue::Queue;

use join::Join;
use progress_thread::Links;

pub use member::{Identity, Peer, Peers, RingKey, RingListener};

/// One rank of a TCP ring. Dropping it releases all submitted buffers and closes the connections,
/// which fails any unfinished operations of the other ranks.
pub struct TcpRing {
    identity: Identity,
    queue: Arc<Queue<Request>>,
    /// The progress thread. `None` in a ring with a single rank.
    thread: Option<JoinHandle<()>>,
}

impl TcpRing {
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Blocks until all `peers` are connected, `timeout` expires or `abort` fires. If the listener
    /// has a cluster key, each must prove that it has it. A ring of one ignores its peers.
    ///
    /// The listener rejects a peer with the wrong job, attempt, incarnation, rank or world size,
    /// and keeps waiting; the errors on both sides list the mismatch. A neighbour that is still in
    /// an older attempt is retried.
    ///
    /// # Errors
    /// If a peer is missing at the timeout or rejects this rank, on an abort, if `peers` are not
    /// those of `identity`, or if a system call fails.
    pub fn connect(
        listener: &RingListener,
        identity: Identity,
        peers: &Peers,
        timeout: Duration,
        abort: AbortHandle,
    ) -> Result<Self, CollectiveError> {
        peers.check(&identity)?;
        if let Some(error) = abort.error() {
            return Err(error);
        }
        let queue = Queue::new(abort).map_err(|source| {
            CollectiveError::system("create an eventfd for worker communication", source)
        })?;
        if identity.world == 1 {
            return Ok(Self {
                identity,
                queue,
                thread: None,
            });
        }

        let join = Join::new(
            listener,
            &identity,
            peers,
            timeout,
            queue.abort_handle(),
            queue.wake_event(),
        );
        let links = join.run()?;
        let thread = spawn(identity.clone(), links, Arc::clone(&queue))?;
        Ok(Self {
            identity,
            queue,
            thread: Some(thread),
        })
    }
}

impl Collective for TcpRing {
    fn submit(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
        _ready: ReadyEvent,
    ) -> Result<Ticket, CollectiveError> {
        // Host memory is written by the CPU, so there is no GPU work to wait for.
        self.enqueue(buffer, Request::Reduce(op), tag)
    }

    fn submit_copy(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        holders: &Holders,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        holders.check(self.identity.world)?;
        self.enqueue(buffer, Request::Copy(holders.clone()), tag)
    }

    fn check(&self) -> Result<(), CollectiveError> {
        self.queue.check()
    }

    fn wait(&self, ticket: Ticket) -> Result<(), CollectiveError> {
        self.queue.wait(ticket)
    }

    fn abort_handle(&self) -> AbortHandle {
        self.queue.abort_handle().clone()
    }

    fn rank(&self) -> Rank {
        self.identity.rank
    }

    fn world(&self) -> u32 {
        self.identity.world
    }
}

impl TcpRing {
    fn enqueue(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        request: Request,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        match self.thread {
            Some(_) => self.queue.submit(buffer, request.op(), request, tag),
            None => self.queue.submit_single_rank(),
        }
    }
}

impl Drop for TcpRing {
    fn drop(&mut self) {
        self.queue.close();
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, it has already failed the queue.
            let _ = thread.join();
        }
    }
}

impl fmt::Debug for TcpRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpRing")
            .field("me", &self.identity)
            .finish_non_exhaustive()
    }
}

fn spawn(
    identity: Identity,
    links: Links,
    queue: Arc<Queue<Request>>,
) -> Result<JoinHandle<()>, CollectiveError> {
    let name = format!("ring-{}", identity.attempt);
    let run = move || progress_thread::run(identity, links, queue);
    std::thread::Builder::new()
        .name(name)
        .spawn(run)
        .map_err(|source| CollectiveError::system("start the communication thread", source))
}
