//! The caller's side of an NCCL communicator: submits operations to the background thread that runs
//! them, and waits for them.
//!
//! The workers are also connected in a TCP *ring*. It is used here to compare *tags*, which say
//! what step and phase of training an operation belongs to.

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use super::driver::{Device, Event, EventPool, Stream};
use super::progress_thread::DeviceRequest;
use super::stream_waits::StreamWaits;
use crate::buffer::{HostBuffer, SharedBuffer};
use crate::collective::{Collective, OpTag, ReadyEvent, Ticket};
use crate::element::ReduceOp;
use crate::error::CollectiveError;
use crate::operation::Request;
use crate::queue::Queue;
use crate::ring::TcpRing;
use crate::sync::locked;

/// A handle to the communicator of one GPU.
pub(super) struct CommunicatorHandle {
    pub(super) ordinal: usize,
    pub(super) device: Arc<Device>,
    pub(super) events: Arc<EventPool>,
    pub(super) queue: Arc<Queue<DeviceRequest>>,
    /// The stream on which the operations run.
    pub(super) stream: Arc<Stream>,
    pub(super) stream_waits: Arc<StreamWaits>,
    /// The latest check, over the ring, that all ranks are in the same phase of a step.
    pub(super) last_tag_check: Mutex<Option<TagCheck>>,
    pub(super) thread: Option<JoinHandle<()>>,
}

/// The tag being compared, and the ticket of the ring operation that compares it.
#[derive(Clone, Copy)]
pub(super) struct TagCheck {
    tag: OpTag,
    ticket: u64,
}

/// The bit that distinguishes NCCL tickets from ring tickets.
pub(super) const ON_DEVICE: u64 = 1 << 63;
/// The bit offset of the GPU ordinal in an NCCL ticket.
pub(super) const ORDINAL_SHIFT: u32 = 56;

impl CommunicatorHandle {
    pub(super) fn submit(
        &self,
        ring: &TcpRing,
        buffer: Arc<dyn SharedBuffer>,
        request: Request,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        self.submit_tag_check(ring, tag)?;
        self.enqueue(ring, buffer, request, tag)
    }

    /// Like [`CommunicatorHandle::submit`], but without the tag check over the ring.
    pub(super) fn enqueue(
        &self,
        ring: &TcpRing,
        buffer: Arc<dyn SharedBuffer>,
        request: Request,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        ring.check()?;
        // The caller may be an autograd thread without a current CUDA context.
        self.device.make_current()?;
        // Mark the current end of the default stream (`None`). The operation waits for this event,
        // so it starts only after the kernels that fill the buffer.
        let ready: Event = self.events.take()?;
        ready.record(None)?;
        let op = request.op();
        let Ticket(number) =
            self.queue
                .submit(buffer, op, DeviceRequest { request, ready }, tag)?;
        // The ticket also encodes which communicator issued it; `DeviceGroup::wait` decodes that.
        Ok(Ticket(
            number | ON_DEVICE | (self.ordinal as u64) << ORDINAL_SHIFT,
        ))
    }

    /// NCCL doesn't check that ranks reduce matching data. So the first operation of each phase
    /// also submits an empty ring operation, which compares tags without acting as a barrier.
    fn submit_tag_check(&self, ring: &TcpRing, tag: OpTag) -> Result<(), CollectiveError> {
        let mut last_tag_check = locked(&self.last_tag_check);
        let is_same_phase = |check: &TagCheck| check.tag.is_same_phase(&tag);
        if last_tag_check.as_ref().is_some_and(is_same_phase) {
            return Ok(());
        }
        let empty = Arc::new(HostBuffer::<i32>::new(Vec::new()));
        let Ticket(ticket) = ring.submit(empty, ReduceOp::Sum, tag, ReadyEvent::Immediate)?;
        *last_tag_check = Some(TagCheck { tag, ticket });
        Ok(())
    }

    /// See [`Collective::wait_on_gpu`].
    pub(super) fn wait_on_gpu(&self) -> Result<(), CollectiveError> {
        let operations = self.queue.wait_until_launched()?;
        self.device.make_current()?;
        self.stream_waits.add(&self.stream, operations)
    }

    /// Waits for the NCCL operation, and then for the latest tag check.
    pub(super) fn wait(
        &self,
        ring: &TcpRing,
        Ticket(number): Ticket,
    ) -> Result<(), CollectiveError> {
        // Strip the bits that `enqueue` added to the queue's ticket.
        let sequence = number % (1 << ORDINAL_SHIFT);
        self.queue.wait(Ticket(sequence))?;
        let last_tag_check = *locked(&self.last_tag_check);
        last_tag_check.map_or(Ok(()), |check| ring.wait(Ticket(check.ticket)))
    }
}

impl Drop for CommunicatorHandle {
    fn drop(&mut self) {
        self.queue.close();
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, it has already failed the queue.
            let _ = thread.join();
        }
    }
}
