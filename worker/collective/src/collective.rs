//! What every all-reduce group can do.

use std::fmt;
use std::sync::Arc;

use convoy_common::ids::Rank;

use crate::abort::AbortHandle;
use crate::buffer::SharedBuffer;
use crate::element::ReduceOp;
use crate::error::CollectiveError;
use crate::holders::Holders;

/// Where in training an operation belongs. It travels with every operation; ranks that differ break the collective
/// instead of adding numbers that do not belong together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpTag {
    /// The generation that does it.
    pub generation: u64,
    /// The step it belongs to.
    pub step: u64,
    /// The phase of that step, numbered by the caller; [`verify`](crate::verify) uses 255.
    pub phase: u8,
    /// Which buffer of that phase.
    pub bucket: u32,
}

impl OpTag {
    /// Whether both belong to one phase of one step.
    pub(crate) fn is_same_part(&self, other: &Self) -> bool {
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

/// When a submitted buffer holds its values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadyEvent {
    /// It does so already.
    #[default]
    Immediate,
    /// It will once the GPU has done what this process has queued on its default stream by now.
    Queued,
}

/// A submitted operation; belongs to the collective that gave it out.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "the buffer stays lent until the ticket was waited for"]
pub struct Ticket(pub(crate) u64);

/// An all-reduce group of one attempt, as one of its ranks sees it.
///
/// All ranks submit the same operations in the same order; several may be in flight. Each operation leaves the same
/// bytes in every rank's buffer. An all-reduce is complete nowhere before every rank has submitted it, so that a rank may
/// leave after its last one; only an operation without elements synchronises nobody. A copy is complete at a rank once that
/// rank has its values and has passed them on, whatever the others do.
pub trait Collective: Send + Sync {
    /// Has the members' GPUs reach each other, if they have some, and proves that they add up. Needed once, before anything that lies on
    /// one is submitted; all members call it at the same time, while nothing else runs on their GPUs.
    ///
    /// # Errors
    /// What broke the collective, or kept them apart.
    fn connect_devices(&self) -> Result<(), CollectiveError> {
        Ok(())
    }

    /// Queues an all-reduce of `buffer`, in place. Never waits for the network and allocates nothing.
    ///
    /// # Errors
    /// The error that broke the collective; or too many operations in flight, which breaks nothing.
    fn submit(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
        ready: ReadyEvent,
    ) -> Result<Ticket, CollectiveError>;

    /// As [`Collective::submit`], for a part of a step or an evaluation. A group of GPUs reduces it
    /// by NCCL, a small buffer in main memory too; see [`Collective::needs_confirmation`].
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

    /// Whether the results of [`Collective::submit_in_step`] are valid only after one more of them
    /// has succeeded: a sum of i64 in main memory, submitted once all others are complete. It
    /// proves that all ranks are at this step, and that none aborted any part of it.
    fn needs_confirmation(&self) -> bool {
        false
    }

    /// Queues a copy of the holders' values to all other ranks: each receives them from the rank before it in the ring, so that
    /// nobody sends them more than once. What the holders have must be the same bytes. Otherwise as [`Collective::submit`].
    ///
    /// # Errors
    /// As [`Collective::submit`]; [`Failure::InvalidHolders`](crate::Failure::InvalidHolders), which breaks nothing.
    fn submit_copy(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        holders: &Holders,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError>;

    /// Returns when no other rank needs this one any more for what all have submitted, or when the group is broken. For groups in which
    /// an operation may be complete here while others still receive parts of it from here; all members call it before they leave together.
    fn part(&self) {}

    /// Whether it still works, as far as this rank knows: cheap enough to ask between two parts of a computation.
    ///
    /// # Errors
    /// The error that broke it.
    fn check(&self) -> Result<(), CollectiveError>;

    /// Returns when the operation is complete, or when it never will be; in both cases its buffer is not touched any more.
    ///
    /// # Errors
    /// The error that broke the collective before the operation was complete. The buffer's content is undefined then.
    fn wait(&self, ticket: Ticket) -> Result<(), CollectiveError>;

    /// Ends the collective from any thread.
    fn abort_handle(&self) -> AbortHandle;

    /// This member's place, `0..world`.
    fn rank(&self) -> Rank;

    /// How many members there are, at least 1.
    fn world(&self) -> u32;
}
