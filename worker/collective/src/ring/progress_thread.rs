//! The background thread of a TCP ring. It owns the sockets and runs the queued operations in
//! order, one at a time except for large all-reduces (see `overlap`). Besides its two ring
//! neighbours, a rank in a large group has direct connections to other ranks, called *shortcuts*.
//! When the thread ends it closes all sockets, so that all these peers notice the failure.

use std::sync::Arc;

use convoy_common::topology::{MAX_PARTNERS, Partner};
use rustix::event::{PollFd, PollFlags};

use crate::error::CollectiveError;
use crate::operation::{Header, Op, Operation, Request};
use crate::queue::{FailOnDrop, Queue};
use crate::wake::{hangup_flags, wait_for};

use super::exchange::Exchange;
use super::halving::{Transfer, beats_ring};
use super::link::Link;
use super::member::Identity;
use super::overlap::Overlap;
use super::payload::{Scratch, new_scratch};
use super::schedule::{AllReduceSchedule, BroadcastSchedule, PIPELINED_SEGMENT_BYTES, Schedule};

/// The most file descriptors that one poll watches: the wake event, both ring neighbours and the
/// shortcuts. A fixed limit lets the poll avoid allocating.
const MAX_INTERESTS: usize = 3 + MAX_PARTNERS;

/// The connections of a ring member.
#[derive(Debug)]
pub(super) struct Links {
    /// Used for sending.
    pub(super) next: Link,
    /// Used for receiving.
    pub(super) previous: Link,
    /// Used in both directions. In the order of the reduce-scatter.
    pub(super) shortcuts: Vec<(Partner, Link)>,
}

impl Links {
    fn iter(&self) -> impl Iterator<Item = &Link> + Clone {
        let shortcuts = self.shortcuts.iter().map(|(_, link)| link);
        [&self.next, &self.previous].into_iter().chain(shortcuts)
    }
}

/// Runs operations until something fails or the ring is dropped.
pub(super) fn run(identity: Identity, links: Links, queue: Arc<Queue<Request>>) {
    let mut guard = FailOnDrop {
        queue: &queue,
        error: None,
    };
    let mut thread = ProgressThread {
        identity,
        links: &links,
        queue: &queue,
        scratch: new_scratch(),
        overlap: Overlap::new(),
    };
    let error = thread.run();
    tracing::debug!(rank = %thread.identity.rank, attempt = %thread.identity.attempt, reason = %error, "ring ended");
    // Release the running operations' buffers now, because callers may use them as soon as they see
    // the error.
    drop(thread);
    // Close the sockets first, so that neighbours notice the failure while local callers wake up.
    drop(links);
    guard.error = Some(error);
}

struct ProgressThread<'a> {
    identity: Identity,
    links: &'a Links,
    queue: &'a Queue<Request>,
    scratch: Scratch,
    overlap: Overlap,
}

impl ProgressThread<'_> {
    fn run(&mut self) -> CollectiveError {
        if let Err(error) = self.run_tls_handshakes() {
            return error;
        }
        loop {
            let result = match self.queue.next() {
                Some(operation) if self.overlaps(&operation.header) => {
                    self.perform_overlapping(operation)
                }
                Some(operation) => self.perform(operation),
                None => self.wait_for_work(),
            };
            if let Err(error) = result.and_then(|()| self.queue.check_interrupted()) {
                return error;
            }
        }
    }

    /// Runs the TLS handshakes of all links concurrently. In sequence they could deadlock, since
    /// each peer is waiting for other handshakes too.
    fn run_tls_handshakes(&self) -> Result<(), CollectiveError> {
        loop {
            let mut pending = Vec::new();
            for link in self.links.iter() {
                pending.extend(link.handshake()?.map(|flags| (link, flags)));
            }
            if pending.is_empty() {
                return Ok(());
            }
            watch(self.queue, pending.into_iter())?;
        }
    }

    /// Waits for a submission, an abort, or the end of a connection.
    fn wait_for_work(&mut self) -> Result<(), CollectiveError> {
        // Don't poll for input: early data from a peer stays in the socket until this rank submits
        // the operation.
        let watched = self.links.iter().map(|link| (link, PollFlags::RDHUP));
        // A hangup while idle breaks the ring: any further operation would need that peer.
        match watch(self.queue, watched)? {
            Some(link) => Err(link.peer_lost(link.hangup_error(), "between operations")),
            None => Ok(()),
        }
    }

    fn perform(&mut self, operation: Operation<Request>) -> Result<(), CollectiveError> {
        let Operation {
            header,
            request,
            buffer,
        } = operation;
        let outcome = header.with_elements(&*buffer, |elements| {
            self.route(header, &request, elements.into_bytes())
        });
        // Release the buffer first: the caller may need sole ownership as soon as `wait` returns.
        drop(buffer);
        outcome?;
        self.queue.complete();
        Ok(())
    }

    /// Whether an operation is sent in chunks, so that it can overlap with others. All ranks make
    /// the same choice. Groups without shortcuts never use chunks, since their ring has few hops.
    fn overlaps(&self, header: &Header) -> bool {
        let bytes = header.elements as usize * header.dtype.bytes();
        // Chunks cost extra system calls, so the first operation of a phase (bucket 0) uses none.
        // It would gain little: a step's first gradient bucket is small and starts long before the
        // others.
        matches!(header.op, Op::Reduce(_))
            && header.tag.bucket > 0
            && bytes > 0
            && !self.links.shortcuts.is_empty()
            && !beats_ring(bytes, self.identity.world)
    }

    /// Runs `first`, together with any operations submitted meanwhile that can overlap with it,
    /// until all are complete.
    fn perform_overlapping(&mut self, first: Operation<Request>) -> Result<(), CollectiveError> {
        let ring = [&self.links.next, &self.links.previous];
        let mut submitted = Some(first);
        loop {
            self.queue.check_interrupted()?;
            // Start `first`, and then each queued operation that may join the running ones.
            while let Some(operation) = submitted.take().or_else(|| {
                self.queue
                    .next_if(|next| self.overlaps(&next.header) && self.overlap.admits(next))
            }) {
                let schedule = self.ring_schedule(&operation.header);
                self.overlap.start(operation, schedule);
            }
            let mut has_advanced = self.overlap.advance(ring, &mut self.scratch)?;
            while self.overlap.finish_oldest() {
                self.queue.complete();
                has_advanced = true;
            }
            if self.overlap.is_empty() {
                return Ok(());
            }
            if has_advanced {
                continue;
            }
            // Nothing can move, so sleep until a socket is ready. Also watch the shortcuts for
            // hangups, but only while no peer can have finished and disconnected normally.
            let transfers = ring.into_iter().zip(self.overlap.interests());
            let blocks_all = self.overlap.blocks_all_ranks();
            let waiting = self.links.shortcuts.iter().filter(|_| blocks_all);
            let watched = transfers
                .filter(|(_, flags)| !flags.is_empty())
                .chain(waiting.map(|(_, link)| (link, PollFlags::RDHUP)));
            if let Some(link) = watch(self.queue, watched)? {
                return Err(self.overlap.peer_lost(link, link.hangup_error()));
            }
        }
    }

    fn ring_schedule(&self, header: &Header) -> Schedule {
        let Identity { rank, world, .. } = self.identity;
        let min_piece_bytes = match self.links.shortcuts.is_empty() {
            true => 0,
            false => world as usize * PIPELINED_SEGMENT_BYTES,
        };
        let elements = header.elements as usize;
        Schedule::AllReduce(AllReduceSchedule::new(
            rank,
            world,
            elements,
            header.dtype,
            min_piece_bytes,
        ))
    }

    /// Runs an operation around the ring or over the shortcuts. All ranks make the same choice.
    fn route(
        &mut self,
        header: Header,
        request: &Request,
        buffer: &mut [u8],
    ) -> Result<(), CollectiveError> {
        let Identity { rank, world, .. } = self.identity;
        let bytes = buffer.len();
        let has_shortcuts = !self.links.shortcuts.is_empty();
        let schedule = match request {
            Request::Reduce(_) if has_shortcuts && beats_ring(bytes, world) => {
                return self.reduce_over_shortcuts(header, buffer);
            }
            Request::Reduce(_) => self.ring_schedule(&header),
            Request::Copy(holders) => {
                Schedule::Broadcast(BroadcastSchedule::new(rank, world, holders, bytes))
            }
        };
        self.exchange(header, schedule, None, buffer)
    }

    fn reduce_over_shortcuts(
        &mut self,
        header: Header,
        buffer: &mut [u8],
    ) -> Result<(), CollectiveError> {
        // Compare headers around the ring first. Ranks that disagree about the operation may choose
        // different routes, and would otherwise wait for each other on different sockets forever.
        self.exchange(header, Schedule::Header, None, buffer)?;
        let shortcuts = self.links.shortcuts.iter().enumerate();
        for (index, (partner, _)) in shortcuts.clone() {
            let transfer = Transfer::scatter(partner, buffer.len());
            self.exchange(header, Schedule::Shortcut(transfer), Some(index), buffer)?;
        }
        for (index, (partner, _)) in shortcuts.rev() {
            let transfer = Transfer::gather(partner, buffer.len());
            self.exchange(header, Schedule::Shortcut(transfer), Some(index), buffer)?;
        }
        Ok(())
    }

    /// Runs `schedule` on the shortcut with the index `shortcut`, or on the ring if that is `None`.
    /// Sleeps while both directions would block.
    fn exchange(
        &mut self,
        header: Header,
        schedule: Schedule,
        shortcut: Option<usize>,
        buffer: &mut [u8],
    ) -> Result<(), CollectiveError> {
        let (shortcuts, bytes) = (&self.links.shortcuts, buffer.len());
        let (next, previous) = match shortcut {
            Some(index) => (&shortcuts[index].1, &shortcuts[index].1),
            None => (&self.links.next, &self.links.previous),
        };
        let mut exchange = Exchange::new(header, schedule, buffer, &mut self.scratch);
        loop {
            self.queue.check_interrupted()?;
            // If sending fails, the real cause may be a header mismatch, so look for one.
            let sent = exchange
                .send(next)
                .map_err(|lost| exchange.mismatch_or(lost, previous))?;
            let received = exchange.receive(previous)?;
            let (unsent, unreceived) = (exchange.has_unsent(), exchange.has_unreceived());
            if !unsent && !unreceived {
                return Ok(());
            }
            if sent || received {
                continue;
            }
            // Neither direction can move, so sleep until one of them can.
            let mut send_flags = PollFlags::RDHUP;
            send_flags.set(PollFlags::OUT, exchange.has_sendable());
            let transfers = [
                unsent.then_some((next, send_flags)),
                unreceived.then_some((previous, PollFlags::IN)),
            ];
            // A peer may disconnect normally once it has the result. So watch for hangups only on
            // shortcuts whose peer still needs data from this rank. The all-gather visits the
            // shortcuts in reverse order, so those with a lower index are still to come.
            let blocks_all = exchange.blocks_all_ranks();
            let waiting = shortcuts
                .iter()
                .enumerate()
                .filter(|(index, (partner, _))| {
                    let is_later = shortcut.is_some_and(|current| *index < current);
                    blocks_all
                        || (is_later && !Transfer::gather(partner, bytes).outgoing.is_empty())
                });
            let waiting = waiting.map(|(_, (_, link))| (link, PollFlags::RDHUP));
            let watched = transfers.into_iter().flatten().chain(waiting);
            if let Some(link) = watch(self.queue, watched)? {
                let lost = link.peer_lost(link.hangup_error(), format_args!("in {header}"));
                return Err(exchange.mismatch_or(lost, previous));
            }
        }
    }
}

/// Sleeps until the queue or one of `links` has an event. Returns the first link that was watched
/// for a hangup and has one.
fn watch<'l>(
    queue: &Queue<Request>,
    links: impl Iterator<Item = (&'l Link, PollFlags)> + Clone,
) -> Result<Option<&'l Link>, CollectiveError> {
    // Entry 0 is the wake event, and the links follow. The other copies only fill the array.
    let wake = PollFd::new(queue.wake_event(), PollFlags::IN);
    let mut interests: [_; MAX_INTERESTS] = std::array::from_fn(|_| wake.clone());
    let mut count = 1;
    for (link, flags) in links.clone() {
        interests[count] = PollFd::new(link, flags);
        count += 1;
    }
    wait_for(&mut interests[..count], None).map_err(|source| {
        CollectiveError::system("poll the connections to other workers", source)
    })?;
    if !interests[0].revents().is_empty() {
        queue.wake_event().reset();
    }
    queue.check_interrupted()?;
    let closed = links.zip(&interests[1..]).find(|((_, flags), interest)| {
        flags.contains(PollFlags::RDHUP) && interest.revents().intersects(hangup_flags())
    });
    Ok(closed.map(|((link, _), _)| link))
}
