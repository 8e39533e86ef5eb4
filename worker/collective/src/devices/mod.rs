//! Groups whose members compute on GPUs. NCCL reduces device memory and all parts of a step; the
//! rest goes over the ring.
//!
//! NCCL has no timeouts, and learns late or never that a process is gone. So the ring stays beneath
//! it: it authenticates the members, carries NCCL's unique id, and shows at once whose process ended.
//! Each GPU of a member forms a communicator with the same GPU of the others. One thread (`pump`)
//! owns it and its stream, and polls for completion, errors, timeouts and aborts.
//!
//! **Invariant:** a buffer is given back only once the device does not touch it any more. Where a driver does not come to an end with that,
//! the process has to ([`Limits::last_resort`]).

mod bounce;
mod driver;
mod nccl;
mod pump;
mod running;
mod shrink;
mod verify;
mod watchdog;
mod worker_gpus;

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use convoy_common::ids::Rank;

use crate::abort::{AbortHandle, Wake};
use crate::buffer::{HostBuffer, Place, SharedBuffer};
use crate::collective::{Collective, OpTag, ReadyEvent, Ticket};
use crate::element::ReduceOp;
use crate::error::{CollectiveError, Failure};
use crate::holders::Holders;
use crate::operation::Request;
use crate::queue::Queue;
use crate::ring::TcpRing;
use crate::verify::CHECKSUM_TAG;
use crate::wake::WakeEvent;

use bounce::BounceBuffer;
pub use driver::check_driver;
use driver::{Device, Events, Stream};
use nccl::{Communicator, Nccl, Progress, UniqueId};
use pump::{Pump, in_time};
use running::{ON_DEVICE, ORDINAL_SHIFT, Running};
use watchdog::Watchdog;
pub use worker_gpus::WorkerGpus;

/// For how long is waited.
#[derive(Clone)]
pub struct Limits {
    /// Until the members' GPUs have reached each other.
    pub connect: Duration,
    /// For one operation, from when this member began it: longer than others may be late for it.
    pub operation: Duration,
    /// Until a broken group lets go of the device.
    pub abort: Duration,
    /// Called if it does not, from a thread of its own. Buffers stay lent for as long, so that it should end the process.
    pub last_resort: Arc<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            connect,
            operation,
            abort,
            last_resort: _,
        } = self;
        write!(
            f,
            "connect {connect:?}, operation {operation:?}, abort {abort:?}"
        )
    }
}

/// One rank's part of a group that computes on GPUs, equally many in each process.
pub struct DeviceGroup {
    ring: Arc<TcpRing>,
    gpus: Arc<WorkerGpus>,
    has_older_members: bool,
    /// By device, once the GPUs have reached each other; never in a group of one.
    running: OnceLock<Vec<Running>>,
}

/// The GPU of this process and the NCCL that connects it, in words.
///
/// # Errors
/// If there is none that can be used, or no NCCL.
pub fn describe_gpu() -> Result<String, CollectiveError> {
    let name = Device::open(0)?.name()?;
    Ok(format!("{name}, NCCL {}", Nccl::get()?.version()))
}

/// All memory of the first GPU of this process.
///
/// # Errors
/// If there is none that can be used.
pub fn gpu_memory_bytes() -> Result<u64, CollectiveError> {
    Device::memory_bytes(0)
}

impl DeviceGroup {
    /// A group over this ring. Its GPUs know nothing of each other before [`Collective::connect_devices`].
    #[must_use]
    pub fn new(ring: TcpRing, gpus: Arc<WorkerGpus>) -> Self {
        Self {
            gpus,
            has_older_members: false,
            ring: Arc::new(ring),
            running: OnceLock::new(),
        }
    }

    /// For a group with members of older builds, which reduce all main memory over the ring and
    /// never shrink a communicator.
    #[must_use]
    pub fn with_older_members(mut self, has_older_members: bool) -> Self {
        self.has_older_members = has_older_members;
        self
    }

    fn connect(&self, ordinal: usize) -> Result<Running, CollectiveError> {
        let (device, limits) = (Device::open(ordinal)?, &self.gpus.limits);
        let bounce = BounceBuffer::new(&device)?;
        let (parent, revoked) = self.gpus.replace_slot(ordinal);
        let shrunk = match self.has_older_members {
            true => Ok(None),
            false => shrink::try_shrink(parent.as_ref(), &self.ring, limits),
        };
        if let Some(parent) = parent {
            parent.abort(limits);
        }
        let communicator = shrunk?.map_or_else(|| self.new_communicator(&device), Ok)?;
        let stream = Stream::with_high_priority(&device)?;
        let wake = Arc::new(WakeEvent::new().map_err(|source| Failure::System {
            operation: "make an event for the GPUs' group".to_owned(),
            source,
        })?);
        let queue = Arc::new(Queue::new(Arc::clone(&wake), self.abort_handle()));
        let sleeper: Weak<WakeEvent> = Arc::downgrade(&wake);
        queue.abort_handle().attach(sleeper as Weak<dyn Wake>);
        let events = Arc::new(Events::new(Arc::clone(&device)));
        let pump = Pump {
            device: Arc::clone(&device),
            communicator,
            revoked,
            stream,
            bounce,
            events: Arc::clone(&events),
            ring: Arc::clone(&self.ring),
            limits: limits.clone(),
            flying: VecDeque::new(),
            beginning: None,
            alone_since: None,
        };
        let own = Arc::clone(&queue);
        let thread = std::thread::Builder::new()
            .name("gpu-group".to_owned())
            .spawn(move || pump::run(pump, &own))
            .map_err(|source| Failure::System {
                operation: "start the thread of the GPUs' group".to_owned(),
                source,
            })?;
        Ok(Running {
            ordinal,
            device,
            events,
            queue,
            newest: Mutex::new(None),
            thread: Some(thread),
        })
    }

    fn new_communicator(&self, device: &Arc<Device>) -> Result<Communicator, CollectiveError> {
        let nccl = Nccl::get()?;
        let id = self.agree_on_id(&nccl)?;
        let communicator = Communicator::begin(nccl, &id, self.rank().0, self.world())?;
        if let Err(error) = self.wait_until_joined(&communicator) {
            let _bounded = Watchdog::watch(device, &self.gpus.limits);
            drop(communicator);
            return Err(error);
        }
        Ok(communicator)
    }

    /// Rank 0 names NCCL's group, and all others hear it over the ring. Nobody goes on before all are there.
    fn agree_on_id(&self, nccl: &Nccl) -> Result<UniqueId, CollectiveError> {
        // All others add nothing.
        let mut words = [0; 17];
        if self.rank() == Rank(0) {
            words[0] = nccl.version().0;
            words[1..].copy_from_slice(&nccl.unique_id()?);
        }
        let heard = sum_over(&self.ring, words.into())?;
        let (first, own) = (nccl::Version(heard[0]), nccl.version());
        if first != own {
            return Err(Failure::Device {
                operation: "join an NCCL group".to_owned(),
                what: format!("rank 0 has NCCL {first}, this one {own}: all need the same"),
            }
            .into());
        }
        Ok(std::array::from_fn(|word| heard[1 + word]))
    }

    fn wait_until_joined(&self, communicator: &Communicator) -> Result<(), CollectiveError> {
        let began = Instant::now();
        while communicator.progress()? == Progress::Pending {
            self.ring.check()?;
            in_time(
                &"connecting the members' GPUs (CONVOY_STARTUP_TIMEOUT_S)",
                began,
                self.gpus.limits.connect,
            )?;
            std::thread::sleep(JOIN_POLL_PERIOD);
        }
        Ok(())
    }

    /// None where the ring serves.
    fn running_for(&self, buffer: &dyn SharedBuffer) -> Result<Option<&Running>, CollectiveError> {
        let (Place::Device { ordinal, .. }, 2..) = (buffer.place(), self.world()) else {
            return Ok(None);
        };
        let running = self.running.get().and_then(|all| all.get(ordinal));
        running.map(Some).ok_or_else(|| {
            Failure::Device {
                operation: "reduce a buffer on the GPU".to_owned(),
                what: "the members' GPUs are not connected yet".to_owned(),
            }
            .into()
        })
    }
}

fn sum_over(ring: &TcpRing, values: Vec<i64>) -> Result<Vec<i64>, CollectiveError> {
    let buffer = Arc::new(HostBuffer::new(values));
    ring.wait(ring.submit(
        buffer.clone(),
        ReduceOp::Sum,
        CHECKSUM_TAG,
        ReadyEvent::Immediate,
    )?)?;
    Ok(buffer.values().to_vec())
}

/// Making a communicator takes tenths of a second at least.
const JOIN_POLL_PERIOD: Duration = Duration::from_millis(1);

impl Collective for DeviceGroup {
    fn connect_devices(&self) -> Result<(), CollectiveError> {
        if self.world() == 1 {
            self.gpus.abort_revoked();
            return Ok(());
        }
        if self.running.get().is_some() {
            return Ok(());
        }
        let mut running = Vec::new();
        for ordinal in 0..self.gpus.count {
            running.push(self.connect(ordinal)?);
            verify::verify(&self.ring, &running[ordinal])?;
        }
        // Set once: this is called by one thread, before the group is used.
        let _ = self.running.set(running);
        Ok(())
    }

    fn submit(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
        ready: ReadyEvent,
    ) -> Result<Ticket, CollectiveError> {
        let Some(running) = self.running_for(&*buffer)? else {
            return self.ring.submit(buffer, op, tag, ready);
        };
        running.submit(&self.ring, buffer, Request::Reduce(op), tag)
    }

    fn submit_in_step(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        let first = self.running.get().and_then(|all| all.first());
        let through_first = first.filter(|_| buffer.len() <= bounce::MAX_ELEMENTS);
        match self.running_for(&*buffer)?.or(through_first) {
            Some(running) if self.needs_confirmation() => {
                running.enqueue(&self.ring, buffer, Request::Reduce(op), tag)
            }
            Some(_) | None => self.submit(buffer, op, tag, ReadyEvent::Queued),
        }
    }

    fn needs_confirmation(&self) -> bool {
        !self.has_older_members
    }

    fn submit_copy(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        holders: &Holders,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        let Some(running) = self.running_for(&*buffer)? else {
            return self.ring.submit_copy(buffer, holders, tag);
        };
        holders.check(self.world())?;
        running.submit(&self.ring, buffer, Request::Copy(holders.clone()), tag)
    }

    fn part(&self) {
        if self.running.get().is_none() {
            return;
        }
        // Whoever comes out of this had all of NCCL's last operation.
        let nothing = Arc::new(HostBuffer::new(vec![0i32]));
        let ready = ReadyEvent::Immediate;
        let met = self
            .ring
            .submit(nothing, ReduceOp::Sum, CHECKSUM_TAG, ready);
        if let Err(error) = met.and_then(|ticket| self.ring.wait(ticket)) {
            tracing::debug!(%error, "others of the GPUs' group left before its end");
        }
    }

    fn check(&self) -> Result<(), CollectiveError> {
        self.ring.check()?;
        let mut running = self.running.get().into_iter().flatten();
        running.try_for_each(|running| running.queue.check())
    }

    fn wait(&self, ticket: Ticket) -> Result<(), CollectiveError> {
        let ordinal = ((ticket.0 & !ON_DEVICE) >> ORDINAL_SHIFT) as usize;
        match self.running.get().and_then(|all| all.get(ordinal)) {
            Some(running) if ticket.0 & ON_DEVICE != 0 => running.wait(&self.ring, ticket),
            Some(_) | None => self.ring.wait(ticket),
        }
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
