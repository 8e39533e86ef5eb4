//! The old encoding of the metadata of a *handover* (a copy of the training state from one worker
//! to others): a fixed layout of `u64` words, exchanged in one all-reduce.
//!
//! It is used while a group has a member older than `GroupVersion::HANDOVER_MESSAGE`, so it must
//! not change. Delete this file once rolling upgrades from those builds are no longer supported.
//!
//! ```text
//! 0        size of the state
//! 1-3      position: step, phase, first step of the generation
//! 4-7      counts: updates, samples, hash sum, loss scale
//! 8-9      digest of the state
//! 10-13    epoch, loss, accuracy, number of listed skipped steps
//! 14-23    time account
//! 24-30    last evaluated epoch: step (0 for none), test counts (3), epoch sums (3)
//! 31-130   the list area (see `LIST_WORDS`)
//! then     `metric_count` test metrics, and as many validation metrics
//! then     if `has_skipped_samples`: skips of the running epoch (2) and of the evaluated one (7)
//! ```

use std::array::from_fn;
use std::ops::Range;

use convoy_collective::Collective;
use convoy_common::digest::StateDigest;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Phase, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::skipped::SkippedSamples;
use convoy_common::timeline::BestEvaluation;
use convoy_membership::TrainingPosition;
use convoy_step::report::EvaluationCounts;
use convoy_step::state::{Accounting, StateCounts};

use super::{EpochEnd, EpochSkips, Handover, HandoverError, History, Metadata, StateInfo};

/// The operation number in the all-reduce's tag. The copies of the state that follow are numbered
/// from 0.
const OPERATION: u32 = u32::MAX;
const SIZE_WORD: usize = 0;
const POSITION_WORDS: Range<usize> = 1..4;
/// The leading words, which all holders of the state send: its size, position, counts and digest.
const STATE_WORDS: usize = 10;
/// The size of the list area: `[skipped steps | best evaluation | validation counts]`.
///
/// The oldest builds may fill the whole area with skipped steps; the two other fields were later
/// put into its tail. So the encoder truncates the steps to protect a field that has a value, and
/// the decoder treats a field as absent if the steps overlap it.
const LIST_WORDS: usize = 100;
/// The counts of one split: samples, correct predictions and loss.
const SPLIT_WORDS: usize = 3;
/// The best evaluation: its score and the number of evaluations since.
const BEST_WORDS: usize = 2;
const VALIDATION_OFFSET: usize = LIST_WORDS - SPLIT_WORDS;
const BEST_OFFSET: usize = VALIDATION_OFFSET - BEST_WORDS;
/// Stands for a metric that an older group did not measure: a NaN that no computation produces.
const UNMEASURED: u64 = 0x7ff8_0000_dead_0000;

/// The parts of the layout that depend on the job and on the group's version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LegacyLayout {
    /// The number of metrics besides accuracy and loss.
    pub(crate) metric_count: usize,
    pub(crate) has_skipped_samples: bool,
}

impl LegacyLayout {
    /// Returns the source's metadata on every member, or fails on every member if one disagrees.
    pub(super) fn exchange(
        self,
        group: &dyn Collective,
        handover: &Handover,
        local: &Metadata,
    ) -> Result<Metadata, HandoverError> {
        let words = self.encode(local);
        let sent_words = match group.rank() {
            // A receiver has no state yet, and knows only its size.
            rank if handover.is_receiver(rank) => SIZE_WORD + 1,
            rank if rank == handover.source => words.len(),
            _ => STATE_WORDS,
        };
        // Reducing both x and !x with `Max` yields the maximum and minimum, which are equal only if
        // all senders agree. Unsent words are padded with `i64::MIN`, which doesn't affect a
        // maximum.
        let sent = words[..sent_words].iter().map(|word| word.cast_signed());
        let mut pairs = Vec::from_iter(sent.flat_map(|word| [word, !word]));
        pairs.resize(2 * words.len(), i64::MIN);
        let reduced = handover.all_reduce_max(group, pairs, OPERATION)?;
        let (pairs, _) = reduced.as_chunks();
        let first_disputed_word = pairs
            .iter()
            .position(|[max, inverted_min]| *max != !inverted_min);
        match first_disputed_word {
            None => Ok(self.decode(pairs.iter().map(|[max, _]| max.cast_unsigned()))),
            Some(SIZE_WORD) => Err(handover.disagreement("the size of the state")),
            Some(word) if POSITION_WORDS.contains(&word) => {
                Err(handover.disagreement("the training position"))
            }
            Some(_) => Err(handover.disagreement("the state's checksum or counters")),
        }
    }

    pub(crate) fn encode(self, metadata: &Metadata) -> Vec<u64> {
        let Metadata { counts, info, .. } = metadata;
        let (position, history) = (info.position, &info.history);
        let end = history.epoch_end.as_ref();
        let validation = end.and_then(|end| end.validation.as_ref());
        let split_words =
            |split: &EvaluationCounts| [split.samples, split.correct, split.loss.to_bits()];
        // The skipped steps may extend only up to the first field in the list area that has a
        // value.
        let max_list_len = if counts.best != BestEvaluation::default() {
            BEST_OFFSET
        } else if validation.is_some() {
            VALIDATION_OFFSET
        } else {
            LIST_WORDS
        };
        let list_len = history.skipped_steps.len().min(max_list_len);
        // Fill in the two fields at the tail first. The steps may then overwrite an unused one.
        let mut list = vec![0; BEST_OFFSET];
        list.extend([counts.best.score, counts.best.evaluations_since]);
        list.extend(validation.map_or([0; SPLIT_WORDS], split_words));
        list[..list_len].copy_from_slice(&history.skipped_steps[..list_len]);

        let digest = u128::from_le_bytes(info.state_digest.0);
        let mut words = vec![metadata.state_len, position.step.0, position.phase as u64];
        words.extend([position.generation_start.0, counts.updates]);
        words.extend([counts.accounting.samples, counts.accounting.hash_sum]);
        words.extend([counts.loss_scale, digest as u64, (digest >> 64) as u64]);
        words.extend([history.epoch.0.into(), history.loss.to_bits()]);
        words.extend([history.accuracy.to_bits(), list_len as u64]);
        words.extend(history.time.as_array());
        words.push(end.map_or(0, |end| end.step.0));
        words.extend(end.map_or([0; SPLIT_WORDS], |end| split_words(&end.counts)));
        let sums = end.map(|end| [end.sums.epoch.0.into(), end.sums.samples, end.sums.hash_sum]);
        words.extend(sums.unwrap_or_default());
        words.extend(list);
        for split in [end.map(|end| &end.counts), validation] {
            let metric = |index: usize| match split {
                Some(split) => split
                    .metrics
                    .get(index)
                    .map_or(UNMEASURED, |value| value.to_bits()),
                None => 0,
            };
            words.extend((0..self.metric_count).map(metric));
        }
        if self.has_skipped_samples {
            let skipped = end.and_then(|end| end.skipped).unwrap_or_default();
            words.extend([history.epoch_skips.samples, history.epoch_skips.skipped]);
            words.extend([skipped.train, skipped.train_samples]);
            words.extend([skipped.test, skipped.test_samples]);
            words.extend([skipped.validation, skipped.validation_samples]);
            words.push(skipped.is_lower_bound.into());
        }
        words
    }

    /// Words beyond the end read as 0. Each `next()` consumes a word, so the order of the calls
    /// matters, in struct literals too. Each `from_fn` reads as many words as its array has
    /// elements.
    pub(crate) fn decode(self, mut words: impl Iterator<Item = u64>) -> Metadata {
        let mut next = || words.next().unwrap_or(0);
        let epoch_index = |word: u64| EpochIndex(u32::try_from(word).unwrap_or(u32::MAX));
        let state_len = next();
        let position = decode_position(from_fn(|_| next()));
        let [updates, samples, hash_sum, loss_scale] = from_fn(|_| next());
        let digest = u128::from(next()) | (u128::from(next()) << 64);
        let [epoch, loss, accuracy, list_len] = from_fn(|_| next());
        let time = TimeAccount::from_array(from_fn(|_| next()));
        let (end_step, test) = (next(), from_fn(|_| next()));
        let sums = EpochSums {
            epoch: epoch_index(next()),
            samples: next(),
            hash_sum: next(),
        };
        let (skipped_steps, best, validation) = decode_list(from_fn(|_| next()), list_len);
        let has_validation = validation != [0; SPLIT_WORDS];
        let [test, validation] = [test, validation].map(|counts| {
            let metrics = Vec::from_iter((0..self.metric_count).map(|_| next()));
            decode_split(counts, metrics)
        });
        let epoch_skips = EpochSkips {
            samples: next(),
            skipped: next(),
        };
        let skipped = decode_skipped(from_fn(|_| next()));
        let history = History {
            epoch: epoch_index(epoch),
            loss: f64::from_bits(loss),
            accuracy: f64::from_bits(accuracy),
            time,
            epoch_end: (end_step > 0).then(|| EpochEnd {
                step: StepIndex(end_step),
                counts: test,
                validation: has_validation.then_some(validation),
                skipped: skipped.any().then_some(skipped),
                sums,
            }),
            skipped_steps,
            epoch_skips,
        };
        Metadata {
            state_len,
            counts: StateCounts {
                updates,
                accounting: Accounting { samples, hash_sum },
                best,
                loss_scale,
            },
            info: StateInfo {
                position,
                state_digest: StateDigest(digest.to_le_bytes()),
                history,
            },
        }
    }
}

fn decode_position([step, phase, generation_start]: [u64; 3]) -> TrainingPosition {
    TrainingPosition {
        step: StepIndex(step),
        phase: match phase {
            1 => Phase::Evaluate,
            2 => Phase::Finish,
            _ => Phase::Train,
        },
        generation_start: StepIndex(generation_start),
    }
}

fn decode_skipped(words: [u64; 7]) -> SkippedSamples {
    SkippedSamples {
        train: words[0],
        train_samples: words[1],
        test: words[2],
        test_samples: words[3],
        validation: words[4],
        validation_samples: words[5],
        is_lower_bound: words[6] != 0,
    }
}

/// Returns the skipped steps, the best evaluation and the validation counts.
fn decode_list(
    list: [u64; LIST_WORDS],
    list_len: u64,
) -> (Vec<u64>, BestEvaluation, [u64; SPLIT_WORDS]) {
    let list_len = list_len.min(LIST_WORDS as u64) as usize;
    let field = |offset: usize, index: usize| {
        let is_overwritten = list_len > offset;
        if is_overwritten {
            0
        } else {
            list[offset + index]
        }
    };
    let best = BestEvaluation {
        score: field(BEST_OFFSET, 0),
        evaluations_since: field(BEST_OFFSET, 1),
    };
    let validation = from_fn(|index| field(VALIDATION_OFFSET, index));
    (list[..list_len].to_vec(), best, validation)
}

fn decode_split(
    [samples, correct, loss]: [u64; SPLIT_WORDS],
    metrics: Vec<u64>,
) -> EvaluationCounts {
    let measured = metrics.into_iter().take_while(|bits| *bits != UNMEASURED);
    EvaluationCounts {
        samples,
        correct,
        loss: f64::from_bits(loss),
        metrics: measured.map(f64::from_bits).collect(),
    }
}
