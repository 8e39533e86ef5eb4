//! Runs several all-reduces around the ring concurrently, so that the gradient buckets of a step
//! pay the ring's latency once and not one after another. Each operation adds its values in the
//! same order as it would alone, so overlapping does not change the results.
//!
//! The operations share the connection by sending *chunks*, each prefixed with its operation's
//! header and a length. When a rank starts an operation, it sends one byte back to the previous
//! rank. This *credit* says that it is ready to receive that operation's chunks.
//!
//! **Invariant:** a chunk is sent ahead of an earlier operation's remaining bytes only if the
//! receiver has sent the credit for the chunk's operation. Otherwise the chunk could block the
//! connection, and the earlier operation would have to wait until the later one is submitted.

use std::collections::VecDeque;
use std::sync::Arc;

use rustix::event::PollFlags;

use super::exchange::mismatch_error;
use super::link::Link;
use super::payload::Payload;
use super::schedule::Schedule;
use super::wire::{self, HEADER_BYTES};
use crate::buffer::SharedBuffer;
use crate::error::CollectiveError;
use crate::operation::{Operation, Request};

/// No further operation starts once the in-flight segments (one per operation) total this size. A
/// socket's send buffer holds no more, and extra data would only be evicted from the CPU's caches.
const WINDOW_BYTES: usize = 2 << 20;

/// The limit on concurrent operations, which bounds the search for the next chunk. It is enough to
/// fill `WINDOW_BYTES` with segments of 32 KiB.
const MAX_OPERATIONS: usize = 64;

/// The all-reduces in progress.
pub(super) struct Overlap {
    /// Oldest first, with consecutive sequence numbers.
    running: VecDeque<Running>,
    /// The number of running operations, counted from the oldest, for which this rank has sent a
    /// credit to the previous rank.
    credits_sent: usize,
    /// The same count for credits received from the next rank.
    credits_received: usize,
    outgoing: Chunk,
    incoming: Chunk,
}

struct Running {
    payload: Payload,
    buffer: Arc<dyn SharedBuffer>,
}

/// The chunk that is being sent or received.
struct Chunk {
    header: [u8; HEADER_BYTES],
    header_done: usize,
    /// Its operation's index in `running`.
    index: usize,
    /// The bytes of values that are still to come. Zero between chunks.
    remaining: usize,
}

impl Chunk {
    const NONE: Self = Self {
        header: [0; HEADER_BYTES],
        header_done: 0,
        index: 0,
        remaining: 0,
    };

    fn advance(&mut self, bytes: usize) {
        self.remaining -= bytes;
        if self.remaining == 0 {
            *self = Self::NONE;
        }
    }
}

impl Overlap {
    pub(super) fn new() -> Self {
        Self {
            running: VecDeque::with_capacity(MAX_OPERATIONS),
            credits_sent: 0,
            credits_received: 0,
            outgoing: Chunk::NONE,
            incoming: Chunk::NONE,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Whether `operation` may start now: the limits must allow it, and no running operation may
    /// use the same buffer.
    pub(super) fn admits(&self, operation: &Operation<Request>) -> bool {
        let running = self.running.iter();
        // An operation's head start is the size of its first segment.
        let segments = running
            .clone()
            .map(|one| one.payload.schedule.head_start(0));
        let mut buffers = running.map(|one| &one.buffer);
        self.running.len() < MAX_OPERATIONS
            && segments.sum::<usize>() < WINDOW_BYTES
            && !buffers.any(|buffer| Arc::ptr_eq(buffer, &operation.buffer))
    }

    pub(super) fn start(&mut self, operation: Operation<Request>, schedule: Schedule) {
        self.running.push_back(Running {
            payload: Payload::new(operation.header, schedule),
            buffer: operation.buffer,
        });
    }

    /// Removes the oldest operation and releases its buffer if it is complete. Returns whether it
    /// was. Its credits must have been exchanged too, because closing a socket that has unread
    /// bytes would discard the data that it has yet to send.
    pub(super) fn finish_oldest(&mut self) -> bool {
        // Credits count from the oldest operation, so a count above 0 includes it.
        let is_complete = self.credits_sent.min(self.credits_received) > 0
            && self.running[0].payload.unsent().is_empty()
            && self.running[0].payload.unreceived().is_empty();
        if is_complete {
            self.running.pop_front();
            self.credits_sent -= 1;
            self.credits_received -= 1;
            // The indexes into `running` have shifted by one.
            for chunk in [&mut self.outgoing, &mut self.incoming] {
                chunk.index = chunk.index.saturating_sub(1);
            }
        }
        is_complete
    }

    /// Does what is possible without blocking. Returns whether it made progress.
    pub(super) fn advance(
        &mut self,
        [next, previous]: [&Link; 2],
        scratch: &mut [u64],
    ) -> Result<bool, CollectiveError> {
        let sent = self.send(next)?;
        let received = self.receive(previous, scratch)?;
        Ok(self.exchange_credits(next, previous)? || sent || received)
    }

    /// The events to wait for, on the links to the next and to the previous rank.
    pub(super) fn interests(&mut self) -> [PollFlags; 2] {
        let [mut next, mut previous] = [PollFlags::empty(); 2];
        let is_sending = self.outgoing.remaining > 0;
        next.set(PollFlags::OUT, is_sending || self.choose_chunk().is_some());
        next.set(PollFlags::RDHUP, self.first_unsent().is_some());
        next.set(PollFlags::IN, self.credits_received < self.running.len());
        previous.set(PollFlags::IN, self.first_unreceived().is_some());
        previous.set(PollFlags::OUT, self.credits_sent < self.running.len());
        [next, previous]
    }

    /// Whether no rank can have completed the newest operation yet.
    pub(super) fn blocks_all_ranks(&mut self) -> bool {
        let newest = self.running.back_mut();
        newest.is_some_and(|newest| newest.payload.blocks_all_ranks())
    }

    /// The error for a link that has failed. An operation must be running.
    pub(super) fn peer_lost(&self, link: &Link, cause: std::io::Error) -> CollectiveError {
        link.peer_lost(cause, format_args!("in {}", self.running[0].payload.header))
    }

    fn exchange_credits(&mut self, next: &Link, previous: &Link) -> Result<bool, CollectiveError> {
        let before = self.credits_sent + self.credits_received;
        if self.credits_sent < self.running.len() {
            // A credit is one byte, whose value is irrelevant.
            let sent = previous.send(&[0], false);
            let sent = sent.map_err(|cause| self.peer_lost(previous, cause))?;
            self.credits_sent += sent.unwrap_or(0);
        }
        // Credits for operations that this rank has not started stay in the socket.
        let awaited = self.running.len() - self.credits_received;
        if awaited > 0 {
            let received = next.receive(&mut [0; MAX_OPERATIONS][..awaited]);
            let received = received.map_err(|cause| self.peer_lost(next, cause))?;
            self.credits_received += received.unwrap_or(0);
        }
        Ok(self.credits_sent + self.credits_received > before)
    }

    fn first_unsent(&mut self) -> Option<usize> {
        let mut running = self.running.iter_mut();
        running.position(|one| !one.payload.unsent().is_empty())
    }

    fn first_unreceived(&mut self) -> Option<usize> {
        let mut running = self.running.iter_mut();
        running.position(|one| !one.payload.unreceived().is_empty())
    }

    /// Prepares a chunk of the oldest operation that has whole elements ready to send. Operations
    /// after the oldest unfinished one qualify only if their credit has arrived.
    fn choose_chunk(&mut self) -> Option<Chunk> {
        let first = self.first_unsent()?;
        // The range always includes `first`, which needs no credit.
        (first..self.credits_received.max(first + 1)).find_map(|index| {
            let payload = &mut self.running[index].payload;
            let sendable = payload.sendable();
            let bytes = sendable - sendable % payload.header.dtype.bytes();
            (bytes > 0).then(|| Chunk {
                header: wire::encode_chunk(&payload.header, bytes),
                header_done: 0,
                index,
                remaining: bytes,
            })
        })
    }

    fn send(&mut self, next: &Link) -> Result<bool, CollectiveError> {
        if self.outgoing.remaining == 0 {
            let Some(chunk) = self.choose_chunk() else {
                return Ok(false);
            };
            self.outgoing = chunk;
        }
        let header_done = self.outgoing.header_done;
        if header_done < HEADER_BYTES {
            // `true` tells the kernel that more data follows at once: the chunk's values.
            let sent = next.send(&self.outgoing.header[header_done..], true);
            let sent = sent.map_err(|cause| self.peer_lost(next, cause))?;
            self.outgoing.header_done += sent.unwrap_or(0);
            if self.outgoing.header_done < HEADER_BYTES {
                return Ok(sent.is_some());
            }
        }
        let limit = self.outgoing.remaining;
        let sent = self.running[self.outgoing.index]
            .transfer(|payload, buffer| payload.send(next, buffer, limit))?;
        self.outgoing.advance(sent);
        Ok(sent > 0)
    }

    fn receive(&mut self, previous: &Link, scratch: &mut [u64]) -> Result<bool, CollectiveError> {
        let Some(first) = self.first_unreceived() else {
            return Ok(false);
        };
        let header_done = self.incoming.header_done;
        if header_done < HEADER_BYTES {
            let received = previous.receive(&mut self.incoming.header[header_done..]);
            let received = received.map_err(|cause| self.peer_lost(previous, cause))?;
            self.incoming.header_done += received.unwrap_or(0);
            if self.incoming.header_done < HEADER_BYTES {
                return Ok(received.is_some());
            }
            self.accept_chunk(previous, first)?;
        }
        let limit = self.incoming.remaining;
        let received = self.running[self.incoming.index]
            .transfer(|payload, buffer| payload.receive(previous, buffer, scratch, limit))?;
        self.incoming.advance(received);
        Ok(received > 0)
    }

    /// Finds the operation that the received chunk header belongs to, and validates the header. An
    /// unknown sequence number is reported as a mismatch with the operation at index `expected`.
    fn accept_chunk(&mut self, previous: &Link, expected: usize) -> Result<(), CollectiveError> {
        let received = &self.incoming.header;
        let (sequence, bytes) = wire::chunk_extent(received);
        let mut headers = self.running.iter().map(|one| &one.payload.header);
        let index = headers.position(|header| header.sequence == sequence);
        let index = index.unwrap_or(expected);
        let payload = &mut self.running[index].payload;
        // The header must be the one that this rank would send, and the length must be whole
        // elements that fit into the current step.
        if *received != wire::encode_chunk(&payload.header, bytes)
            || !(1..=payload.unreceived().len()).contains(&bytes)
            || !bytes.is_multiple_of(payload.header.dtype.bytes())
        {
            return Err(mismatch_error(previous, received, &payload.header));
        }
        (self.incoming.index, self.incoming.remaining) = (index, bytes);
        Ok(())
    }
}

impl Running {
    /// Borrows the buffer for one transfer, and returns its number of bytes.
    fn transfer(
        &mut self,
        mut transfer: impl FnMut(&mut Payload, &mut [u8]) -> Result<usize, CollectiveError>,
    ) -> Result<usize, CollectiveError> {
        let (header, mut bytes) = (self.payload.header, 0);
        header.with_elements(&*self.buffer, |elements| {
            bytes = transfer(&mut self.payload, elements.into_bytes())?;
            Ok(())
        })?;
        Ok(bytes)
    }
}
