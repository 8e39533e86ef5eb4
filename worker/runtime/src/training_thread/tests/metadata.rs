//! Tests the exchange of a handover's metadata.

use std::time::Duration;

use convoy_collective::{Collective, InProcess};
use convoy_common::digest::StateDigest;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Generation, Phase, Rank, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::skipped::SkippedSamples;
use convoy_common::timeline::BestEvaluation;
use convoy_membership::TrainingPosition;
use convoy_proto::v1;
use convoy_step::report::EvaluationCounts;
use convoy_step::state::{Accounting, StateCounts};
use prost::Message;

use crate::training_thread::epoch_end::{EpochEnd, EpochSkips};
use crate::training_thread::handover::message::{
    self, MAX_METADATA_BYTES, broadcast, decode, encode,
};
use crate::training_thread::handover::{Handover, HandoverError, History, Metadata, StateInfo};

fn time_account() -> TimeAccount {
    let mut account = TimeAccount::starting_at(14);
    account.record_step(15, 16, Duration::from_micros(17));
    account.spent.recovery_us = 18;
    account.waits.data_us = 19;
    account
}

/// Has a value in every field.
fn sample() -> Metadata {
    let split = |first: u64, metrics: &[u64]| EvaluationCounts {
        samples: first,
        correct: first + 1,
        loss: f64::from_bits(first + 2),
        metrics: metrics.iter().copied().map(f64::from_bits).collect(),
    };
    let epoch_end = EpochEnd {
        step: StepIndex(24),
        counts: split(25, &[131, 132]),
        sums: EpochSums {
            epoch: EpochIndex(28),
            samples: 29,
            hash_sum: 30,
        },
        validation: Some(split(128, &[133])),
        skipped: Some(SkippedSamples {
            train: 137,
            train_samples: 138,
            test: 139,
            test_samples: 140,
            validation: 141,
            validation_samples: 142,
            is_lower_bound: true,
        }),
    };
    Metadata {
        state_len: u64::MAX,
        counts: StateCounts {
            updates: 4,
            accounting: Accounting {
                samples: 5,
                hash_sum: 6,
            },
            loss_scale: 7,
            best: BestEvaluation {
                score: 126,
                evaluations_since: 127,
            },
        },
        info: StateInfo {
            position: TrainingPosition {
                step: StepIndex(1),
                phase: Phase::Finish,
                generation_start: StepIndex(3),
            },
            state_digest: StateDigest([8, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]),
            history: History {
                epoch: EpochIndex(10),
                loss: f64::from_bits(11),
                accuracy: f64::from_bits(12),
                time: time_account(),
                epoch_end: Some(epoch_end),
                skipped_steps: (31..131).collect(),
                epoch_skips: EpochSkips {
                    samples: 135,
                    skipped: 136,
                },
            },
        },
    }
}

/// The state of a job before its first step.
fn initial() -> Metadata {
    let mut metadata = sample();
    metadata.counts = StateCounts::default();
    metadata.info.position = TrainingPosition::default();
    metadata.info.history = History::default();
    metadata
}

/// Rank 1 is the source, rank 0 holds the state too, and rank 2 receives it.
fn handover() -> Handover {
    Handover {
        generation: Generation(1),
        source: Rank(1),
        receivers: vec![Rank(2)],
    }
}

fn on_three_ranks<T: Send>(action: impl Fn(&InProcess, usize) -> T + Sync) -> Vec<T> {
    let (groups, action) = (InProcess::group(3), &action);
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(
            (groups.iter())
                .map(|group| scope.spawn(move || action(group, group.rank().0 as usize))),
        );
        let results = threads.into_iter().map(|thread| thread.join().unwrap());
        results.collect()
    })
}

fn exchange(members: [Metadata; 3]) -> Vec<Result<Metadata, HandoverError>> {
    on_three_ranks(|group, rank| message::exchange(group, &handover(), &members[rank]))
}

#[test]
fn all_members_get_the_metadata_of_the_source() {
    for (source, receiver) in [(sample(), initial()), (initial(), sample())] {
        let mut holder = source.clone();
        holder.info.history.loss = 0.5;
        for received in exchange([holder, source.clone(), receiver]) {
            assert_eq!(received.unwrap(), source);
        }
    }
}

#[test]
fn disagreement_of_one_member_fails_all() {
    let mut cases = [(); 3].map(|()| [sample(), sample(), initial()]);
    cases[0][2].state_len = 1;
    cases[1][0].info.position.phase = Phase::Train;
    cases[2][0].info.state_digest.0[15] = 1;
    let fields = [
        "the size of the state",
        "the training position",
        "the state's checksum",
    ];
    for (members, field) in cases.into_iter().zip(fields) {
        for result in exchange(members) {
            let message = result.unwrap_err().to_string();
            assert!(message.contains(field), "{message}");
        }
    }
}

#[test]
fn message_over_the_size_limit_is_rejected_by_all_members() {
    for length in [MAX_METADATA_BYTES, MAX_METADATA_BYTES + 1] {
        let sent = [Vec::new(), vec![0xff; length], Vec::new()];
        for result in
            on_three_ranks(|group, rank| broadcast(group, &handover(), sent[rank].clone()))
        {
            match length <= MAX_METADATA_BYTES {
                true => assert_eq!(result.unwrap(), sent[1]),
                false => assert!(matches!(result, Err(HandoverError::Malformed(_)))),
            }
        }
    }
}

#[test]
fn invalid_field_is_named_in_the_error() {
    let check = |change: fn(&mut v1::HandoverMetadata), expected: &str| {
        let mut message = v1::HandoverMetadata::decode(&encode(&sample())[..]).unwrap();
        change(&mut message);
        let error = decode(&message.encode_to_vec()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    check(|message| message.state_digest.push(0), "state digest");
    check(|message| message.phase = 77, "unknown phase 77");
    check(
        |message| message.evaluation = Some(Default::default()),
        "test results",
    );
}

#[test]
fn damaged_metadata_never_causes_a_panic() {
    let bytes = encode(&sample());
    assert!(decode(&[]).is_err() && decode(&bytes[..bytes.len() - 1]).is_err());
    for index in 0..bytes.len() {
        let _ = decode(&bytes[..index]);
        for value in 0..=u8::MAX {
            let mut damaged = bytes.clone();
            damaged[index] = value;
            let _ = decode(&damaged);
        }
    }
}
