//! A handover's metadata as workers before `GroupVersion::HANDOVER_MESSAGE` exchange it: packed
//! into `u64` words, in one all-reduce. The layout is frozen. Delete this file once rolling
//! upgrades from those builds are no longer supported.

use std::array::from_fn;

use convoy_collective::Collective;
use convoy_common::digest::StateDigest;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Phase, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::skipped::SkippedSamples;
use convoy_common::timeline::BestEvaluation;
use convoy_membership::TrainingPosition;
use convoy_training::{Accounting, EvaluationCounts, StateCounts};

use super::{EpochEnd, EpochSkips, Handover, HandoverError, History, Metadata, StateInfo};

const OPERATION: u32 = u32::MAX;
/// The leading words, which all holders of the state send: its size, position, counts and digest.
const STATE_WORDS: usize = 10;
/// The words for the list of skipped steps. Its last three hold the validation counts and the two
/// before them the best evaluation, unless the list's length says that it reaches that far.
const LIST_WORDS: usize = 100;
const VALIDATION_OFFSET: usize = LIST_WORDS - 3;
const BEST_OFFSET: usize = VALIDATION_OFFSET - 2;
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
            rank if handover.is_receiver(rank) => 1,
            rank if rank == handover.source => words.len(),
            _ => STATE_WORDS,
        };
        // Reducing both x and !x with `Max` yields the maximum and minimum, which are equal only if
        // all members agree.
        let sent = words[..sent_words].iter().map(|word| word.cast_signed());
        let mut pairs = Vec::from_iter(sent.flat_map(|word| [word, !word]));
        pairs.resize(2 * words.len(), i64::MIN);
        let reduced = handover.all_reduce_max(group, pairs, OPERATION)?;
        let (pairs, _) = reduced.as_chunks();
        match pairs
            .iter()
            .position(|[max, inverted_min]| *max != !inverted_min)
        {
            None => Ok(self.decode(pairs.iter().map(|[max, _]| max.cast_unsigned()))),
            Some(0) => Err(handover.disagreement("the size of the state")),
            Some(1..=3) => Err(handover.disagreement("the position")),
            Some(_) => Err(handover.disagreement("its digest")),
        }
    }

    pub(crate) fn encode(self, metadata: &Metadata) -> Vec<u64> {
        let Metadata { counts, info, .. } = metadata;
        let (position, history) = (info.position, &info.history);
        let end = history.epoch_end.as_ref();
        let validation = end.and_then(|end| end.validation.as_ref());
        let split_words =
            |split: &EvaluationCounts| [split.samples, split.correct, split.loss.to_bits()];
        let list_len = history.skipped_steps.len().min(match validation {
            _ if counts.best != BestEvaluation::default() => BEST_OFFSET,
            Some(_) => VALIDATION_OFFSET,
            None => LIST_WORDS,
        });
        let mut list = vec![0; BEST_OFFSET];
        list.extend([counts.best.score, counts.best.evaluations_since]);
        list.extend(validation.map_or([0; 3], split_words));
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
        words.extend(end.map_or([0; 3], |end| split_words(&end.counts)));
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

    /// Words beyond the end read as 0. The structs below list their fields in word order.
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
        let has_validation = validation != [0; 3];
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
fn decode_list(list: [u64; LIST_WORDS], list_len: u64) -> (Vec<u64>, BestEvaluation, [u64; 3]) {
    let list_len = list_len.min(LIST_WORDS as u64) as usize;
    let field = |offset: usize, index: usize| match list_len <= offset {
        true => list[offset + index],
        false => 0,
    };
    let best = BestEvaluation {
        score: field(BEST_OFFSET, 0),
        evaluations_since: field(BEST_OFFSET, 1),
    };
    let validation = from_fn(|index| field(VALIDATION_OFFSET, index));
    (list[..list_len].to_vec(), best, validation)
}

fn decode_split([samples, correct, loss]: [u64; 3], metrics: Vec<u64>) -> EvaluationCounts {
    let measured = metrics.into_iter().take_while(|bits| *bits != UNMEASURED);
    EvaluationCounts {
        samples,
        correct,
        loss: f64::from_bits(loss),
        metrics: measured.map(f64::from_bits).collect(),
    }
}
