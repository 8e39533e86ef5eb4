//! The thread that owns a communicator.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, PoisonError, Weak};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags};

use super::Limits;
use super::bounce::BounceBuffer;
use super::driver::{Device, Event, Events, POLL_PERIOD, Stream};
use super::nccl::{Communicator, Progress};
use super::shrink::{Revoked, RevokedSlot};
use super::watchdog::Watchdog;
use crate::buffer::{Place, SharedBuffer};
use crate::collective::Collective;
use crate::error::{CollectiveError, Failure};
use crate::operation::{Header, Operation, Request};
use crate::queue::{End, Queue};
use crate::ring::TcpRing;
use crate::wake::wait_for;

/// A thread spins so long for an operation, which covers the small ones that end a step. A longer
/// spin would take a core from the data threads.
const MAX_SPIN: Duration = Duration::from_millis(1);

/// Who is through with the newest operation may leave. What is left of it here needs nobody any more, and is over by then.
const FAREWELL: Duration = Duration::from_millis(20);

/// What is asked of the device, and the mark of what has to come first.
pub(super) struct Queued {
    pub(super) request: Request,
    pub(super) ready: Event,
}

/// An operation that the device has.
pub(super) struct Flying {
    header: Header,
    since: Instant,
    done: Event,
    ready: Event,
    /// Lent until it is done.
    buffer: Arc<dyn SharedBuffer>,
}

/// All that is only this thread's.
pub(super) struct Pump {
    pub(super) device: Arc<Device>,
    pub(super) communicator: Communicator,
    pub(super) revoked: Weak<RevokedSlot>,
    pub(super) stream: Stream,
    pub(super) bounce: BounceBuffer,
    pub(super) events: Arc<Events>,
    pub(super) ring: Arc<TcpRing>,
    pub(super) limits: Limits,
    pub(super) flying: VecDeque<Flying>,
    /// The buffer of an operation that NCCL may have already, and that is not in `flying` yet.
    pub(super) beginning: Option<Arc<dyn SharedBuffer>>,
    /// Since when the ring is broken.
    pub(super) alone_since: Option<Instant>,
}

/// Hands operations to the device until something fails or the group is dropped.
pub(super) fn run(mut pump: Pump, queue: &Queue<Queued>) {
    let mut end = End { queue, error: None };
    let Err(error) = pump.serve(queue);
    tracing::debug!(reason = %error, "the GPUs' group ended");
    pump.leave();
    end.error = Some(error);
}

/// Who waits for ever is told so.
pub(super) fn in_time(
    operation: &dyn fmt::Display,
    since: Instant,
    limit: Duration,
) -> Result<(), CollectiveError> {
    if since.elapsed() <= limit {
        return Ok(());
    }
    let operation = operation.to_string();
    Err(Failure::Late { operation, limit }.into())
}

impl Pump {
    fn serve(&mut self, queue: &Queue<Queued>) -> Result<Infallible, CollectiveError> {
        self.device.enter()?;
        loop {
            self.check(queue, !self.flying.is_empty())?;
            while !self.uses_bounce_buffer()
                && let Some(operation) = queue.next()
            {
                self.begin(operation, queue)?;
            }
            if !self.complete(queue)? {
                self.pause(queue)?;
            }
        }
    }

    fn uses_bounce_buffer(&self) -> bool {
        let newest = self.flying.back();
        newest.is_some_and(|newest| newest.buffer.place() == Place::Host)
    }

    /// Whether it makes sense to go on, while something is under way or not. How far NCCL's newest call is.
    fn check(&mut self, queue: &Queue<Queued>, is_busy: bool) -> Result<Progress, CollectiveError> {
        queue.interruption()?;
        // It knows first whose process is gone.
        if let Err(error) = self.ring.check() {
            let since = *self.alone_since.get_or_insert_with(Instant::now);
            if !is_busy || since.elapsed() > FAREWELL {
                return Err(error);
            }
        }
        let progress = self.communicator.progress()?;
        if let Some(oldest) = self.flying.front() {
            in_time(&oldest.header, oldest.since, self.limits.operation)?;
        }
        Ok(progress)
    }

    fn begin(
        &mut self,
        operation: Operation<Queued>,
        queue: &Queue<Queued>,
    ) -> Result<(), CollectiveError> {
        let Operation {
            header,
            request: Queued { request, ready },
            buffer,
        } = operation;
        let since = Instant::now();
        self.stream.wait_for(&ready)?;
        self.beginning = Some(Arc::clone(&buffer));
        let (address, len) = match buffer.place() {
            Place::Device { address, .. } => (address, buffer.len()),
            Place::Host => self.bounce.upload(&*buffer, &header, &self.stream)?,
        };
        let elements = (len, header.dtype);
        let mut progress = match &request {
            // It has no memory, so the driver would refuse its address. It is empty for all ranks.
            Request::Reduce(_) | Request::Copy(_) if len == 0 => Progress::Done,
            Request::Reduce(op) => {
                self.communicator
                    .all_reduce(address, elements, *op, &self.stream)?
            }
            // What the holders have is the same: each receives what it has.
            Request::Copy(holders) => {
                let root = holders.first().map_or(0, |rank| rank.0);
                self.communicator
                    .broadcast(address, elements, root, &self.stream)?
            }
        };
        // Only then it is on the stream. With the first one the members' GPUs also build what connects them.
        while progress == Progress::Pending {
            match since.elapsed() < MAX_SPIN {
                true => std::thread::yield_now(),
                false => std::thread::sleep(POLL_PERIOD),
            }
            progress = self.check(queue, true)?;
            in_time(&header, since, self.limits.connect)?;
        }
        if buffer.place() == Place::Host {
            self.bounce.download(buffer.len(), &self.stream)?;
        }
        let done = self.events.take()?;
        done.record(Some(&self.stream))?;
        self.flying.push_back(Flying {
            header,
            since: Instant::now(),
            done,
            ready,
            buffer,
        });
        self.beginning = None;
        Ok(())
    }

    /// Gives back what is done. Whether anything was.
    fn complete(&mut self, queue: &Queue<Queued>) -> Result<bool, CollectiveError> {
        let mut any = false;
        while let Some(oldest) = self.flying.front() {
            if !oldest.done.is_done()? {
                break;
            }
            if oldest.buffer.place() == Place::Host {
                self.bounce
                    .finish(&*oldest.buffer, &oldest.header, self.ring.world())?;
            }
            if let Some(Flying { done, ready, .. }) = self.flying.pop_front() {
                self.events.give_back(done);
                self.events.give_back(ready);
            }
            queue.complete();
            any = true;
        }
        Ok(any)
    }

    fn pause(&self, queue: &Queue<Queued>) -> Result<(), CollectiveError> {
        let is_recent = |newest: &Flying| newest.since.elapsed() < MAX_SPIN;
        if queue.is_waited_for() && self.flying.back().is_some_and(is_recent) {
            std::thread::yield_now();
            return Ok(());
        }
        let limit = (!self.flying.is_empty()).then_some(POLL_PERIOD);
        let wake = queue.wake_event();
        wait_for(&mut [PollFd::new(wake, PollFlags::IN)], limit).map_err(|source| {
            Failure::System {
                operation: "wait for work for the GPUs' group".to_owned(),
                source,
            }
        })?;
        wake.reset();
        Ok(())
    }

    /// Whether the communicator's collectives have ended, and it can still be shrunk.
    fn revoke(&self) -> bool {
        if !self.communicator.revoke() {
            return false;
        }
        loop {
            match self.communicator.progress() {
                Ok(Progress::Pending) => std::thread::sleep(POLL_PERIOD),
                ended => return ended.is_ok(),
            }
        }
    }

    /// Ends the communicator, and waits until the device has done with all buffers.
    fn leave(self) {
        let _bounded = Watchdog::watch(&self.device, &self.limits);
        // At once: an allocation can order the default stream behind a collective that only a revoke
        // or an abort ends (CUDA Programming Guide, "Implicit Synchronization").
        match self.revoked.upgrade() {
            Some(slot) if self.ring.check().is_err() && self.revoke() => {
                *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(Revoked {
                    communicator: self.communicator,
                    device: Arc::clone(&self.device),
                    member: self.ring.identity().clone(),
                });
            }
            Some(_) | None => drop(self.communicator),
        }
        self.device.drain(Some(&self.stream));
        // Freeing waits for the device, so it is done under the watchdog.
        drop(self.bounce);
    }
}
