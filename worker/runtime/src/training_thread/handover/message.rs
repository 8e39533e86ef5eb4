//! Broadcasts the metadata of a *handover* (a copy of the training state from one worker to others)
//! as one protobuf message, and checks that all members agree.

use convoy_collective::Collective;
use convoy_common::digest::StateDigest;
use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_common::limits::MAX_LISTED_SKIPPED_STEPS;
use convoy_common::timeline::BestEvaluation;
use convoy_membership::TrainingPosition;
use convoy_proto::v1;
use convoy_step::report::EvaluationCounts;
use convoy_step::state::{Accounting, StateCounts};
use convoy_wire::{self as wire, MalformedMessage};
use prost::Message;

use super::{EpochEnd, EpochSkips, Handover, HandoverError, History, Metadata, StateInfo};

/// The largest message currently takes under 2 KiB.
pub(crate) const MAX_METADATA_BYTES: usize = 64 << 10;

/// The operation numbers in the tags of the three all-reduces. The copies of the state that follow
/// are numbered from 0.
const LENGTH_OP: u32 = u32::MAX - 1;
const MESSAGE_OP: u32 = u32::MAX - 2;
const CHECK_OP: u32 = u32::MAX - 3;

/// Returns the source's metadata on every member, or fails on every member if one disagrees.
pub(crate) fn exchange(
    group: &dyn Collective,
    handover: &Handover,
    local: &Metadata,
) -> Result<Metadata, HandoverError> {
    let bytes = (group.rank() == handover.source).then(|| encode(local));
    let sent = decode(&broadcast(group, handover, bytes.unwrap_or_default())?)?;
    let holds_state = !handover.is_receiver(group.rank());
    let (own, source) = (&local.info, &sent.info);
    // Each member flags what differs from the source's metadata. A receiver has no state yet, so it
    // compares only the size.
    let differences = [
        ("the size of the state", local.state_len != sent.state_len),
        (
            "the training position",
            holds_state && own.position != source.position,
        ),
        (
            "the state's checksum",
            holds_state && own.state_digest != source.state_digest,
        ),
    ];
    let flags = differences.map(|(_, differs)| i64::from(differs));
    let flags = handover.all_reduce_max(group, flags.to_vec(), CHECK_OP)?;
    match flags.iter().position(|flag| *flag != 0) {
        Some(index) => Err(handover.disagreement(differences[index].0)),
        None => Ok(sent),
    }
}

/// Returns the source's `bytes` on every member. Implemented as a `Max` all-reduce with one element
/// per byte: the other members pass an empty vector, and so contribute zeros.
pub(crate) fn broadcast(
    group: &dyn Collective,
    handover: &Handover,
    bytes: Vec<u8>,
) -> Result<Vec<u8>, HandoverError> {
    let length = handover.all_reduce_max(group, vec![bytes.len() as i64], LENGTH_OP)?[0];
    let Ok(length @ 0..=MAX_METADATA_BYTES) = usize::try_from(length) else {
        let description = format!("{length} bytes exceed the limit of {MAX_METADATA_BYTES}");
        return Err(MalformedMessage::new(description).into());
    };
    let mut values = Vec::from_iter(bytes.into_iter().map(i64::from));
    values.resize(length, 0);
    let values = handover.all_reduce_max(group, values, MESSAGE_OP)?;
    Ok(values.into_iter().map(|value| value as u8).collect())
}

pub(crate) fn encode(metadata: &Metadata) -> Vec<u8> {
    let Metadata { counts, info, .. } = metadata;
    let history = &info.history;
    let split = |counts: &EvaluationCounts| v1::HandoverSplit {
        samples: counts.samples,
        correct: counts.correct,
        loss: counts.loss,
        metrics: counts.metrics.clone(),
    };
    let evaluation = |end: &EpochEnd| v1::HandoverEvaluation {
        epoch: Some(wire::epoch(end.step, &end.sums)),
        test: Some(split(&end.counts)),
        validation: end.validation.as_ref().map(split),
        skipped_samples: end.skipped.map(wire::metrics::skipped_samples),
    };
    let message = v1::HandoverMetadata {
        state_len: metadata.state_len,
        state_digest: info.state_digest.0.to_vec(),
        step: info.position.step.0,
        phase: wire::phase(info.position.phase).into(),
        generation_start: info.position.generation_start.0,
        updates: counts.updates,
        epoch_samples: counts.accounting.samples,
        epoch_hash_sum: counts.accounting.hash_sum,
        loss_scale: counts.loss_scale,
        best_score: counts.best.score,
        evaluations_since_best: counts.best.evaluations_since,
        epoch: history.epoch.0,
        loss: history.loss,
        accuracy: history.accuracy,
        time: Some(wire::time_account(&history.time)),
        skipped_steps: history.skipped_steps.clone(),
        skipped_samples: history.epoch_skips.skipped,
        counted_samples: history.epoch_skips.samples,
        evaluation: history.epoch_end.as_ref().map(evaluation),
    };
    message.encode_to_vec()
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Metadata, MalformedMessage> {
    let mut message = v1::HandoverMetadata::decode(bytes)
        .map_err(|error| MalformedMessage::new(error.to_string()))?;
    let digest = message.state_digest.try_into();
    let digest = digest.map_err(|_| MalformedMessage::missing("valid state digest"))?;
    message.skipped_steps.truncate(MAX_LISTED_SKIPPED_STEPS);
    let history = History {
        epoch: EpochIndex(message.epoch),
        loss: message.loss,
        accuracy: message.accuracy,
        time: wire::parse_time_account(&message.time.unwrap_or_default()),
        epoch_end: message.evaluation.map(parse_evaluation).transpose()?,
        skipped_steps: message.skipped_steps,
        epoch_skips: EpochSkips {
            samples: message.counted_samples,
            skipped: message.skipped_samples,
        },
    };
    Ok(Metadata {
        state_len: message.state_len,
        counts: StateCounts {
            updates: message.updates,
            accounting: Accounting {
                samples: message.epoch_samples,
                hash_sum: message.epoch_hash_sum,
            },
            best: BestEvaluation {
                score: message.best_score,
                evaluations_since: message.evaluations_since_best,
            },
            loss_scale: message.loss_scale,
        },
        info: StateInfo {
            position: TrainingPosition {
                step: StepIndex(message.step),
                phase: wire::parse_phase(message.phase)?,
                generation_start: StepIndex(message.generation_start),
            },
            state_digest: StateDigest(digest),
            history,
        },
    })
}

fn parse_evaluation(message: v1::HandoverEvaluation) -> Result<EpochEnd, MalformedMessage> {
    let (Some(epoch), Some(test)) = (message.epoch, message.test) else {
        return Err(MalformedMessage::missing("epoch or test results"));
    };
    let counts = |split: v1::HandoverSplit| EvaluationCounts {
        samples: split.samples,
        correct: split.correct,
        loss: split.loss,
        metrics: split.metrics,
    };
    Ok(EpochEnd {
        step: StepIndex(epoch.step),
        counts: counts(test),
        validation: message.validation.map(counts),
        skipped: message
            .skipped_samples
            .map(wire::metrics::parse_skipped_samples),
        sums: wire::parse_epoch(&epoch),
    })
}
