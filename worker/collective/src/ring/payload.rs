//! Moves the values of one operation as two concurrent byte streams: one to the next rank, one from
//! the previous rank. `schedule` defines which bytes move in each ring step.
//!
//! **Invariant:** a byte is sent only once it is final for its step. In an all-reduce, it was
//! received in the previous step or is in this rank's first segment. In a broadcast, this rank
//! already holds it.

use std::ops::Range;

use crate::element::{Reducer, reducer};
use crate::error::CollectiveError;
use crate::operation::{Header, Op};

use super::link::Link;
use super::schedule::{Cursor, Schedule};

/// The receive size for reductions: small enough to stay in the L2 cache, large enough to amortise
/// system calls.
const SCRATCH_BYTES: usize = 128 << 10;

/// The maximum size of one send, so that sending and receiving interleave.
const SEND_BYTES: usize = 256 << 10;

/// Holds received bytes until they are reduced. It uses `u64` for alignment.
pub(super) type Scratch = Box<[u64]>;

/// Allocates the scratch buffer, once per ring.
pub(super) fn new_scratch() -> Scratch {
    vec![0; SCRATCH_BYTES / size_of::<u64>()].into_boxed_slice()
}

/// Tracks how much of an operation's values has been sent and received.
pub(super) struct Payload {
    pub(super) header: Header,
    pub(super) schedule: Schedule,
    /// Combines received values with local ones. `None` for a broadcast, which overwrites them.
    reduce: Option<Reducer>,
    /// The length of an incomplete element at the start of the scratch buffer.
    partial_bytes: usize,
    sending: Cursor,
    receiving: Cursor,
}

impl Payload {
    pub(super) fn new(header: Header, schedule: Schedule) -> Self {
        Self {
            header,
            schedule,
            reduce: match header.op {
                Op::Reduce(op) => Some(reducer(header.dtype, op)),
                Op::Copy { .. } => None,
            },
            partial_bytes: 0,
            sending: Cursor::default(),
            receiving: Cursor::default(),
        }
    }

    /// Whether every rank still depends on data from this one, so that none can have completed the
    /// operation yet.
    pub(super) fn blocks_all_ranks(&mut self) -> bool {
        // Called only for its side effect of moving the cursor past finished steps.
        self.unsent();
        self.schedule.blocks_all_ranks(self.sending.step())
    }

    /// Sends up to `limit` bytes without blocking. Returns how many.
    pub(super) fn send(
        &mut self,
        next: &Link,
        buffer: &[u8],
        limit: usize,
    ) -> Result<usize, CollectiveError> {
        let (start, bytes) = (self.unsent().start, self.sendable().min(limit));
        if bytes == 0 {
            return Ok(0);
        }
        let sent = next
            .send(&buffer[start..start + bytes], false)
            .map_err(|cause| next.peer_lost(cause, format_args!("in {}", self.header)))?
            .unwrap_or(0);
        self.sending.advance(sent);
        Ok(sent)
    }

    /// Receives up to `limit` bytes without blocking, and reduces or stores them. Returns how many.
    /// Another operation may use `scratch` only once this one has received whole elements.
    pub(super) fn receive(
        &mut self,
        previous: &Link,
        buffer: &mut [u8],
        scratch: &mut [u64],
        limit: usize,
    ) -> Result<usize, CollectiveError> {
        let unreceived = self.unreceived();
        if unreceived.is_empty() {
            return Ok(0);
        }
        let (header, values) = (self.header, &mut buffer[unreceived]);
        let receive = |bytes: &mut [u8]| {
            let end = bytes.len().min(limit);
            let received = previous.receive(&mut bytes[..end]);
            let peer_lost = |cause| previous.peer_lost(cause, format_args!("in {header}"));
            received.map(Option::unwrap_or_default).map_err(peer_lost)
        };
        // Only the first half of an all-reduce (the reduce-scatter) combines values. In all other
        // steps, received bytes go straight into the buffer.
        let is_reduce_scatter = self.schedule.reduces(self.receiving.step());
        let Some(reduce) = self.reduce.filter(|_| is_reduce_scatter) else {
            let received = receive(values)?;
            self.receiving.advance(received);
            return Ok(received);
        };
        // `scratch` begins with the `partial_bytes` left by the previous call. Receive after them.
        let scratch: &mut [u8] = bytemuck::cast_slice_mut(scratch);
        let end = values.len().min(scratch.len());
        let received = receive(&mut scratch[self.partial_bytes..end])?;
        // TCP may split an element. Reduce the complete ones, and keep the rest for the next call.
        let filled = self.partial_bytes + received;
        let complete_bytes = filled - filled % header.dtype.bytes();
        reduce(&mut values[..complete_bytes], &scratch[..complete_bytes]);
        scratch.copy_within(complete_bytes..filled, 0);
        self.partial_bytes = filled - complete_bytes;
        self.receiving.advance(complete_bytes);
        Ok(received)
    }

    /// What is left to send in the current step, now or later; empty once all is sent.
    pub(super) fn unsent(&mut self) -> Range<usize> {
        let schedule = &self.schedule;
        self.sending
            .remaining(schedule.steps(), |step| schedule.outgoing(step))
    }

    /// What is left to receive in the current step; empty once all is received.
    pub(super) fn unreceived(&mut self) -> Range<usize> {
        let schedule = &self.schedule;
        self.receiving
            .remaining(schedule.steps(), |step| schedule.incoming(step))
    }

    /// How many bytes may be sent now. Sending can't run further ahead of receiving than the
    /// schedule's head start, because later bytes are not final yet.
    pub(super) fn sendable(&mut self) -> usize {
        let unsent = self.unsent().len().min(SEND_BYTES);
        let send_limit = self.schedule.head_start(self.sending.step()) + self.receiving.total();
        // Saturate, because the head start can shrink: a large buffer is reduced in pieces, and the
        // last piece may have smaller segments than those before it.
        unsent.min(send_limit.saturating_sub(self.sending.total()))
    }
}
