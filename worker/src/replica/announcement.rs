//! The first phase of a handover, in which workers copy the training state to group members that
//! lack it. The state's metadata is packed into `u64` words and exchanged in one all-reduce, which
//! also checks that all holders agree.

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
use super::handover::{Handover, HandoverError, History, StateInfo};

/// The announcement's operation number. The memory copies that follow are numbered from 0.
const ANNOUNCEMENT_OP: u32 = u32::MAX;

/// One member's contribution to the exchange.
pub(super) struct Announcement<'a> {
    /// The number of floats in the state.
    pub(super) size: u64,
    /// `None` if this member lacks the state.
    pub(super) state: Option<(StateCounts, &'a StateInfo)>,
    /// Only the source sends its history.
    pub(super) is_source: bool,
    /// The number of metrics besides accuracy and loss. Their values follow the fixed words.
    pub(super) metric_count: usize,
}

/// What each of the first words holds, for error messages.
const FIELD_NAMES: [&str; 8] = [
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
const DIGEST_OFFSET: usize = FIELD_NAMES.len();
const HISTORY_OFFSET: usize = DIGEST_OFFSET + DIGEST_WORDS;
/// Follows the epoch, loss, accuracy and length of the list of skipped steps.
const TIME_OFFSET: usize = HISTORY_OFFSET + 4;
const EPOCH_END_OFFSET: usize = TIME_OFFSET + TimeAccount::ARRAY_LEN;
const STEP_LIST_OFFSET: usize = EPOCH_END_OFFSET + EpochEnd::WORDS;
const FIXED_WORDS: usize = STEP_LIST_OFFSET + MAX_LISTED_SKIPPED_STEPS;
/// Validation counts reuse the end of the step list, because older workers expect the same total
/// number of words.
const VALIDATION_OFFSET: usize = FIXED_WORDS - epoch_end::COUNT_WORDS;
/// With early stopping, two more words of the list hold the best score and the number of
/// evaluations since.
const BEST_OFFSET: usize = VALIDATION_OFFSET - 2;
/// Appended at the very end, in groups that count skipped samples.
const SKIPPED_WORDS: usize = 9;

impl Announcement<'_> {
    /// Exchanges announcements with all members and returns the agreed metadata.
    pub(super) fn exchange(
        &self,
        group: &dyn Collective,
        handover: &Handover,
    ) -> Result<(StateCounts, StateInfo), HandoverError> {
        // Reducing both x and !x with `Max` yields the maximum and minimum, which are equal only if
        // all members agree.
        let mut local = self.encode();
        let skipped_offset = local.len();
        if handover.has_skipped_samples {
            let source = self.state.filter(|_| self.is_source);
            let words = source.map(|(_, info)| encode_skipped(&info.history).map(Some));
            local.extend(words.unwrap_or_default());
        }
        let pairs = local.into_iter().flat_map(|word| {
            word.map_or([i64::MIN; 2], |word| {
                [word.cast_signed(), !word.cast_signed()]
            })
        });
        let buffer = Arc::new(HostBuffer::new(pairs.collect()));
        let shared = Arc::clone(&buffer) as Arc<dyn SharedBuffer>;
        let tag = handover.tag(ANNOUNCEMENT_OP);
        let ticket = group.submit(shared, ReduceOp::Max, tag, ReadyEvent::Immediate)?;
        group.wait(ticket)?;
        let reduced = buffer.values();
        let mut words = vec![0; reduced.len() / 2];
        for (index, word) in words.iter_mut().enumerate() {
            let (largest, smallest) = (reduced[2 * index], !reduced[2 * index + 1]);
            if largest != smallest {
                return Err(HandoverError::Disagreement {
                    field: field_name(index),
                    source_rank: handover.source,
                });
            }
            *word = largest.cast_unsigned();
        }
        let (words, skipped) = words.split_at(skipped_offset);
        let (counts, mut info) = decode(words);
        if let Ok(skipped) = skipped.try_into() {
            decode_skipped(skipped, &mut info.history);
        }
        Ok((counts, info))
    }

    fn encode(&self) -> Vec<Option<u64>> {
        let mut words = vec![None; FIXED_WORDS + 2 * self.metric_count];
        words[0] = Some(self.size);
        let Some((counts, info)) = self.state else {
            return words;
        };
        let TrainingPosition {
            step,
            phase,
            generation_start,
        } = info.position;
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
        words[1..DIGEST_OFFSET].copy_from_slice(&numbers.map(Some));
        let (digest, _) = info.state_digest.0.as_chunks();
        for (word, bytes) in words[DIGEST_OFFSET..].iter_mut().zip(digest) {
            *word = Some(u64::from_le_bytes(*bytes));
        }
        if self.is_source {
            encode_history(&info.history, best, &mut words);
        }
        words
    }
}

fn encode_history(history: &History, best: BestEvaluation, words: &mut [Option<u64>]) {
    let (words, metrics) = words.split_at_mut(FIXED_WORDS);
    let steps = &history.skipped_steps;
    let end = history.epoch_end.as_ref();
    let validation = end.filter(|end| end.validation.is_some());
    let list_end = match (best == BestEvaluation::default(), validation) {
        (false, _) => BEST_OFFSET,
        (true, Some(_)) => VALIDATION_OFFSET,
        (true, None) => FIXED_WORDS,
    };
    let list_len = steps.len().min(list_end - STEP_LIST_OFFSET);
    let numbers = [
        history.epoch.0.into(),
        history.loss.to_bits(),
        history.accuracy.to_bits(),
        list_len as u64,
    ];
    words[HISTORY_OFFSET..TIME_OFFSET].copy_from_slice(&numbers.map(Some));
    words[TIME_OFFSET..EPOCH_END_OFFSET].copy_from_slice(&history.time.as_array().map(Some));
    metrics.fill(Some(0));
    let bits = end.map(|end| end.metric_bits(metrics.len() / 2));
    for (word, bits) in metrics.iter_mut().zip(bits.into_iter().flatten()) {
        *word = Some(bits);
    }
    let end = end.map_or([0; _], EpochEnd::to_words);
    words[EPOCH_END_OFFSET..STEP_LIST_OFFSET].copy_from_slice(&end.map(Some));
    words[STEP_LIST_OFFSET..].fill(Some(0));
    for (word, step) in words[STEP_LIST_OFFSET..list_end].iter_mut().zip(steps) {
        *word = Some(*step);
    }
    if list_end == BEST_OFFSET {
        words[BEST_OFFSET..VALIDATION_OFFSET]
            .copy_from_slice(&[best.score, best.evaluations_since].map(Some));
    }
    if let Some(end) = validation {
        words[VALIDATION_OFFSET..].copy_from_slice(&end.validation_words().map(Some));
    }
}

fn encode_skipped(history: &History) -> [u64; SKIPPED_WORDS] {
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

fn decode_skipped([samples, skipped, end @ ..]: [u64; SKIPPED_WORDS], history: &mut History) {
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

fn decode_best(words: &[u64], list_len: usize) -> BestEvaluation {
    match list_len <= BEST_OFFSET - STEP_LIST_OFFSET {
        true => BestEvaluation {
            score: words[BEST_OFFSET],
            evaluations_since: words[BEST_OFFSET + 1],
        },
        false => BestEvaluation::default(),
    }
}

fn field_name(index: usize) -> &'static str {
    match index {
        0..DIGEST_OFFSET => FIELD_NAMES[index],
        DIGEST_OFFSET..HISTORY_OFFSET => "its digest",
        _ => "what happened before",
    }
}

fn decode(words: &[u64]) -> (StateCounts, StateInfo) {
    let (words, metrics) = words.split_at(FIXED_WORDS);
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
    let position = TrainingPosition {
        step: StepIndex(step),
        phase: phases
            .into_iter()
            .find(|candidate| *candidate as u64 == phase)
            .unwrap_or_default(),
        generation_start: StepIndex(generation_start),
    };
    let mut state_digest = StateDigest([0; size_of::<StateDigest>()]);
    let (bytes, _) = state_digest.0.as_chunks_mut();
    for (bytes, word) in bytes.iter_mut().zip(&words[DIGEST_OFFSET..HISTORY_OFFSET]) {
        *bytes = word.to_le_bytes();
    }
    let [epoch, loss, accuracy, list_len] =
        std::array::from_fn(|word| words[HISTORY_OFFSET + word]);
    let list_len = usize::try_from(list_len).unwrap_or(usize::MAX);
    let counts = StateCounts {
        updates,
        accounting: Accounting { samples, hash_sum },
        best: decode_best(words, list_len),
        loss_scale,
    };
    let validation = match list_len <= VALIDATION_OFFSET - STEP_LIST_OFFSET {
        true => std::array::from_fn(|number| words[VALIDATION_OFFSET + number]),
        false => [0; _],
    };
    let history = History {
        epoch: EpochIndex(u32::try_from(epoch).unwrap_or(u32::MAX)),
        loss: f64::from_bits(loss),
        accuracy: f64::from_bits(accuracy),
        time: TimeAccount::from_array(std::array::from_fn(|number| words[TIME_OFFSET + number])),
        epoch_end: EpochEnd::from_words(
            std::array::from_fn(|number| words[EPOCH_END_OFFSET + number]),
            validation,
            metrics,
        ),
        skipped_steps: words[STEP_LIST_OFFSET..]
            .iter()
            .take(list_len)
            .copied()
            .collect(),
        epoch_skips: EpochSkips::default(),
    };
    (
        counts,
        StateInfo {
            position,
            state_digest,
            history,
        },
    )
}
