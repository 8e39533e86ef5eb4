//! Protobuf conversions for types that many messages share: ids, attempts (to form a group of
//! workers), positions (a worker's training progress) and leader redirects. A function `x` converts
//! to protobuf, and `parse_x` converts back. Also formats transport errors.
//!
//! **Boundary:** conversions only; this crate knows nothing about connections or peers.

pub mod command;
pub mod diagnostic;
pub mod epoch;
pub mod exit;
pub mod hangs;
pub mod inputs;
pub mod logged_values;
pub mod lost_time;
pub mod metrics;
pub mod not_finite;
pub mod owner;
pub mod profile;
pub mod redirect;
pub mod scheduling;
pub mod sources;
pub mod stacks;
pub mod uploads;

use std::time::Duration;

use convoy_common::goodput::{ReferenceRate, TimeAccount, TimeSpent, Waits};
use convoy_common::ids::{
    Attempt, EpochIndex, Generation, Incarnation, JobId, Phase, Position, StepIndex, WorkerId,
    WorkerRef,
};
use convoy_common::ledger::EpochSums;
use convoy_common::limits::MAX_FAULT_MS;
use convoy_proto::v1;

/// A message has a missing or invalid field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {description}")]
pub struct MalformedMessage {
    description: String,
}

impl From<MalformedMessage> for tonic::Status {
    fn from(error: MalformedMessage) -> Self {
        Self::invalid_argument(error.to_string())
    }
}

impl MalformedMessage {
    #[must_use]
    pub fn new(description: impl Into<String>) -> Self {
        Self {
            description: description.into(),
        }
    }

    #[must_use]
    pub fn missing(field: &str) -> Self {
        Self::new(format!("no {field}"))
    }
}

/// # Errors
/// If the text is not a valid job id.
pub fn parse_job_id(text: &str) -> Result<JobId, MalformedMessage> {
    JobId::try_from(text.to_owned()).map_err(|error| MalformedMessage::new(error.to_string()))
}

#[must_use]
pub fn worker_ref(worker: &WorkerRef) -> v1::WorkerRef {
    v1::WorkerRef {
        job_id: worker.job.to_string(),
        worker_id: worker.worker.0,
        incarnation: worker.incarnation.0,
    }
}

/// # Errors
/// If the worker is missing or its job id is invalid.
pub fn parse_worker_ref(worker: Option<&v1::WorkerRef>) -> Result<WorkerRef, MalformedMessage> {
    let worker = worker.ok_or_else(|| MalformedMessage::missing("worker"))?;
    Ok(WorkerRef {
        job: parse_job_id(&worker.job_id)?,
        worker: WorkerId(worker.worker_id),
        incarnation: Incarnation(worker.incarnation),
    })
}

/// Validates the duration of an injected fault.
///
/// # Errors
/// If it is zero or exceeds [`MAX_FAULT_MS`].
pub fn parse_fault_time(for_ms: u64) -> Result<Duration, MalformedMessage> {
    if (1..=MAX_FAULT_MS).contains(&for_ms) {
        return Ok(Duration::from_millis(for_ms));
    }
    Err(MalformedMessage {
        description: format!("a fault must last 1 to {MAX_FAULT_MS} ms (got {for_ms})"),
    })
}

#[must_use]
pub fn attempt(attempt: Attempt) -> v1::Attempt {
    v1::Attempt {
        term: attempt.term,
        counter: attempt.counter,
    }
}

/// # Errors
/// If the attempt is missing.
pub fn parse_attempt(attempt: Option<&v1::Attempt>) -> Result<Attempt, MalformedMessage> {
    let attempt = attempt.ok_or_else(|| MalformedMessage::missing("attempt"))?;
    Ok(Attempt {
        term: attempt.term,
        counter: attempt.counter,
    })
}

#[must_use]
pub fn position(position: Position) -> v1::Position {
    v1::Position {
        generation: position.generation.0,
        step: position.step.0,
        phase: phase(position.phase).into(),
    }
}

/// Converts the sample count and hash sum of an epoch that ended after `step` steps.
#[must_use]
pub fn epoch(step: StepIndex, sums: &EpochSums) -> v1::LedgerEpoch {
    v1::LedgerEpoch {
        epoch: sums.epoch.0,
        step: step.0,
        samples: sums.samples,
        hash_sum: sums.hash_sum,
    }
}

#[must_use]
pub fn parse_epoch(wire: &v1::LedgerEpoch) -> EpochSums {
    EpochSums {
        epoch: EpochIndex(wire.epoch),
        samples: wire.samples,
        hash_sum: wire.hash_sum,
    }
}

/// Converts the breakdown of how a job's time was spent. `pace` is the stored name of the reference
/// rate.
#[must_use]
pub fn time_account(account: &TimeAccount) -> v1::TimeAccount {
    let (spent, reference_rate) = (account.spent, account.pace);
    v1::TimeAccount {
        began_unix_ms: account.began_unix_ms,
        steps_us: spent.steps_us,
        evaluation_us: spent.evaluation_us,
        checkpoints_us: spent.checkpoints_us,
        recovery_us: spent.recovery_us,
        waiting_us: spent.waiting_us,
        rework_us: spent.rework_us,
        pace_members: reference_rate.members,
        pace_samples: reference_rate.samples,
        pace_steps_us: reference_rate.steps_us,
        data_wait_us: account.waits.data_us,
        slow_workers_us: account.waits.slow_workers_us,
        missing_workers_us: account.waits.missing_workers_us,
        store_wait_us: account.waits.store_us,
    }
}

#[must_use]
pub fn parse_time_account(wire: &v1::TimeAccount) -> TimeAccount {
    TimeAccount {
        began_unix_ms: wire.began_unix_ms,
        spent: TimeSpent {
            steps_us: wire.steps_us,
            evaluation_us: wire.evaluation_us,
            checkpoints_us: wire.checkpoints_us,
            recovery_us: wire.recovery_us,
            waiting_us: wire.waiting_us,
            rework_us: wire.rework_us,
        },
        pace: ReferenceRate {
            members: wire.pace_members,
            samples: wire.pace_samples,
            steps_us: wire.pace_steps_us,
        },
        waits: Waits {
            data_us: wire.data_wait_us,
            slow_workers_us: wire.slow_workers_us,
            missing_workers_us: wire.missing_workers_us,
            store_us: wire.store_wait_us,
        },
    }
}

#[must_use]
pub fn phase(phase: Phase) -> v1::Phase {
    match phase {
        Phase::Train => v1::Phase::Train,
        Phase::Evaluate => v1::Phase::Evaluate,
        Phase::Finish => v1::Phase::Finish,
    }
}

/// # Errors
/// If the position is missing or its phase is unknown.
pub fn parse_position(position: Option<&v1::Position>) -> Result<Position, MalformedMessage> {
    let position = position.ok_or_else(|| MalformedMessage::missing("position"))?;
    Ok(Position {
        generation: Generation(position.generation),
        step: StepIndex(position.step),
        phase: parse_phase(position.phase)?,
    })
}

/// # Errors
/// If the phase is unknown.
pub fn parse_phase(phase: i32) -> Result<Phase, MalformedMessage> {
    let unknown = || MalformedMessage {
        description: format!("a worker's position has the unknown phase {phase}"),
    };
    match v1::Phase::try_from(phase).map_err(|_| unknown())? {
        v1::Phase::Unspecified => Err(unknown()),
        v1::Phase::Train => Ok(Phase::Train),
        v1::Phase::Evaluate => Ok(Phase::Evaluate),
        v1::Phase::Finish => Ok(Phase::Finish),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversions_round_trip() {
        let worker = WorkerRef {
            job: parse_job_id("fashion-mnist-1").unwrap(),
            worker: WorkerId(3),
            incarnation: Incarnation(9),
        };
        assert_eq!(parse_worker_ref(Some(&worker_ref(&worker))), Ok(worker));
        let original = Attempt {
            term: 2,
            counter: 5,
        };
        assert_eq!(parse_attempt(Some(&attempt(original))), Ok(original));
        for phase in [Phase::Train, Phase::Evaluate, Phase::Finish] {
            let expected = Position {
                generation: Generation(4),
                step: StepIndex(469),
                phase,
            };
            assert_eq!(parse_position(Some(&position(expected))), Ok(expected));
        }
        let account = TimeAccount {
            waits: Waits {
                data_us: 11,
                slow_workers_us: 12,
                missing_workers_us: 13,
                store_us: 14,
            },
            began_unix_ms: 1,
            spent: TimeSpent {
                steps_us: 2,
                evaluation_us: 3,
                checkpoints_us: 4,
                recovery_us: 5,
                waiting_us: 6,
                rework_us: 7,
            },
            pace: ReferenceRate {
                members: 8,
                samples: 9,
                steps_us: 10,
            },
        };
        assert_eq!(parse_time_account(&time_account(&account)), account);
    }

    #[test]
    fn errors_name_the_missing_or_invalid_field() {
        let check = |error: MalformedMessage, part: &str| {
            assert!(error.to_string().contains(part), "{error}")
        };
        check(parse_worker_ref(None).unwrap_err(), "no worker");
        check(parse_attempt(None).unwrap_err(), "no attempt");
        check(parse_position(None).unwrap_err(), "no position");
        check(parse_job_id("../etc").unwrap_err(), "\"../etc\"");
        let with_phase = |phase| v1::Position {
            generation: 1,
            step: 1,
            phase,
        };
        check(
            parse_position(Some(&with_phase(0))).unwrap_err(),
            "unknown phase 0",
        );
        check(
            parse_position(Some(&with_phase(77))).unwrap_err(),
            "unknown phase 77",
        );
    }
}
