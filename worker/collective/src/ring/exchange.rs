//! Runs one collective operation with exclusive use of its connections, as opposed to `overlap`,
//! which interleaves several. In each direction, a header is followed by the values (`payload`).
//!
//! Normally a rank sends to the next rank in the ring and receives from the previous one. On a
//! *shortcut*, a direct connection outside the ring, the same peer plays both roles.

use std::ops::Range;

use crate::error::{CollectiveError, Failure};
use crate::operation::Header;

use super::link::Link;
use super::payload::Payload;
use super::schedule::Schedule;
use super::wire::{self, HEADER_BYTES};

/// The state of one operation in progress.
pub(super) struct Exchange<'a> {
    payload: Payload,
    buffer: &'a mut [u8],
    scratch: &'a mut [u64],
    sent_header: HeaderTransfer,
    received_header: HeaderTransfer,
}

/// An encoded header, of which `done` bytes have been sent or received.
struct HeaderTransfer {
    bytes: [u8; HEADER_BYTES],
    done: usize,
}

impl<'a> Exchange<'a> {
    pub(super) fn new(
        header: Header,
        schedule: Schedule,
        buffer: &'a mut [u8],
        scratch: &'a mut [u64],
    ) -> Self {
        // On a shortcut, a direction without data has no header either, so mark that header as
        // already transferred.
        let is_shortcut = matches!(schedule, Schedule::Shortcut(_));
        let skipped = |data: Range<usize>| {
            if is_shortcut && data.is_empty() {
                HEADER_BYTES
            } else {
                0
            }
        };
        let (sent, received) = (skipped(schedule.outgoing(0)), skipped(schedule.incoming(0)));
        Self {
            payload: Payload::new(header, schedule),
            buffer,
            scratch,
            sent_header: HeaderTransfer {
                bytes: wire::encode(&header),
                done: sent,
            },
            received_header: HeaderTransfer {
                bytes: [0; HEADER_BYTES],
                done: received,
            },
        }
    }

    /// Whether bytes are still to be sent, now or later.
    pub(super) fn has_unsent(&mut self) -> bool {
        self.sent_header.done < HEADER_BYTES || !self.payload.unsent().is_empty()
    }

    /// Whether there are bytes that may be sent now.
    pub(super) fn has_sendable(&mut self) -> bool {
        self.sent_header.done < HEADER_BYTES || self.payload.sendable() > 0
    }

    /// Whether bytes are still to be received.
    pub(super) fn has_unreceived(&mut self) -> bool {
        self.received_header.done < HEADER_BYTES || !self.payload.unreceived().is_empty()
    }

    /// Whether every rank still depends on data from this one, so that none can have completed the
    /// operation yet.
    pub(super) fn blocks_all_ranks(&mut self) -> bool {
        self.payload.blocks_all_ranks()
    }

    /// Sends at most one chunk without blocking. Returns whether it made progress.
    pub(super) fn send(&mut self, next: &Link) -> Result<bool, CollectiveError> {
        let header = self.payload.header;
        let peer_lost = |cause| next.peer_lost(cause, format_args!("in {header}"));
        if self.sent_header.done < HEADER_BYTES {
            let data_follows = !self.payload.schedule.outgoing(0).is_empty();
            let sent = next
                .send(
                    &self.sent_header.bytes[self.sent_header.done..],
                    data_follows,
                )
                .map_err(peer_lost)?;
            self.sent_header.done += sent.unwrap_or(0);
            return Ok(sent.is_some());
        }
        // `usize::MAX` adds no limit to the payload's own chunk size.
        Ok(self.payload.send(next, self.buffer, usize::MAX)? > 0)
    }

    /// Receives at most one chunk without blocking, and reduces or stores it. Returns whether it
    /// made progress.
    pub(super) fn receive(&mut self, previous: &Link) -> Result<bool, CollectiveError> {
        if self.received_header.done < HEADER_BYTES {
            return self.receive_header(previous);
        }
        let (buffer, scratch) = (&mut *self.buffer, &mut *self.scratch);
        Ok(self
            .payload
            .receive(previous, buffer, scratch, usize::MAX)?
            > 0)
    }

    fn receive_header(&mut self, previous: &Link) -> Result<bool, CollectiveError> {
        let header = self.payload.header;
        let remaining = &mut self.received_header.bytes[self.received_header.done..];
        let received = previous.receive(remaining).map_err(|cause| {
            previous.peer_lost(cause, format_args!("before it sent its part of {header}"))
        })?;
        self.received_header.done += received.unwrap_or(0);
        // All ranks must run the same operation, so the peer's header must equal ours.
        if self.received_header.done == HEADER_BYTES
            && self.received_header.bytes != self.sent_header.bytes
        {
            return Err(mismatch_error(
                previous,
                &self.received_header.bytes,
                &header,
            ));
        }
        Ok(received.is_some())
    }

    /// Returns a header mismatch with the previous rank if there is one, otherwise `peer_lost`. In
    /// a ring of two, both neighbours are the same rank, so a mismatch explains the disconnect.
    pub(super) fn mismatch_or(
        &mut self,
        peer_lost: CollectiveError,
        previous: &Link,
    ) -> CollectiveError {
        while self.received_header.done < HEADER_BYTES {
            match self.receive_header(previous) {
                Ok(true) => {}
                Ok(false) => return peer_lost,
                Err(error) => {
                    let is_mismatch = matches!(
                        error.failure(),
                        Failure::OutOfStep { .. } | Failure::MalformedFrame { .. }
                    );
                    return if is_mismatch { error } else { peer_lost };
                }
            }
        }
        peer_lost
    }
}

/// The error for a header from `previous` that does not belong to the operation `ours`.
pub(super) fn mismatch_error(
    previous: &Link,
    received: &[u8; HEADER_BYTES],
    ours: &Header,
) -> CollectiveError {
    let peer = previous.peer();
    let (rank, address) = (peer.rank, peer.address.to_string());
    let message = match wire::decode(received) {
        Ok(theirs) if theirs != *ours => {
            let (theirs, ours) = (theirs.to_string(), ours.to_string());
            return Failure::OutOfStep {
                rank,
                address,
                theirs,
                ours,
            }
            .into();
        }
        Ok(_) => format!("the chunk does not match {ours}"),
        Err(message) => message,
    };
    Failure::MalformedFrame {
        rank,
        address,
        message,
    }
    .into()
}
