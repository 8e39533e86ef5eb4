//! The progress thread that owns one NCCL communicator. It launches queued operations on the GPU
//! and polls for completion, errors, timeouts and aborts.
//!
//! The TCP ring carries none of these operations. It is watched only to detect lost peers.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags};

use super::GpuTimeouts;
use super::bounce::BounceBuffer;
use super::driver::{Device, Event, EventPool, POLL_PERIOD, Stream};
use super::nccl::{Communicator, Progress};
use super::shrink::{RevokedCommunicator, RevokedSlot};
use super::stream_waits::StreamWaits;
use super::watchdog::Watchdog;
use crate::buffer::{MemoryLocation, SharedBuffer};
use crate::collective::Collective;
use crate::error::{CollectiveError, Failure};
use crate::operation::{Header, Operation, Request};
use crate::queue::{FailOnDrop, Queue};
use crate::ring::TcpRing;
use crate::sync::locked;
use crate::wake::wait_for;

/// How long to spin before sleeping. This covers the small operations that end a step; a longer
/// spin would take a core from the data threads.
const MAX_SPIN: Duration = Duration::from_millis(1);

/// How long an operation may continue after the ring breaks. A peer may exit once it has finished
/// the last operation, whose local part completes within this time.
const PEER_EXIT_GRACE: Duration = Duration::from_millis(20);

/// A request for the device, and the event that signals that its buffer is ready.
pub(super) struct DeviceRequest {
    pub(super) request: Request,
    pub(super) ready: Event,
}

/// An operation that has been launched on the device.
pub(super) struct InFlightOp {
    header: Header,
    started: Instant,
    /// Signals that the device has finished the operation.
    done: Event,
    /// The request's event, held so that it returns to the pool only after the operation.
    ready: Event,
    /// Kept alive until the operation completes.
    buffer: Arc<dyn SharedBuffer>,
}

/// The state owned by the thread.
pub(super) struct ProgressThread {
    pub(super) device: Arc<Device>,
    pub(super) communicator: Communicator,
    /// Where to leave the communicator if the group breaks, so that the next group can shrink it.
    pub(super) revoked_slot: Weak<RevokedSlot>,
    pub(super) stream: Arc<Stream>,
    pub(super) stream_waits: Arc<StreamWaits>,
    /// Stages host buffers on the GPU, where NCCL can use them.
    pub(super) bounce: BounceBuffer,
    pub(super) events: Arc<EventPool>,
    pub(super) ring: Arc<TcpRing>,
    pub(super) timeouts: GpuTimeouts,
    pub(super) in_flight: VecDeque<InFlightOp>,
    /// Keeps a buffer alive while NCCL may already use it but it is not in `in_flight` yet.
    pub(super) launching: Option<Arc<dyn SharedBuffer>>,
    pub(super) ring_broken_since: Option<Instant>,
}

/// Launches operations until an error occurs or the group is dropped.
pub(super) fn run(mut thread: ProgressThread, queue: &Queue<DeviceRequest>) {
    // The guard fails the queue when this function ends, which is after `shut_down` has waited for
    // the device. Only then do callers get their buffers back.
    let mut guard = FailOnDrop { queue, error: None };
    let Err(error) = thread.serve(queue);
    tracing::debug!(reason = %error, "the GPU group ended");
    thread.shut_down();
    guard.error = Some(error);
}

/// Fails if more than `limit` has passed since `started`.
pub(super) fn check_timeout(
    operation: &dyn fmt::Display,
    started: Instant,
    limit: Duration,
) -> Result<(), CollectiveError> {
    if started.elapsed() <= limit {
        return Ok(());
    }
    let operation = operation.to_string();
    Err(Failure::TimedOut { operation, limit }.into())
}

impl ProgressThread {
    /// The main loop: checks for failures, launches what is queued and completes what has finished.
    fn serve(&mut self, queue: &Queue<DeviceRequest>) -> Result<!, CollectiveError> {
        self.device.make_current()?;
        loop {
            let is_busy = !self.in_flight.is_empty();
            self.check(queue, is_busy)?;
            // The bounce buffer holds one operation at a time, so launch nothing while it is used.
            while !self.uses_bounce_buffer()
                && let Some(operation) = queue.next()
            {
                self.launch(operation, queue)?;
                queue.mark_launched();
            }
            let any_completed = self.complete_finished(queue)?;
            let oldest = self.in_flight.front().map(|oldest| oldest.header.sequence);
            self.stream_waits.observe(oldest)?;
            if !any_completed {
                self.wait_for_work(queue)?;
            }
        }
    }

    /// Whether an operation on a host buffer is in flight. Nothing is launched after such an
    /// operation until it completes, so it can only be the newest.
    fn uses_bounce_buffer(&self) -> bool {
        let newest = self.in_flight.back();
        newest.is_some_and(|newest| newest.buffer.location() == MemoryLocation::Host)
    }

    /// Checks for aborts, lost peers, NCCL errors and timeouts, and returns the state of the latest
    /// NCCL call. `is_busy` means that an operation is in progress.
    fn check(
        &mut self,
        queue: &Queue<DeviceRequest>,
        is_busy: bool,
    ) -> Result<Progress, CollectiveError> {
        queue.check_interrupted()?;
        // The ring detects an exited peer before NCCL does.
        if let Err(error) = self.ring.check() {
            let broken_since = *self.ring_broken_since.get_or_insert_with(Instant::now);
            if !is_busy || broken_since.elapsed() > PEER_EXIT_GRACE {
                return Err(error);
            }
        }
        let progress = self.communicator.progress()?;
        if let Some(oldest) = self.in_flight.front()
            && !self.timeouts.allows_lag
        {
            check_timeout(&oldest.header, oldest.started, self.timeouts.operation)?;
        }
        Ok(progress)
    }

    /// Enqueues an operation on the stream and adds it to `in_flight`, without waiting for its end.
    fn launch(
        &mut self,
        operation: Operation<DeviceRequest>,
        queue: &Queue<DeviceRequest>,
    ) -> Result<(), CollectiveError> {
        let Operation {
            header,
            request: DeviceRequest { request, ready },
            buffer,
        } = operation;
        let started = Instant::now();
        ready.block(Some(&self.stream))?;
        self.launching = Some(Arc::clone(&buffer));
        let (address, len) = match buffer.location() {
            MemoryLocation::Device { address, .. } => (address, buffer.len()),
            MemoryLocation::Host => self.bounce.upload(&*buffer, &header, &self.stream)?,
        };
        let elements = (len, header.dtype);
        let mut progress = match &request {
            // An empty buffer has no valid address. It is empty on all ranks, so all skip it.
            Request::Reduce(_) | Request::Copy(_) if len == 0 => Progress::Done,
            Request::Reduce(op) => {
                self.communicator
                    .all_reduce(address, elements, *op, &self.stream)?
            }
            // All holders have the same values, so any of them can be the root.
            Request::Copy(holders) => {
                let root = holders.first().map_or(0, |rank| rank.0);
                self.communicator
                    .broadcast(address, elements, root, &self.stream)?
            }
        };
        // NCCL's calls are non-blocking: poll until the operation is on the stream. The first call
        // also connects the GPUs, hence the connect timeout.
        while progress == Progress::Pending {
            if started.elapsed() < MAX_SPIN {
                std::thread::yield_now();
            } else {
                std::thread::sleep(POLL_PERIOD);
            }
            let is_busy = true;
            progress = self.check(queue, is_busy)?;
            if !self.timeouts.allows_lag {
                check_timeout(&header, started, self.timeouts.connect)?;
            }
        }
        if buffer.location() == MemoryLocation::Host {
            self.bounce.download(buffer.len(), &self.stream)?;
        }
        let done = self.events.take()?;
        done.record(Some(&self.stream))?;
        self.in_flight.push_back(InFlightOp {
            header,
            started: Instant::now(),
            done,
            ready,
            buffer,
        });
        self.launching = None;
        Ok(())
    }

    /// Completes the operations that the device has finished. Returns whether there were any.
    fn complete_finished(&mut self, queue: &Queue<DeviceRequest>) -> Result<bool, CollectiveError> {
        let mut any_completed = false;
        while let Some(oldest) = self.in_flight.front() {
            if !oldest.done.is_done()? {
                break;
            }
            // Copy the result of a host buffer out of the bounce buffer.
            if oldest.buffer.location() == MemoryLocation::Host {
                self.bounce
                    .finish(&*oldest.buffer, &oldest.header, self.ring.world())?;
            }
            if let Some(InFlightOp { done, ready, .. }) = self.in_flight.pop_front() {
                self.events.release(done);
                self.events.release(ready);
            }
            queue.complete();
            any_completed = true;
        }
        Ok(any_completed)
    }

    fn wait_for_work(&self, queue: &Queue<DeviceRequest>) -> Result<(), CollectiveError> {
        // Spin instead of sleeping while a caller waits for an operation that has just started.
        let is_recent = |newest: &InFlightOp| newest.started.elapsed() < MAX_SPIN;
        if queue.has_blocked_callers() && self.in_flight.back().is_some_and(is_recent) {
            std::thread::yield_now();
            return Ok(());
        }
        // The device cannot wake this thread, so poll it while operations are in flight.
        let limit = (!self.in_flight.is_empty()).then_some(POLL_PERIOD);
        let wake = queue.wake_event();
        wait_for(&mut [PollFd::new(wake, PollFlags::IN)], limit).map_err(|source| {
            CollectiveError::system("poll the queue of NCCL operations", source)
        })?;
        wake.reset();
        Ok(())
    }

    /// Revokes the communicator, which cancels its operations, and waits for them to end. Returns
    /// whether it can be shrunk.
    fn revoke(&self) -> bool {
        if !self.communicator.revoke() {
            return false;
        }
        loop {
            match self.communicator.progress() {
                Ok(Progress::Pending) => std::thread::sleep(POLL_PERIOD),
                result => return result.is_ok(),
            }
        }
    }

    /// Stops the communicator, and waits until the device has released all buffers.
    ///
    /// If the ring broke, the communicator is revoked and kept, so that the next group can shrink
    /// it to the remaining members. Otherwise, or if that fails, it is dropped, which aborts it.
    fn shut_down(self) {
        let _watchdog = Watchdog::watch(&self.device, &self.timeouts);
        // Revoke or abort before anything else touches the GPU. Nothing else ends a stuck
        // collective, and after an allocation the default stream may be waiting for it (CUDA
        // Programming Guide, "Implicit Synchronization").
        match self.revoked_slot.upgrade() {
            Some(slot) if self.ring.check().is_err() && self.revoke() => {
                *locked(&slot) = Some(RevokedCommunicator {
                    communicator: self.communicator,
                    device: Arc::clone(&self.device),
                    identity: self.ring.identity().clone(),
                });
            }
            Some(_) | None => drop(self.communicator),
        }
        self.device.drain(Some(&self.stream));
        self.stream_waits.end();
        // Freeing waits for the device, so it is done under the watchdog.
        drop(self.bounce);
    }
}
