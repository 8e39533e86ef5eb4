//! The collective for workers with GPUs. NCCL reduces device memory and all operations within a
//! step; everything else uses the TCP ring.
//!
//! NCCL has no timeouts and notices a dead process late or never. The ring therefore stays
//! connected: it authenticates members, distributes NCCL's unique id, and detects exited processes
//! immediately. Each GPU forms a communicator with the same-numbered GPU of the other members. One
//! progress thread owns each communicator and its stream, and polls for completion, errors,
//! timeouts and aborts.
//!
//! **Invariant:** a buffer is returned only once the device no longer accesses it. If the driver
//! hangs before that, the process must exit ([`GpuTimeouts::on_hang`]).

mod bounce;
mod connect;
mod driver;
mod handle;
mod nccl;
mod progress_thread;
mod shrink;
mod stream_waits;
mod verify;
mod watchdog;
mod worker_gpus;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use convoy_common::ids::Rank;

use crate::abort::AbortHandle;
use crate::buffer::{HostBuffer, MemoryLocation, SharedBuffer};
use crate::collective::{Collective, OpTag, ReadyEvent, Ticket};
use crate::element::ReduceOp;
use crate::error::CollectiveError;
use crate::holders::Holders;
use crate::operation::Request;
use crate::ring::TcpRing;
use crate::stalls::GpuStalls;
use crate::verify::NO_STEP_TAG;

use driver::Device;
pub use driver::check_driver;
use handle::{CommunicatorHandle, ON_DEVICE, ORDINAL_SHIFT};
use nccl::Nccl;
pub use worker_gpus::WorkerGpus;

/// The timeouts of a GPU group.
#[derive(Clone)]
pub struct GpuTimeouts {
    /// For connecting the members' GPUs.
    pub connect: Duration,
    /// For one operation, from its local start. Must exceed the time by which other ranks may lag.
    pub operation: Duration,
    /// Whether ranks may lag without limit. Only an abort or a lost peer then ends an operation.
    pub allows_lag: bool,
    /// For a broken group to release the device.
    pub abort: Duration,
    /// Called from another thread if `abort` expires. The buffers are still in use then, so it
    /// should terminate the process.
    pub on_hang: Arc<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for GpuTimeouts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "connect {:?}, operation {:?}, abort {:?}",
            self.connect, self.operation, self.abort
        )
    }
}

/// One rank of a group that computes on GPUs. Every rank has the same number of GPUs.
pub struct DeviceGroup {
    ring: Arc<TcpRing>,
    gpus: Arc<WorkerGpus>,
    stalls: Arc<GpuStalls>,
    /// Indexed by GPU ordinal. Set once the GPUs are connected, and never in a group of one.
    communicators: OnceLock<Vec<CommunicatorHandle>>,
}

/// The name of this process's first GPU and the NCCL version.
///
/// # Errors
/// If there is no usable GPU, or no NCCL.
pub fn describe_gpu() -> Result<String, CollectiveError> {
    let name = Device::open(0)?.name()?;
    Ok(format!("{name}, NCCL {}", Nccl::get()?.version()))
}

/// The total memory of this process's first GPU.
///
/// # Errors
/// If there is no usable GPU.
pub fn gpu_memory_bytes() -> Result<u64, CollectiveError> {
    Device::memory_bytes(0)
}

/// Checks, without waiting for them, that no kernel on this process's first GPU has failed.
///
/// # Errors
/// With the kernel's error, which CUDA repeats in every later call.
pub fn check_kernels() -> Result<(), CollectiveError> {
    let event = driver::EventPool::new(Device::open(0)?).take()?;
    event.record(None)?;
    event.is_done().map(drop)
}

impl DeviceGroup {
    /// Creates a group on top of `ring`. The GPUs stay unconnected until
    /// [`Collective::connect_devices`].
    #[must_use]
    pub fn new(ring: TcpRing, gpus: Arc<WorkerGpus>) -> Self {
        Self {
            gpus,
            stalls: Arc::default(),
            ring: Arc::new(ring),
            communicators: OnceLock::new(),
        }
    }

    /// The communicator for `buffer`, or `None` if the ring handles it (host memory, or a group of
    /// one).
    fn handle_for(
        &self,
        buffer: &dyn SharedBuffer,
    ) -> Result<Option<&CommunicatorHandle>, CollectiveError> {
        let MemoryLocation::Device { ordinal, .. } = buffer.location() else {
            return Ok(None);
        };
        if self.world() < 2 {
            return Ok(None);
        }
        let handle = self
            .communicators
            .get()
            .and_then(|handles| handles.get(ordinal));
        handle.map(Some).ok_or_else(|| {
            CollectiveError::device(
                "reduce a buffer on the GPU",
                "the workers' GPUs are not connected yet",
            )
        })
    }
}

/// Sums `values` element-wise over all ranks on the TCP ring, and waits for the result.
fn ring_sum(ring: &TcpRing, values: Vec<i64>) -> Result<Vec<i64>, CollectiveError> {
    let buffer = Arc::new(HostBuffer::new(values));
    ring.wait(ring.submit(
        buffer.clone(),
        ReduceOp::Sum,
        NO_STEP_TAG,
        ReadyEvent::Immediate,
    )?)?;
    Ok(buffer.values().to_vec())
}

impl Collective for DeviceGroup {
    fn connect_devices(&self) -> Result<(), CollectiveError> {
        if self.world() == 1 {
            self.gpus.abort_revoked();
            return Ok(());
        }
        if self.communicators.get().is_some() {
            return Ok(());
        }
        let mut handles = Vec::new();
        for ordinal in 0..self.gpus.count {
            handles.push(self.connect(ordinal)?);
            verify::verify(&self.ring, &handles[ordinal])?;
        }
        // Set once: this is called by one thread, before the group is used.
        let _ = self.communicators.set(handles);
        Ok(())
    }

    fn submit(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
        ready: ReadyEvent,
    ) -> Result<Ticket, CollectiveError> {
        let Some(handle) = self.handle_for(&*buffer)? else {
            return self.ring.submit(buffer, op, tag, ready);
        };
        handle.submit(&self.ring, buffer, Request::Reduce(op), tag)
    }

    fn submit_in_step(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        // A small host buffer goes through the first GPU's bounce buffer.
        let first = self.communicators.get().and_then(|handles| handles.first());
        let fits_bounce_buffer = buffer.len() <= bounce::MAX_ELEMENTS;
        let bounce_handle = first.filter(|_| fits_bounce_buffer);
        match self.handle_for(&*buffer)?.or(bounce_handle) {
            // Skip the tag check over the ring, since the caller's confirmation replaces it.
            Some(handle) => handle.enqueue(&self.ring, buffer, Request::Reduce(op), tag),
            None => self.submit(buffer, op, tag, ReadyEvent::Queued),
        }
    }

    fn needs_confirmation(&self) -> bool {
        true
    }

    fn submit_copy(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        holders: &Holders,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        let Some(handle) = self.handle_for(&*buffer)? else {
            return self.ring.submit_copy(buffer, holders, tag);
        };
        holders.check(self.world())?;
        handle.submit(&self.ring, buffer, Request::Copy(holders.clone()), tag)
    }

    fn exit_barrier(&self) {
        if self.communicators.get().is_none() {
            return;
        }
        // A barrier over the ring: it completes only after every rank has finished its last NCCL
        // operation.
        let dummy = Arc::new(HostBuffer::new(vec![0i32]));
        let ready = ReadyEvent::Immediate;
        let submitted = self.ring.submit(dummy, ReduceOp::Sum, NO_STEP_TAG, ready);
        if let Err(error) = submitted.and_then(|ticket| self.ring.wait(ticket)) {
            tracing::debug!(%error, "a member left the GPU group before the exit barrier");
        }
    }

    fn check(&self) -> Result<(), CollectiveError> {
        self.ring.check()?;
        let mut handles = self.communicators.get().into_iter().flatten();
        handles.try_for_each(|handle| handle.queue.check())
    }

    fn wait(&self, ticket: Ticket) -> Result<(), CollectiveError> {
        // An NCCL ticket has the `ON_DEVICE` bit and its GPU's ordinal. Others are the ring's.
        let ordinal = ((ticket.0 & !ON_DEVICE) >> ORDINAL_SHIFT) as usize;
        match self
            .communicators
            .get()
            .and_then(|handles| handles.get(ordinal))
        {
            Some(handle) if ticket.0 & ON_DEVICE != 0 => handle.wait(&self.ring, ticket),
            Some(_) | None => self.ring.wait(ticket),
        }
    }

    fn wait_on_gpu(&self) -> Result<(), CollectiveError> {
        let first = self.communicators.get().and_then(|handles| handles.first());
        first.map_or(Ok(()), CommunicatorHandle::wait_on_gpu)
    }

    fn gpu_stalls(&self) -> Arc<GpuStalls> {
        Arc::clone(&self.stalls)
    }

    fn abort_handle(&self) -> AbortHandle {
        self.ring.abort_handle()
    }

    fn rank(&self) -> Rank {
        self.ring.rank()
    }

    fn world(&self) -> u32 {
        self.ring.world()
    }
}

impl fmt::Debug for DeviceGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeviceGroup")
            .field("ring", &self.ring)
            .finish_non_exhaustive()
    }
}
