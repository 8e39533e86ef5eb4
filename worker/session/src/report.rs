//! Converts the reports of a worker's membership state machine to protobuf messages. They tell the
//! coordinator how far the worker is in joining or leaving a *generation* (a fixed set of workers
//! that train together). An *attempt* is one try to form a generation.

use convoy_common::ids::{Attempt, Generation, Position, Rank, StepIndex};
use convoy_membership::Report;
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report as WireReport;
use convoy_wire as common_wire;

/// Encodes a report. `dataset` is the fingerprint of the data that the worker has loaded.
pub(crate) fn encode_report(
    report: Report,
    dataset: Option<&v1::DatasetFingerprint>,
) -> WireReport {
    match report {
        Report::Stopped {
            attempt,
            position,
            generation_start,
            state_digest,
        } => WireReport::Stopped(v1::Stopped {
            attempt: Some(common_wire::attempt(attempt)),
            position: Some(common_wire::position(position)),
            dataset: dataset.cloned(),
            state_digest: state_digest.0.to_vec(),
            generation_start: generation_start.0,
        }),
        Report::Ready {
            attempt,
            state_digest,
        } => WireReport::Ready(v1::Ready {
            attempt: Some(common_wire::attempt(attempt)),
            state_digest: state_digest.0.to_vec(),
        }),
        Report::Broken {
            attempt,
            generation,
            reason,
            unreachable,
            is_peer_closed,
        } => broken(attempt, generation, reason, &unreachable, is_peer_closed),
        Report::NextBroken {
            attempt,
            generation,
            reason,
            unreachable,
        } => broken(attempt, generation, reason, &unreachable, false),
        Report::RestoreFailed {
            attempt,
            step,
            reason,
        } => restore_failed(attempt, step, reason),
        Report::Trained {
            generation,
            position,
        } => trained(generation, position),
        Report::NextReady { attempt } => WireReport::NextReady(v1::NextReady {
            attempt: Some(common_wire::attempt(attempt)),
        }),
        Report::Entered {
            attempt,
            generation,
            start,
        } => entered(attempt, generation, start),
        Report::Left {
            attempt,
            generation,
            position,
        } => left(attempt, generation, position),
    }
}

fn entered(attempt: Attempt, generation: Generation, start: StepIndex) -> WireReport {
    WireReport::Entered(v1::Entered {
        generation: generation.0,
        attempt: Some(common_wire::attempt(attempt)),
        start_step: start.0,
    })
}

fn left(attempt: Attempt, generation: Generation, position: Position) -> WireReport {
    WireReport::Left(v1::Left {
        generation: generation.0,
        attempt: Some(common_wire::attempt(attempt)),
        position: Some(common_wire::position(position)),
    })
}

fn broken(
    attempt: Attempt,
    generation: Generation,
    reason: String,
    unreachable: &[Rank],
    is_peer_closed: bool,
) -> WireReport {
    WireReport::Broken(v1::CollectiveBroken {
        attempt: Some(common_wire::attempt(attempt)),
        generation: generation.0,
        reason,
        unreachable_ranks: unreachable.iter().map(|rank| rank.0).collect(),
        is_peer_closed,
    })
}

fn restore_failed(attempt: Attempt, step: StepIndex, reason: String) -> WireReport {
    WireReport::RestoreFailed(v1::RestoreFailed {
        attempt: Some(common_wire::attempt(attempt)),
        step: step.0,
        reason,
    })
}

fn trained(generation: Generation, position: Position) -> WireReport {
    WireReport::Trained(v1::Trained {
        generation: generation.0,
        position: Some(common_wire::position(position)),
    })
}
