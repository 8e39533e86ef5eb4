//! A *handover* copies the training state from the workers of a group that have it (*holders*) to
//! those that don't (*receivers*), such as replacements for failed workers.
//!
//! All members first agree on the metadata; then the memory is copied along the ring. Receivers
//! keep their state unless the transfer completes and matches the announced digest.

pub(crate) mod message;

use std::sync::Arc;

use convoy_collective::{Collective, CollectiveError, Holders, OpTag, ReduceOp, SharedBuffer};
use convoy_common::digest::StateDigest;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Generation, Rank, StepIndex};
use convoy_engine::{Engine, EngineError, IncomingState};
use convoy_membership::TrainingPosition;
use convoy_step::state::StateCounts;
use convoy_wire::MalformedMessage;

use super::epoch_end::{EpochEnd, EpochSkips};
use super::exchange::all_reduce;

/// The phase in a handover's operation tags. [`convoy_collective::verify`] uses 255, and training
/// phases count from 0.
const TAG_PHASE: u8 = 254;

/// The roles in a handover. Identical on all members.
#[derive(Clone, Debug)]
pub(crate) struct Handover {
    /// Tags the operations, so that different handovers can't be confused.
    pub(crate) generation: Generation,
    /// The member whose state is authoritative.
    pub(crate) source: Rank,
    /// The members that lack the state, ascending; all others already match the source. If empty,
    /// the handover only verifies that all states match.
    pub(crate) receivers: Vec<Rank>,
}

impl Handover {
    fn is_receiver(&self, rank: Rank) -> bool {
        self.receivers.binary_search(&rank).is_ok()
    }

    fn all_reduce_max(
        &self,
        group: &dyn Collective,
        values: Vec<i64>,
        operation: u32,
    ) -> Result<Vec<i64>, CollectiveError> {
        all_reduce(group, values, ReduceOp::Max, self.tag(operation))
    }

    fn disagreement(&self, field: &'static str) -> HandoverError {
        HandoverError::Disagreement {
            field,
            source_rank: self.source,
        }
    }

    fn tag(&self, operation: u32) -> OpTag {
        OpTag {
            generation: self.generation.0,
            // Receivers may not know the step.
            step: 0,
            phase: TAG_PHASE,
            bucket: operation,
        }
    }
}

/// A failed handover. Receivers keep their previous state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error(transparent)]
    Group(#[from] CollectiveError),
    #[error(
        "cannot copy the training state from rank {source_rank}: the workers disagree about {field}"
    )]
    Disagreement {
        field: &'static str,
        source_rank: Rank,
    },
    #[error("cannot read the metadata of the training state sent by another worker: {0}")]
    Malformed(#[from] MalformedMessage),
    #[error(
        "checksum mismatch in the training state of step {step} from rank {source_rank}: expected {announced}, got {actual}"
    )]
    DigestMismatch {
        step: StepIndex,
        source_rank: Rank,
        actual: StateDigest,
        announced: StateDigest,
    },
    #[error(transparent)]
    Training(#[from] EngineError),
}

/// Reporting data that is handed over with the state but can't be derived from it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct History {
    /// The epoch of the latest step, to which `loss` and `accuracy` also refer.
    pub(crate) epoch: EpochIndex,
    pub(crate) loss: f64,
    pub(crate) accuracy: f64,
    /// Where the job's time went.
    pub(crate) time: TimeAccount,
    /// The latest evaluated epoch.
    pub(crate) epoch_end: Option<EpochEnd>,
    /// The first steps that were skipped.
    pub(crate) skipped_steps: Vec<u64>,
    pub(crate) epoch_skips: EpochSkips,
}

/// What a member knows about its training state, apart from what the engine holds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StateInfo {
    pub(crate) position: TrainingPosition,
    pub(crate) state_digest: StateDigest,
    pub(crate) history: History,
}

/// Everything that a handover carries besides the tensors.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Metadata {
    /// See [`Engine::state_len`].
    pub(crate) state_len: u64,
    pub(crate) counts: StateCounts,
    pub(crate) info: StateInfo,
}

/// Takes part in a handover. `local` describes the engine's current state and is ignored on
/// receivers. Returns the source's metadata for the state that all members now hold.
///
/// # Errors
/// If the group fails, members disagree, or the state arrives corrupted; the engine is then
/// unchanged. Also if the engine fails.
pub(crate) fn hand_over(
    group: &dyn Collective,
    handover: &Handover,
    engine: &mut dyn Engine,
    local: &StateInfo,
) -> Result<StateInfo, HandoverError> {
    let is_receiver = handover.is_receiver(group.rank());
    // Prepare while the others may still be training, so that they don't wait for it later.
    if is_receiver {
        engine.prepare_to_receive();
    }
    let local = Metadata {
        state_len: engine.state_len(),
        counts: engine.state_counts(),
        info: local.clone(),
    };
    let Metadata {
        counts,
        info: agreed,
        ..
    } = message::exchange(group, handover, &local)?;
    let mut copy = |buffers: &[_]| copy_buffers(group, handover, buffers);
    if !is_receiver {
        if !handover.receivers.is_empty() {
            engine.send_state(&mut copy)?;
        }
        return Ok(agreed);
    }
    let digest = agreed.state_digest;
    let actual = engine.receive_state(IncomingState { counts, digest }, &mut copy)?;
    if actual != digest {
        return Err(HandoverError::DigestMismatch {
            step: agreed.position.step,
            source_rank: handover.source,
            actual,
            announced: agreed.state_digest,
        });
    }
    Ok(agreed)
}

/// Copies the state from holders to receivers, with all buffers in flight at once.
fn copy_buffers(
    group: &dyn Collective,
    handover: &Handover,
    buffers: &[Arc<dyn SharedBuffer>],
) -> Result<(), CollectiveError> {
    let ranks = (0..group.world()).map(Rank);
    let holders = Holders::new(ranks.filter(|rank| !handover.is_receiver(*rank)));
    let mut tickets = Vec::with_capacity(buffers.len());
    let mut outcome = Ok(());
    for (buffer, operation) in buffers.iter().zip(0..) {
        match group.submit_copy(Arc::clone(buffer), &holders, handover.tag(operation)) {
            Ok(ticket) => tickets.push(ticket),
            Err(error) => {
                outcome = Err(error);
                break;
            }
        }
    }
    // Wait for every submitted copy even after an error, so that no buffer is still in use on
    // return. The first error is kept.
    for ticket in tickets {
        outcome = outcome.and(group.wait(ticket));
    }
    outcome
}
