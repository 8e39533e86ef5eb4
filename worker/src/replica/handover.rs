//! Hands the replicated state of a group's members over to those who lack it.
//!
//! First all agree on what is handed over, then the memory is copied along the ring. Who holds the state sends its live memory; who
//! lacks it receives beside its own, and puts that in its place once all of it came and is what was announced.

use std::sync::Arc;

use convoy_collective::{
    Collective, CollectiveError, Holders, HostBuffer, OpTag, ReadyEvent, ReduceOp, SharedBuffer,
};
use convoy_common::course::BestEvaluation;
use convoy_common::digest::StateDigest;
use convoy_common::goodput::Account;
use convoy_common::ids::{EpochIndex, Generation, Phase, Rank, StepIndex};
use convoy_common::limits::MAX_LISTED_SKIPPED_STEPS;
use convoy_membership::Place;
use convoy_torch::Region;
use convoy_training::{Accounting, StateCounts, Trainer, TrainingError};

use super::epoch_end::{self, EpochEnd};
use super::reducer::Lent;

/// The phase of its tags; [`convoy_collective::verify`] has 255, and those of training are counted from 0.
const PHASE: u8 = 254;

/// The number of the operation that comes before the memory's, which are counted from 0.
const AGREEMENT: u32 = u32::MAX;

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
}

impl Handover {
    fn lacks(&self, rank: Rank) -> bool {
        self.receivers.contains(&rank)
    }

    fn tag(&self, operation: u32) -> OpTag {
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
    pub(crate) time: Account,
    /// Of the newest epoch that is complete and evaluated.
    pub(crate) epoch_end: Option<EpochEnd>,
    /// The first steps that were skipped.
    pub(crate) skipped_steps: Vec<u64>,
}

/// What a member knows of the state that it holds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Holding {
    pub(crate) place: Place,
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
    let staging = lacks.then(|| trainer.staging());
    let announced = Announced {
        size: regions.iter().map(|region| region.len() as u64).sum(),
        state: (!lacks).then(|| (trainer.state_counts(), own)),
        is_source: group.rank() == handover.source,
        metric_count: handover.metric_count,
    };
    let (counts, handed) = announced.agree(group, handover)?;
    let Some(mut staging) = staging else {
        if !handover.receivers.is_empty() {
            copy(group, handover, &regions)?;
        }
        return Ok(handed);
    };
    copy(group, handover, &staging.regions())?;
    staging.counts = counts;
    trainer.exchange_state(&mut staging)?;
    let found = trainer.state_digest();
    if found != handed.state_digest {
        trainer.exchange_state(&mut staging)?;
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

/// What a member tells the others.
struct Announced<'a> {
    /// Floats of the state.
    size: u64,
    /// Of who holds it.
    state: Option<(StateCounts, &'a Holding)>,
    /// Whose history counts.
    is_source: bool,
    /// Metrics that the network has of its own; their values come last.
    metric_count: usize,
}

/// What is agreed on, one number each; several numbers in a row may be about the same.
const SUBJECTS: [&str; 8] = [
    "the size of the state",
    "the step",
    "the phase",
    "the beginning of the generation",
    "the number of updates",
    "the samples of the epoch",
    "their hash sum",
    "the scale of the loss",
];
const DIGEST_WORDS: usize = size_of::<StateDigest>() / size_of::<u64>();
const DIGEST_AT: usize = SUBJECTS.len();
const HISTORY_AT: usize = DIGEST_AT + DIGEST_WORDS;
/// After epoch, loss, accuracy and number of listed steps.
const TIME_AT: usize = HISTORY_AT + 4;
const END_AT: usize = TIME_AT + Account::NUMBERS;
const LIST_AT: usize = END_AT + EpochEnd::NUMBERS;
const WORDS: usize = LIST_AT + MAX_LISTED_SKIPPED_STEPS;
/// Takes the last places of the list, in jobs that have a validation split: workers of older builds, which know none, expect as many words.
const VALIDATION_AT: usize = WORDS - epoch_end::COUNTS;
/// The same in jobs that may end early: the score of the best evaluation, and the evaluations since then.
const BEST_AT: usize = VALIDATION_AT - 2;

impl Announced<'_> {
    /// Tells all others, and hears what they know.
    fn agree(
        &self,
        group: &dyn Collective,
        handover: &Handover,
    ) -> Result<(StateCounts, Holding), HandoverError> {
        // The largest of all x and the largest of all !x show whether all x are the same.
        let told = self.words().into_iter().flat_map(|word| {
            word.map_or([i64::MIN; 2], |word| {
                [word.cast_signed(), !word.cast_signed()]
            })
        });
        let buffer = Arc::new(HostBuffer::new(told.collect()));
        let lent = Arc::clone(&buffer) as Arc<dyn SharedBuffer>;
        let tag = handover.tag(AGREEMENT);
        let ticket = group.submit(lent, ReduceOp::Max, tag, ReadyEvent::Immediate)?;
        group.wait(ticket)?;
        let heard = buffer.values();
        let mut words = vec![0; heard.len() / 2];
        for (place, word) in words.iter_mut().enumerate() {
            let (largest, smallest) = (heard[2 * place], !heard[2 * place + 1]);
            if largest != smallest {
                return Err(HandoverError::Disagreement {
                    what: subject(place),
                    source_rank: handover.source,
                });
            }
            *word = largest.cast_unsigned();
        }
        Ok(understood(&words))
    }

    fn words(&self) -> Vec<Option<u64>> {
        let mut words = vec![None; WORDS + 2 * self.metric_count];
        words[0] = Some(self.size);
        let Some((counts, holding)) = self.state else {
            return words;
        };
        let Place {
            step,
            phase,
            generation_start,
        } = holding.place;
        let StateCounts {
            updates,
            accounting: Accounting { samples, hash_sum },
            best,
            loss_scale,
        } = counts;
        let numbers = [
            step.0,
            phase as u64,
            generation_start.0,
            updates,
            samples,
            hash_sum,
            loss_scale,
        ];
        words[1..DIGEST_AT].copy_from_slice(&numbers.map(Some));
        let (digest, _) = holding.state_digest.0.as_chunks();
        for (word, bytes) in words[DIGEST_AT..].iter_mut().zip(digest) {
            *word = Some(u64::from_le_bytes(*bytes));
        }
        if self.is_source {
            tell_history(&holding.history, best, &mut words);
        }
        words
    }
}

fn tell_history(history: &History, best: BestEvaluation, words: &mut [Option<u64>]) {
    let (words, metrics) = words.split_at_mut(WORDS);
    let steps = &history.skipped_steps;
    let end = history.epoch_end.as_ref();
    let validation = end.filter(|end| end.validation.is_some());
    let list_end = match (best == BestEvaluation::default(), validation) {
        (false, _) => BEST_AT,
        (true, Some(_)) => VALIDATION_AT,
        (true, None) => WORDS,
    };
    let listed = steps.len().min(list_end - LIST_AT);
    let numbers = [
        history.epoch.0.into(),
        history.loss.to_bits(),
        history.accuracy.to_bits(),
        listed as u64,
    ];
    words[HISTORY_AT..TIME_AT].copy_from_slice(&numbers.map(Some));
    words[TIME_AT..END_AT].copy_from_slice(&history.time.numbers().map(Some));
    metrics.fill(Some(0));
    let bits = end.map(|end| end.metric_bits(metrics.len() / 2));
    for (word, bits) in metrics.iter_mut().zip(bits.into_iter().flatten()) {
        *word = Some(bits);
    }
    let end = end.map_or([0; _], EpochEnd::numbers);
    words[END_AT..LIST_AT].copy_from_slice(&end.map(Some));
    words[LIST_AT..].fill(Some(0));
    for (word, step) in words[LIST_AT..list_end].iter_mut().zip(steps) {
        *word = Some(*step);
    }
    if list_end == BEST_AT {
        words[BEST_AT..VALIDATION_AT].copy_from_slice(&[best.score, best.since].map(Some));
    }
    if let Some(end) = validation {
        words[VALIDATION_AT..].copy_from_slice(&end.validation_numbers().map(Some));
    }
}

fn best(words: &[u64], listed: usize) -> BestEvaluation {
    match listed <= BEST_AT - LIST_AT {
        true => BestEvaluation {
            score: words[BEST_AT],
            since: words[BEST_AT + 1],
        },
        false => BestEvaluation::default(),
    }
}

fn subject(place: usize) -> &'static str {
    match place {
        0..DIGEST_AT => SUBJECTS[place],
        DIGEST_AT..HISTORY_AT => "its digest",
        _ => "what happened before",
    }
}

fn understood(words: &[u64]) -> (StateCounts, Holding) {
    let (words, metrics) = words.split_at(WORDS);
    let [
        _,
        step,
        phase,
        generation_start,
        updates,
        samples,
        hash_sum,
        loss_scale,
    ] = std::array::from_fn(|word| words[word]);
    let phases = [Phase::Train, Phase::Evaluate, Phase::Finish];
    let place = Place {
        step: StepIndex(step),
        phase: phases
            .into_iter()
            .find(|known| *known as u64 == phase)
            .unwrap_or_default(),
        generation_start: StepIndex(generation_start),
    };
    let mut state_digest = StateDigest([0; size_of::<StateDigest>()]);
    let (bytes, _) = state_digest.0.as_chunks_mut();
    for (bytes, word) in bytes.iter_mut().zip(&words[DIGEST_AT..HISTORY_AT]) {
        *bytes = word.to_le_bytes();
    }
    let [epoch, loss, accuracy, listed] = std::array::from_fn(|word| words[HISTORY_AT + word]);
    let listed = usize::try_from(listed).unwrap_or(usize::MAX);
    let counts = StateCounts {
        updates,
        accounting: Accounting { samples, hash_sum },
        best: best(words, listed),
        loss_scale,
    };
    let validation = match listed <= VALIDATION_AT - LIST_AT {
        true => std::array::from_fn(|number| words[VALIDATION_AT + number]),
        false => [0; _],
    };
    let history = History {
        epoch: EpochIndex(u32::try_from(epoch).unwrap_or(u32::MAX)),
        loss: f64::from_bits(loss),
        accuracy: f64::from_bits(accuracy),
        time: Account::of_numbers(std::array::from_fn(|number| words[TIME_AT + number])),
        epoch_end: EpochEnd::of_numbers(
            std::array::from_fn(|number| words[END_AT + number]),
            validation,
            metrics,
        ),
        skipped_steps: words[LIST_AT..].iter().take(listed).copied().collect(),
    };
    (
        counts,
        Holding {
            place,
            state_digest,
            history,
        },
    )
}
