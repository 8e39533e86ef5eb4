//! Hands the replicated state of a group's members over to those who lack it.
//!
//! First all agree on what is handed over, then the memory is copied along the ring. Who holds the state sends its live memory; who
//! lacks it receives into its own, and puts a backup back unless all of it came and is what was announced.

use std::sync::Arc;

use convoy_collective::{Collective, CollectiveError, Holders, OpTag};
use convoy_common::digest::StateDigest;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Generation, Rank, StepIndex};
use convoy_membership::TrainingPosition;
use convoy_torch::Region;
use convoy_training::{Trainer, TrainingError};

use super::announcement::Announced;
use super::epoch_end::{EpochEnd, EpochSkips};
use super::reducer::Lent;

/// The phase of its tags; [`convoy_collective::verify`] has 255, and those of training are counted from 0.
const PHASE: u8 = 254;

/// Who hands over to whom; the same for all members.
#[derive(Clone, Debug)]
pub(crate) struct Handover {
    /// Tags the operations, so that nobody takes another handover for this one.
    pub(crate) generation: Generation,
    /// The member whose state it is.
    pub(crate) source: Rank,
    /// Who lacks it; all others hold the same state as the source. Where nobody does, all prove that they hold the same.
    pub(crate) receivers: Vec<Rank>,
    /// Metrics of the newest evaluation that travel with the state, besides accuracy and loss.
    pub(crate) metric_count: usize,
    /// Whether the counts of skipped samples do too.
    pub(crate) has_skipped_samples: bool,
}

impl Handover {
    fn lacks(&self, rank: Rank) -> bool {
        self.receivers.contains(&rank)
    }

    pub(super) fn tag(&self, operation: u32) -> OpTag {
        OpTag {
            generation: self.generation.0,
            // Who lacks the state may not know its step.
            step: 0,
            phase: PHASE,
            bucket: operation,
        }
    }
}

/// The state was not handed over; who lacked it still does and is what it was.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error(transparent)]
    Group(#[from] CollectiveError),
    #[error(
        "the state of rank {source_rank} can't be handed over: members that should agree about {what} don't"
    )]
    Disagreement {
        what: &'static str,
        source_rank: Rank,
    },
    #[error(
        "the state of step {step} came with digest {found}, rank {source_rank} announced {announced}"
    )]
    Damaged {
        step: StepIndex,
        source_rank: Rank,
        found: StateDigest,
        announced: StateDigest,
    },
    /// The worker can't go on.
    #[error(transparent)]
    Training(#[from] TrainingError),
}

/// What a member has seen of the job and the state does not say; for those who look at it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct History {
    /// Of the newest step.
    pub(crate) epoch: EpochIndex,
    pub(crate) loss: f64,
    pub(crate) accuracy: f64,
    /// Where the job's time went.
    pub(crate) time: TimeAccount,
    /// Of the newest epoch that is complete and evaluated.
    pub(crate) epoch_end: Option<EpochEnd>,
    /// The first steps that were skipped.
    pub(crate) skipped_steps: Vec<u64>,
    pub(crate) epoch_skips: EpochSkips,
}

/// What a member knows of the state that it holds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Holding {
    pub(crate) place: TrainingPosition,
    pub(crate) state_digest: StateDigest,
    pub(crate) history: History,
}

/// Takes part in a handover. `own` is of the trainer's state as it is; who lacks the state brings it in vain. Returns what the source
/// knows of the state that all hold now.
///
/// # Errors
/// If the group breaks or its members disagree, or if the state was damaged on its way: then nothing is changed. If libtorch fails.
pub(crate) fn hand_over(
    group: &dyn Collective,
    handover: &Handover,
    trainer: &mut Trainer,
    own: &Holding,
) -> Result<Holding, HandoverError> {
    let lacks = handover.lacks(group.rank());
    let regions = trainer.state_regions();
    // Before the others are waited for: they may train meanwhile, and wait for this member later.
    let backup = lacks.then(|| trainer.back_up_state());
    let announced = Announced {
        size: regions.iter().map(|region| region.len() as u64).sum(),
        state: (!lacks).then(|| (trainer.state_counts(), own)),
        is_source: group.rank() == handover.source,
        metric_count: handover.metric_count,
    };
    let (counts, handed) = announced.agree(group, handover)?;
    let Some(backup) = backup else {
        if !handover.receivers.is_empty() {
            copy(group, handover, &regions)?;
        }
        return Ok(handed);
    };
    if let Err(error) = copy(group, handover, &regions) {
        trainer.restore_backup(&backup)?;
        return Err(error.into());
    }
    trainer.adopt_state(counts)?;
    let found = trainer.state_digest();
    if found != handed.state_digest {
        trainer.restore_backup(&backup)?;
        return Err(HandoverError::Damaged {
            step: handed.place.step,
            source_rank: handover.source,
            found,
            announced: handed.state_digest,
        });
    }
    Ok(handed)
}

/// Copies the memory from who holds it to who lacks it, all parts in flight at once.
fn copy(
    group: &dyn Collective,
    handover: &Handover,
    regions: &[Arc<Region>],
) -> Result<(), CollectiveError> {
    let ranks = (0..group.world()).map(Rank);
    let holders = Holders::new(ranks.filter(|rank| !handover.lacks(*rank)));
    let mut tickets = Vec::with_capacity(regions.len());
    let mut outcome = Ok(());
    for (region, operation) in regions.iter().zip(0..) {
        region.lend();
        let buffer = Arc::new(Lent(Arc::clone(region)));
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
