//! Creates the NCCL communicator of one GPU, and starts the thread that runs its operations.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use convoy_common::ids::Rank;

use super::bounce::BounceBuffer;
use super::driver::{Device, EventPool, Stream};
use super::handle::CommunicatorHandle;
use super::nccl::{self, Communicator, Nccl, Progress, UniqueId};
use super::progress_thread::{self, ProgressThread, check_timeout};
use super::stream_waits::StreamWaits;
use super::watchdog::Watchdog;
use super::{DeviceGroup, ring_sum, shrink};
use crate::collective::Collective;
use crate::error::CollectiveError;
use crate::queue::Queue;

/// Polling faster gains nothing: creating a communicator takes tenths of a second or more.
pub(super) const JOIN_POLL_PERIOD: Duration = Duration::from_millis(1);

impl DeviceGroup {
    /// Gets a communicator for one GPU and starts its thread. Shrinks the previous group's
    /// communicator (`parent`) to the remaining members if possible, and otherwise creates one.
    pub(super) fn connect(&self, ordinal: usize) -> Result<CommunicatorHandle, CollectiveError> {
        let (device, timeouts) = (Device::open(ordinal)?, &self.gpus.timeouts);
        let bounce = BounceBuffer::new(&device)?;
        let (parent, revoked_slot) = self.gpus.replace_slot(ordinal);
        let shrunk = shrink::try_shrink(parent.as_ref(), &self.ring, timeouts);
        // The parent is no longer needed, whether or not the shrink succeeded.
        if let Some(parent) = parent {
            parent.abort(timeouts);
        }
        let communicator = match shrunk? {
            Some(communicator) => communicator,
            None => self.new_communicator(&device)?,
        };
        let stream = Arc::new(Stream::with_high_priority(&device)?);
        let queue = Queue::new(self.abort_handle()).map_err(|source| {
            CollectiveError::system("create an eventfd for NCCL communication", source)
        })?;
        let event_pool = Arc::new(EventPool::new(Arc::clone(&device)));
        // Only the first GPU's default stream ever waits.
        let stalls = match ordinal {
            0 => Arc::clone(&self.stalls),
            _ => Arc::default(),
        };
        let stream_waits = Arc::new(StreamWaits::new(Arc::clone(&event_pool), stalls));
        let state = ProgressThread {
            device: Arc::clone(&device),
            communicator,
            revoked_slot,
            stream: Arc::clone(&stream),
            stream_waits: Arc::clone(&stream_waits),
            bounce,
            events: Arc::clone(&event_pool),
            ring: Arc::clone(&self.ring),
            timeouts: timeouts.clone(),
            in_flight: VecDeque::new(),
            launching: None,
            ring_broken_since: None,
        };
        let thread_queue = Arc::clone(&queue);
        let thread = std::thread::Builder::new()
            .name("gpu-group".to_owned())
            .spawn(move || progress_thread::run(state, &thread_queue))
            .map_err(|source| {
                CollectiveError::system("start the thread that runs NCCL operations", source)
            })?;
        Ok(CommunicatorHandle {
            ordinal,
            device,
            events: event_pool,
            queue,
            stream,
            stream_waits,
            last_tag_check: Mutex::new(None),
            thread: Some(thread),
        })
    }

    fn new_communicator(&self, device: &Arc<Device>) -> Result<Communicator, CollectiveError> {
        let nccl = Nccl::get()?;
        let id = self.agree_on_id(&nccl)?;
        let communicator = Communicator::start_init(nccl, &id, self.rank().0, self.world())?;
        if let Err(error) = self.wait_until_joined(&communicator) {
            // Dropping the communicator aborts it, which can hang in the driver.
            let _watchdog = Watchdog::watch(device, &self.gpus.timeouts);
            drop(communicator);
            return Err(error);
        }
        Ok(communicator)
    }

    /// Distributes rank 0's NCCL unique id over the ring and checks that the NCCL versions match.
    /// Also acts as a barrier.
    fn agree_on_id(&self, nccl: &Nccl) -> Result<UniqueId, CollectiveError> {
        // One word for the version, then 16 for the id. The other ranks contribute zeroes, so the
        // sum is a broadcast.
        let mut words = [0; 17];
        if self.rank() == Rank(0) {
            words[0] = nccl.version().0;
            words[1..].copy_from_slice(&nccl.unique_id()?);
        }
        let received = ring_sum(&self.ring, words.into())?;
        let (rank0_version, own_version) = (nccl::Version(received[0]), nccl.version());
        if rank0_version != own_version {
            let message = format!(
                "rank 0 has NCCL {rank0_version}, but this rank has {own_version}: the versions must match"
            );
            return Err(CollectiveError::device("join an NCCL group", message));
        }
        Ok(std::array::from_fn(|word| received[1 + word]))
    }

    fn wait_until_joined(&self, communicator: &Communicator) -> Result<(), CollectiveError> {
        let started = Instant::now();
        let action = "connecting the workers' GPUs (CONVOY_STARTUP_TIMEOUT_S)";
        while communicator.progress()? == Progress::Pending {
            check_timeout(&action, started, self.gpus.timeouts.connect)?;
            self.ring.check()?;
            std::thread::sleep(JOIN_POLL_PERIOD);
        }
        Ok(())
    }
}
