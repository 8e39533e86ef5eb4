//! The [`Collective`] trait: the all-reduce and copy operations that every backend implements.

use std::fmt;
use std::sync::Arc;

use convoy_common::ids::Rank;

use crate::abort::AbortHandle;
use crate::buffer::SharedBuffer;
use crate::element::ReduceOp;
use crate::error::CollectiveError;
use crate::holders::Holders;
use crate::stalls::GpuStalls;

/// Identifies an operation's point in training. It is sent with every operation, so that ranks that
/// are out of step fail instead of reducing unrelated values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpTag {
    /// The number of the current set of workers. It changes whenever a worker joins or leaves.
    pub generation: u64,
    pub step: u64,
    /// The phase of that step, numbered by the caller; [`verify`](crate::verify) uses 255.
    pub phase: u8,
    /// The buffer's index within the phase.
    pub bucket: u32,
}

impl OpTag {
    /// Whether both tags belong to the same phase of the same step.
    pub(crate) fn is_same_phase(&self, other: &Self) -> bool {
        (self.generation, self.step, self.phase) == (other.generation, other.step, other.phase)
    }
}

impl fmt::Display for OpTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "generation {} step {} phase {} bucket {}",
            self.generation, self.step, self.phase, self.bucket
        )
    }
}

/// When a submitted buffer's values are ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadyEvent {
    /// They are ready now.
    #[default]
    Immediate,
    /// They are ready once the GPU finishes the work currently queued on the default stream.
    Queued,
}

/// A handle to a submitted operation, valid only for the collective that issued it.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "the buffer stays in use until `wait` returns for this ticket"]
pub struct Ticket(pub(crate) u64);

/// One rank's view of an all-reduce group.
///
/// All ranks submit the same operations in the same order; several may be in flight. Each operation
/// leaves identical bytes in every rank's buffer. A non-empty all-reduce completes only after every
/// rank has submitted it, so a rank may leave after its last one. A copy completes on a rank as
/// soon as that rank has received and forwarded the values.
pub trait Collective: Send + Sync {
    /// Connects the members' GPUs, if any, and runs a test all-reduce. All members must call it
    /// once, at the same time and with idle GPUs, before submitting a GPU buffer.
    ///
    /// # Errors
    /// If the collective is broken or the GPUs can't connect.
    fn connect_devices(&self) -> Result<(), CollectiveError> {
        Ok(())
    }

    /// Queues an all-reduce of `buffer`, in place. Never waits for the network and allocates
    /// nothing.
    ///
    /// # Errors
    /// If the collective is broken, or too many operations are in flight (which doesn't break it).
    fn submit(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
        ready: ReadyEvent,
    ) -> Result<Ticket, CollectiveError>;

    /// Like [`Collective::submit`], for an operation within a training step or evaluation. A GPU
    /// group uses NCCL even for small host buffers; see [`Collective::needs_confirmation`].
    ///
    /// # Errors
    /// As [`Collective::submit`].
    fn submit_in_step(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        self.submit(buffer, op, tag, ReadyEvent::Queued)
    }

    /// Whether the caller must confirm the results of [`Collective::submit_in_step`] before using
    /// them. NCCL can return wrong values without an error if a rank aborts.
    ///
    /// To confirm, wait for the step's other operations, then submit an i64 sum in host memory the
    /// same way. Its checksum proves that all ranks are at this step and that none aborted.
    fn needs_confirmation(&self) -> bool {
        false
    }

    /// Queues a copy of `buffer` from the ranks in `holders`, whose bytes must be identical, to all
    /// other ranks. Each receives from its predecessor in the ring, so no rank sends more than
    /// once.
    ///
    /// # Errors
    /// As [`Collective::submit`], or [`Failure::InvalidHolders`](crate::Failure::InvalidHolders),
    /// which doesn't break the collective.
    fn submit_copy(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        holders: &Holders,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError>;

    /// Blocks until no other rank needs this one for a submitted operation, or the group breaks.
    /// All members call it before leaving together, because with some backends an operation
    /// completes locally while peers are still receiving.
    fn exit_barrier(&self) {}

    /// A local health check, cheap enough to call between the parts of a computation.
    ///
    /// # Errors
    /// The error that broke the collective.
    fn check(&self) -> Result<(), CollectiveError>;

    /// Blocks until the operation completes or fails. In both cases the collective no longer
    /// accesses its buffer.
    ///
    /// # Errors
    /// The error that broke the collective before the operation was complete. The buffer's content
    /// is undefined then.
    fn wait(&self, ticket: Ticket) -> Result<(), CollectiveError>;

    /// Makes later work on the first GPU's default stream wait for all operations on GPU buffers
    /// that were submitted so far. Unlike [`Collective::wait`], which must still be called, it does
    /// not wait for the GPU itself. If an operation fails, that work sees undefined values.
    ///
    /// # Errors
    /// If the collective is broken.
    fn wait_on_gpu(&self) -> Result<(), CollectiveError> {
        Ok(())
    }

    /// The record of how long [`Collective::wait_on_gpu`] holds up the GPU.
    fn gpu_stalls(&self) -> Arc<GpuStalls> {
        Arc::default()
    }

    /// A handle that aborts the collective from any thread.
    fn abort_handle(&self) -> AbortHandle;

    /// This member's index in `0..world`.
    fn rank(&self) -> Rank;

    /// The world size: the number of members, at least 1.
    fn world(&self) -> u32;
}
