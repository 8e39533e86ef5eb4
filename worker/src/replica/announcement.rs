//! The numbers on which members agree before a state is handed over.

use std::sync::Arc;

use convoy_collective::{Collective, HostBuffer, ReadyEvent, ReduceOp, SharedBuffer};
use convoy_common::digest::StateDigest;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Phase, StepIndex};
use convoy_common::limits::MAX_LISTED_SKIPPED_STEPS;
use convoy_common::skipped::SkippedSamples;
use convoy_common::timeline::BestEvaluation;
use convoy_membership::TrainingPosition;
use convoy_training::{Accounting, StateCounts};

use super::epoch_end::{self, EpochEnd, EpochSkips};
use super::handover::{Handover, HandoverError, History, Holding};

/// The number of the operation that comes before the memory's, which are counted from 0.
const AGREEMENT: u32 = u32::MAX;

/// What a member tells the others.
pub(super) struct Announced<'a> {
    /// Floats of the state.
    pub(super) size: u64,
    /// Of who holds it.
    pub(super) state: Option<(StateCounts, &'a Holding)>,
    /// Whose history counts.
    pub(super) is_source: bool,
    /// Metrics that the network has of its own; their values come last.
    pub(super) metric_count: usize,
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
const END_AT: usize = TIME_AT + TimeAccount::ARRAY_LEN;
const LIST_AT: usize = END_AT + EpochEnd::NUMBERS;
const WORDS: usize = LIST_AT + MAX_LISTED_SKIPPED_STEPS;
/// Takes the last places of the list, in jobs that have a validation split: workers of older builds, which know none, expect as many words.
const VALIDATION_AT: usize = WORDS - epoch_end::COUNTS;
/// The same in jobs that may end early: the score of the best evaluation, and the evaluations since then.
const BEST_AT: usize = VALIDATION_AT - 2;
/// After all others, in groups that count skipped samples.
const SKIPPED_WORDS: usize = 9;

impl Announced<'_> {
    /// Tells all others, and hears what they know.
    pub(super) fn agree(
        &self,
        group: &dyn Collective,
        handover: &Handover,
    ) -> Result<(StateCounts, Holding), HandoverError> {
        // The largest of all x and the largest of all !x show whether all x are the same.
        let mut own = self.words();
        let skipped_at = own.len();
        if handover.has_skipped_samples {
            let source = self.state.filter(|_| self.is_source);
            let words = source.map(|(_, holding)| skipped_words(&holding.history).map(Some));
            own.extend(words.unwrap_or_default());
        }
        let told = own.into_iter().flat_map(|word| {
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
        let (words, skipped) = words.split_at(skipped_at);
        let (counts, mut holding) = understood(words);
        if let Ok(skipped) = skipped.try_into() {
            read_skipped(skipped, &mut holding.history);
        }
        Ok((counts, holding))
    }

    fn words(&self) -> Vec<Option<u64>> {
        let mut words = vec![None; WORDS + 2 * self.metric_count];
        words[0] = Some(self.size);
        let Some((counts, holding)) = self.state else {
            return words;
        };
        let TrainingPosition {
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
    words[TIME_AT..END_AT].copy_from_slice(&history.time.as_array().map(Some));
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
        words[BEST_AT..VALIDATION_AT]
            .copy_from_slice(&[best.score, best.evaluations_since].map(Some));
    }
    if let Some(end) = validation {
        words[VALIDATION_AT..].copy_from_slice(&end.validation_numbers().map(Some));
    }
}

fn skipped_words(history: &History) -> [u64; SKIPPED_WORDS] {
    let end = history.epoch_end.as_ref().and_then(|end| end.skipped);
    let end = end.unwrap_or_default();
    [
        history.epoch_skips.samples,
        history.epoch_skips.skipped,
        end.train,
        end.train_samples,
        end.test,
        end.test_samples,
        end.validation,
        end.validation_samples,
        end.is_lower_bound.into(),
    ]
}

fn read_skipped([samples, skipped, end @ ..]: [u64; SKIPPED_WORDS], history: &mut History) {
    history.epoch_skips = EpochSkips { samples, skipped };
    let skipped = SkippedSamples {
        train: end[0],
        train_samples: end[1],
        test: end[2],
        test_samples: end[3],
        validation: end[4],
        validation_samples: end[5],
        is_lower_bound: end[6] != 0,
    };
    if let Some(end) = &mut history.epoch_end {
        end.skipped = skipped.any().then_some(skipped);
    }
}

fn best(words: &[u64], listed: usize) -> BestEvaluation {
    match listed <= BEST_AT - LIST_AT {
        true => BestEvaluation {
            score: words[BEST_AT],
            evaluations_since: words[BEST_AT + 1],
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
    let place = TrainingPosition {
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
        time: TimeAccount::from_array(std::array::from_fn(|number| words[TIME_AT + number])),
        epoch_end: EpochEnd::of_numbers(
            std::array::from_fn(|number| words[END_AT + number]),
            validation,
            metrics,
        ),
        skipped_steps: words[LIST_AT..].iter().take(listed).copied().collect(),
        epoch_skips: EpochSkips::default(),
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
