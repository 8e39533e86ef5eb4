//! Hands operations to the thread of a communicator, and waits for them.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use super::driver::{Device, Event, Events};
use super::pump::Queued;
use crate::buffer::{HostBuffer, SharedBuffer};
use crate::collective::{Collective, OpTag, ReadyEvent, Ticket};
use crate::element::ReduceOp;
use crate::error::CollectiveError;
use crate::operation::Request;
use crate::queue::Queue;
use crate::ring::TcpRing;

/// The communicator of one GPU, as those who submit operations see it.
pub(super) struct Running {
    pub(super) ordinal: usize,
    pub(super) device: Arc<Device>,
    pub(super) events: Arc<Events>,
    pub(super) queue: Arc<Queue<Queued>>,
    /// The newest part of a step about which the ring asks all members whether they are there too.
    pub(super) newest: Mutex<Option<Compared>>,
    pub(super) thread: Option<JoinHandle<()>>,
}

/// Where in training operations belong, and the ticket of the ring's question.
#[derive(Clone, Copy)]
pub(super) struct Compared {
    tag: OpTag,
    ticket: u64,
}

/// Set in tickets of what NCCL does; all others are the ring's.
pub(super) const ON_DEVICE: u64 = 1 << 63;
/// From this bit on they have the ordinal of their device.
pub(super) const ORDINAL_SHIFT: u32 = 56;

impl Running {
    pub(super) fn submit(
        &self,
        ring: &TcpRing,
        buffer: Arc<dyn SharedBuffer>,
        request: Request,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        self.compare(ring, tag)?;
        self.enqueue(ring, buffer, request, tag)
    }

    /// As [`Running::submit`], but sends nothing over the ring.
    pub(super) fn enqueue(
        &self,
        ring: &TcpRing,
        buffer: Arc<dyn SharedBuffer>,
        request: Request,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        ring.check()?;
        // A thread of autograd may come here that never asked the driver for anything.
        self.device.enter()?;
        let ready: Event = self.events.take()?;
        ready.record(None)?;
        let op = request.op();
        let Ticket(number) = self
            .queue
            .submit(buffer, op, Queued { request, ready }, tag)?;
        Ok(Ticket(
            number | ON_DEVICE | (self.ordinal as u64) << ORDINAL_SHIFT,
        ))
    }

    /// NCCL adds up whatever it is given. So with the first operation of each part of a step the ring asks whether all are there: its
    /// operations without elements compare their tags and wait for nobody.
    fn compare(&self, ring: &TcpRing, tag: OpTag) -> Result<(), CollectiveError> {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let same = |known: &Compared| known.tag.is_same_part(&tag);
        if newest.as_ref().is_some_and(same) {
            return Ok(());
        }
        let nothing = Arc::new(HostBuffer::<i32>::new(Vec::new()));
        let Ticket(ticket) = ring.submit(nothing, ReduceOp::Sum, tag, ReadyEvent::Immediate)?;
        *newest = Some(Compared { tag, ticket });
        Ok(())
    }

    pub(super) fn wait(
        &self,
        ring: &TcpRing,
        Ticket(number): Ticket,
    ) -> Result<(), CollectiveError> {
        self.queue.wait(Ticket(number % (1 << ORDINAL_SHIFT)))?;
        let newest = *self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        newest.map_or(Ok(()), |compared| ring.wait(Ticket(compared.ticket)))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.queue.close();
        if let Some(thread) = self.thread.take() {
            // A panic there has failed the queue already.
            let _ = thread.join();
        }
    }
}
