//! A *handover* copies the training state from group members that have it to those that don't.
//!
//! All members first agree on the metadata; then the memory is copied along the ring. Holders send
//! their live memory. Receivers receive in place, and restore a backup unless the transfer
//! completes and matches the announced digest.

pub(crate) mod legacy;
pub(crate) mod message;

use std::sync::Arc;

use convoy_collective::{Collective, CollectiveError, Holders, OpTag, ReduceOp};
use convoy_common::digest::StateDigest;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Generation, Rank, StepIndex};
use convoy_membership::TrainingPosition;
use convoy_torch::Region;
use convoy_training::{StateCounts, Trainer, TrainingError};
use convoy_wire::MalformedMessage;

use super::epoch_end::{EpochEnd, EpochSkips};
use super::exchange::all_reduce;
use super::reducer::RegionBuffer;
use legacy::LegacyLayout;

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
    /// The members that lack the state; all others already match the source. If empty, the handover
    /// only verifies that all states match.
    pub(crate) receivers: Vec<Rank>,
    /// Set if a member is too old for the metadata message.
    pub(crate) legacy: Option<LegacyLayout>,
}

impl Handover {
    fn is_receiver(&self, rank: Rank) -> bool {
        self.receivers.contains(&rank)
    }

    /// Sends the source's metadata to all members, and checks that the holders agree with it.
    pub(crate) fn exchange_metadata(
        &self,
        group: &dyn Collective,
        local: &Metadata,
    ) -> Result<Metadata, HandoverError> {
        match self.legacy {
            Some(layout) => layout.exchange(group, self, local),
            None => message::exchange(group, self, local),
        }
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
    #[error("the state of rank {source_rank} can't be handed over: members disagree about {field}")]
    Disagreement {
        field: &'static str,
        source_rank: Rank,
    },
    #[error("the metadata of a handover can't be read: {0}")]
    Malformed(#[from] MalformedMessage),
    #[error(
        "the state of step {step} came with digest {actual}, rank {source_rank} announced {announced}"
    )]
    DigestMismatch {
        step: StepIndex,
        source_rank: Rank,
        actual: StateDigest,
        announced: StateDigest,
    },
    /// Fatal for this worker.
    #[error(transparent)]
    Training(#[from] TrainingError),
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

/// What a member knows about its training state, apart from what the trainer holds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StateInfo {
    pub(crate) position: TrainingPosition,
    pub(crate) state_digest: StateDigest,
    pub(crate) history: History,
}

/// Everything that a handover carries besides the tensors.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Metadata {
    /// The number of floats in the tensors.
    pub(crate) state_len: u64,
    pub(crate) counts: StateCounts,
    pub(crate) info: StateInfo,
}

/// Takes part in a handover. `local` describes the trainer's current state and is ignored on
/// receivers. Returns the source's metadata for the state that all members now hold.
///
/// # Errors
/// If the group fails, members disagree, or the state arrives corrupted; the trainer is then
/// unchanged. Also if libtorch fails.
pub(crate) fn hand_over(
    group: &dyn Collective,
    handover: &Handover,
    trainer: &mut Trainer,
    local: &StateInfo,
) -> Result<StateInfo, HandoverError> {
    let is_receiver = handover.is_receiver(group.rank());
    let regions = trainer.state_regions();
    // Back up before waiting for the others, while they may still be training, so that they don't
    // wait for the backup later.
    let backup = is_receiver.then(|| trainer.back_up_state());
    let local = Metadata {
        state_len: regions.iter().map(|region| region.len() as u64).sum(),
        counts: trainer.state_counts(),
        info: local.clone(),
    };
    let Metadata {
        counts,
        info: agreed,
        ..
    } = handover.exchange_metadata(group, &local)?;
    // Only receivers have a backup. The other members just send.
    let Some(backup) = backup else {
        if !handover.receivers.is_empty() {
            copy_regions(group, handover, &regions)?;
        }
        return Ok(agreed);
    };
    if let Err(error) = copy_regions(group, handover, &regions) {
        trainer.restore_backup(&backup)?;
        return Err(error.into());
    }
    trainer.adopt_state(counts)?;
    let actual = trainer.state_digest();
    if actual != agreed.state_digest {
        trainer.restore_backup(&backup)?;
        return Err(HandoverError::DigestMismatch {
            step: agreed.position.step,
            source_rank: handover.source,
            actual,
            announced: agreed.state_digest,
        });
    }
    Ok(agreed)
}

/// Copies the state from holders to receivers, with all regions in flight at once.
fn copy_regions(
    group: &dyn Collective,
    handover: &Handover,
    regions: &[Arc<Region>],
) -> Result<(), CollectiveError> {
    let ranks = (0..group.world()).map(Rank);
    let holders = Holders::new(ranks.filter(|rank| !handover.is_receiver(*rank)));
    let mut tickets = Vec::with_capacity(regions.len());
    let mut outcome = Ok(());
    for (region, operation) in regions.iter().zip(0..) {
        region.lend();
        let buffer = Arc::new(RegionBuffer(Arc::clone(region)));
        match group.submit_copy(buffer, &holders, handover.tag(operation)) {
            Ok(ticket) => tickets.push(ticket),
            Err(error) => {
                outcome = Err(error);
                break;
            }
        }
    }
    for ticket in tickets {
        outcome = outcome.and(group.wait(ticket));
    }
    for region in regions {
        region.take_back();
    }
    outcome
}
