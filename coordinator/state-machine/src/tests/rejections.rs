//! Tests that invalid commands are rejected with the right error and change nothing.

use convoy_common::ids::{
    Generation, Incarnation, Rank, ShardIndex, SlotIndex, StepIndex, WorkerId,
};

use super::fixtures::*;
use convoy_common::spec::WorkerCountError;

use crate::Rejection;
use crate::command::Command;
use crate::job::PhaseName;
use crate::records::{CheckpointKey, SliceReport};

#[test]
fn submissions_outside_the_elastic_bounds_are_rejected() {
    let too_few = WorkerCountError::TooFew {
        workers: 0,
        min_workers: 1,
    };
    let too_many = WorkerCountError::MoreThanShards {
        workers: 5,
        data_shards: SHARDS,
    };
    for (workers, reason) in [(0, too_few), (5, too_many)] {
        let rejection = Rejection::Workers {
            name: "digits".to_owned(),
            reason,
        };
        Scenario::submitted().assert_rejected(submit(2, workers), &rejection);
    }
}

#[test]
fn unknown_jobs_nodes_and_workers_are_rejected() {
    let mut scenario = Scenario::placed();
    let unknown = Rejection::UnknownJob {
        job: job("other-9"),
    };
    scenario.assert_rejected(place_workers(&job("other-9"), &[("a", 0)]), &unknown);
    scenario.assert_rejected(
        node_lost("z", 1),
        &Rejection::UnknownNode { node: node("z") },
    );
    let ended = worker_exited(worker(&scenario.id, 7, 1));
    let (id, worker) = (scenario.id.clone(), WorkerId(7));
    scenario.assert_rejected(
        ended,
        &Rejection::UnknownWorker {
            job: id,
            worker,
            workers: 2,
        },
    );
}

#[test]
fn invalid_placements_are_rejected() {
    let mut scenario = Scenario::submitted();
    let id = scenario.id.clone();
    let wrong_count = Rejection::WrongSlotCount {
        job: id.clone(),
        given: 1,
        wanted: 2,
    };
    scenario.assert_rejected(place_workers(&id, &[("a", 0)]), &wrong_count);
    let out_of_range = Rejection::NoSuchSlot {
        node: node("a"),
        slot: SlotIndex(2),
        slots: 2,
    };
    scenario.assert_rejected(place_workers(&id, &[("a", 0), ("a", 2)]), &out_of_range);
    let twice = Rejection::SlotNamedTwice {
        node: node("a"),
        slot: SlotIndex(0),
    };
    scenario.assert_rejected(place_workers(&id, &[("a", 0), ("a", 0)]), &twice);
    scenario.apply_ok(submit(2, 1));
    scenario.apply_ok(place_workers(&job("digits-2"), &[("a", 1)]));
    let holder = worker(&job("digits-2"), 0, 1);
    let taken = Rejection::SlotTaken {
        node: node("a"),
        slot: SlotIndex(1),
        holder,
    };
    scenario.assert_rejected(place_workers(&id, &[("a", 0), ("a", 1)]), &taken);
    scenario.apply_ok(node_lost("a", 1));
    let reason = "silent".to_owned();
    let lost = Rejection::NodeIsLost {
        node: node("a"),
        reason,
    };
    scenario.assert_rejected(place_workers(&id, &[("a", 0), ("a", 1)]), &lost);
}

#[test]
fn a_job_is_placed_once() {
    let mut scenario = Scenario::placed();
    let again = place_workers(&scenario.id, &[("a", 0), ("a", 1)]);
    let (job, phase) = (scenario.id.clone(), PhaseName::Forming);
    scenario.assert_rejected(
        again,
        &Rejection::WrongPhase {
            job,
            phase,
            wanted: PhaseName::Waiting,
        },
    );
}

#[test]
fn slot_count_out_of_range_is_rejected() {
    for slots in [0, 257] {
        let rejection = Rejection::SlotsOutOfRange {
            node: node("b"),
            slots,
            max: 256,
        };
        Scenario::submitted().assert_rejected(register("b", 1, slots), &rejection);
    }
}

#[test]
fn a_worker_that_ended_does_not_start_again() {
    let mut scenario = Scenario::placed();
    let exited = worker(&scenario.id, 0, 1);
    scenario.apply_ok(worker_exited(exited.clone()));
    let description = sigkill_report().description;
    scenario.assert_rejected(
        worker_started(exited.clone()),
        &Rejection::WorkerHasEnded {
            worker: exited,
            description,
        },
    );
}

#[test]
fn a_generation_is_a_compare_and_set_on_the_current_one() {
    let mut scenario = Scenario::placed();
    let first = formation(scenario.job(), 1, 0);
    scenario.apply_ok(Command::FormGeneration(first.clone()));
    let (given, current) = (Generation(0), Generation(1));
    let stale = Rejection::StaleGeneration {
        job: scenario.id.clone(),
        given,
        current,
    };
    scenario.assert_rejected(Command::FormGeneration(first), &stale);
    let same_attempt = formation(scenario.job(), 1, 0);
    let (given, newest) = (attempt(1), attempt(1));
    let stale = Rejection::StaleAttempt {
        job: scenario.id.clone(),
        given,
        newest,
    };
    scenario.assert_rejected(Command::FormGeneration(same_attempt), &stale);
}

#[test]
fn members_of_a_generation_are_all_current_and_in_order() {
    let mut scenario = Scenario::placed();
    let valid = formation(scenario.job(), 1, 0);
    let mut too_few = valid.clone();
    too_few.members.pop();
    let wrong_count = Rejection::WrongMemberCount {
        job: scenario.id.clone(),
        given: 1,
        wanted: 2,
    };
    scenario.assert_rejected(Command::FormGeneration(too_few), &wrong_count);
    let mut older = valid.clone();
    older.members[1].worker.incarnation = Incarnation(0);
    let given = older.members[1].worker.clone();
    let stale = Rejection::StaleIncarnation {
        given,
        current: Incarnation(2),
    };
    scenario.assert_rejected(Command::FormGeneration(older), &stale);
    let mut swapped = valid.clone();
    swapped.members.swap(0, 1);
    let (worker, rank) = (swapped.members[0].worker.clone(), Rank(1));
    let order = Rejection::RanksOutOfOrder {
        worker,
        index: 0,
        rank,
    };
    scenario.assert_rejected(Command::FormGeneration(swapped), &order);
    let mut twice = valid.clone();
    twice.members[1].worker = twice.members[0].worker.clone();
    let duplicate = Rejection::MemberNamedTwice {
        worker: twice.members[0].worker.clone(),
    };
    scenario.assert_rejected(Command::FormGeneration(twice), &duplicate);
    let exited = valid.members[0].worker.clone();
    scenario.apply_ok(worker_exited(exited.clone()));
    let has_ended = Rejection::WorkerHasEnded {
        worker: exited,
        description: sigkill_report().description,
    };
    scenario.assert_rejected(Command::FormGeneration(valid), &has_ended);
}

#[test]
fn shards_have_exactly_one_owner() {
    let mut scenario = Scenario::placed();
    let valid = formation(scenario.job(), 1, 0);
    for (shards, shard, owners) in [
        (vec![0], 1, 0),
        (vec![0, 1, 2], 2, 2),
        (vec![0, 1, 9], 9, 1),
    ] {
        let mut invalid = valid.clone();
        invalid.members[0].shards = shards.into_iter().map(ShardIndex).collect();
        let shard = ShardIndex(shard);
        let rejection = Rejection::ShardsDoNotTile {
            shard,
            data_shards: SHARDS,
            owners,
        };
        scenario.assert_rejected(Command::FormGeneration(invalid), &rejection);
    }
}

#[test]
fn generation_cannot_change_the_dataset_or_start_before_its_parent() {
    let mut scenario = Scenario::placed();
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 1, 10)));
    let too_early = formation(scenario.job(), 2, 9);
    let (given, parent_start) = (StepIndex(9), StepIndex(10));
    let rejection = Rejection::StartBeforeParent {
        job: scenario.id.clone(),
        given,
        parent_start,
    };
    scenario.assert_rejected(Command::FormGeneration(too_early), &rejection);
    let mut other = formation(scenario.job(), 2, 10);
    other.dataset.test_samples = 1;
    let (given, pinned) = (other.dataset.clone(), dataset());
    let rejection = Rejection::DatasetDiffers {
        job: scenario.id.clone(),
        given,
        pinned,
    };
    scenario.assert_rejected(Command::FormGeneration(other), &rejection);
}

#[test]
fn evaluations_are_complete_and_the_first_one_wins() {
    let mut scenario = Scenario::training();
    let by = worker0_fence(&scenario.id, 1);
    let record = |evaluation| Command::RecordEvaluation {
        by: by.clone(),
        evaluation,
    };
    let mut partial = evaluation(10, 50);
    partial.samples = 99;
    let step = StepIndex(10);
    let rejection = Rejection::EvaluationIncomplete {
        step,
        given: 99,
        expected: 100,
    };
    scenario.assert_rejected(record(partial), &rejection);
    let rejection = Rejection::EvaluationImpossible {
        step,
        correct: 101,
        samples: 100,
    };
    scenario.assert_rejected(record(evaluation(10, 101)), &rejection);
    scenario.apply_ok(record(evaluation(10, 50)));
    let rejection = Rejection::EvaluationDiffers {
        step,
        given: 51,
        recorded: 50,
    };
    scenario.assert_rejected(record(evaluation(10, 51)), &rejection);
    let rejection = Rejection::EvaluationTooLate {
        given: StepIndex(9),
        newest: step,
    };
    scenario.assert_rejected(record(evaluation(9, 51)), &rejection);
}

fn commit(scenario: &Scenario, key: CheckpointKey, slices: Vec<SliceReport>) -> Command {
    Command::CommitCheckpoint {
        worker: worker(&scenario.id, 0, 1),
        key,
        slices,
    }
}

#[test]
fn checkpoint_must_be_within_its_generations_steps() {
    let mut scenario = Scenario::training();
    let all_slices = vec![slice(0, 5), slice(1, 5)];
    let generation = Generation(1);
    let outside = |step, end| Rejection::CheckpointOutside {
        step: StepIndex(step),
        generation,
        start: StepIndex(0),
        end,
    };
    scenario.assert_rejected(
        commit(&scenario, checkpoint(0, false), all_slices.clone()),
        &outside(0, None),
    );
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 2, 10)));
    scenario.apply_ok(commit(&scenario, checkpoint(10, false), all_slices.clone()));
    let rejection = outside(11, Some(StepIndex(10)));
    scenario.assert_rejected(
        commit(&scenario, checkpoint(11, false), all_slices),
        &rejection,
    );
}

#[test]
fn a_checkpoint_has_one_slice_per_rank_and_one_digest() {
    let mut scenario = Scenario::training();
    let (step, generation) = (StepIndex(10), Generation(1));
    let incomplete = |given, rank, slices| Rejection::SlicesIncomplete {
        step,
        generation,
        given,
        members: 2,
        rank: Rank(rank),
        slices,
    };
    let key = || checkpoint(10, false);
    scenario.assert_rejected(
        commit(&scenario, key(), vec![slice(0, 5)]),
        &incomplete(1, 1, 0),
    );
    let twice = vec![slice(0, 5), slice(1, 5), slice(0, 5)];
    scenario.assert_rejected(commit(&scenario, key(), twice), &incomplete(3, 0, 2));
    let out_of_range = vec![slice(0, 5), slice(1, 5), slice(2, 5)];
    scenario.assert_rejected(commit(&scenario, key(), out_of_range), &incomplete(3, 2, 1));
    let rejection = Rejection::WeightsDiffer {
        step,
        first: Rank(0),
        first_digest: digest(5),
        other: Rank(1),
        other_digest: digest(6),
    };
    scenario.assert_rejected(
        commit(&scenario, key(), vec![slice(0, 5), slice(1, 6)]),
        &rejection,
    );
    scenario.apply_ok(commit(&scenario, key(), vec![slice(0, 5), slice(1, 5)]));
    let rejection = Rejection::CheckpointDiffers {
        step,
        given: digest(6),
        committed: digest(5),
    };
    scenario.assert_rejected(
        commit(&scenario, key(), vec![slice(0, 6), slice(1, 6)]),
        &rejection,
    );
    let unknown = StepIndex(9);
    let written = Command::ManifestWritten {
        by: worker0_fence(&scenario.id, 1),
        step: unknown,
    };
    let rejection = Rejection::UnknownCheckpoint {
        generation,
        step: unknown,
        newest: Some(step),
    };
    scenario.assert_rejected(written, &rejection);
}

#[test]
fn a_job_finishes_with_its_last_evaluation_and_final_checkpoint() {
    let mut scenario = Scenario::training();
    let (job, generation, step) = (scenario.id.clone(), Generation(1), StepIndex(30));
    let all_slices = vec![slice(0, 5), slice(1, 5)];
    let finish = |evaluation| Command::FinishJob {
        job: job.clone(),
        generation,
        evaluation,
        checkpoint: step,
    };
    let rejection = Rejection::NotTheLastCheckpoint {
        job: job.clone(),
        given: step,
        last: None,
    };
    scenario.assert_rejected(finish(None), &rejection);
    scenario.apply_ok(commit(&scenario, checkpoint(30, true), all_slices));
    let by = worker0_fence(&job, 1);
    scenario.apply_ok(Command::ManifestWritten { by, step });
    let rejection = Rejection::NotTheLastEvaluation {
        job: job.clone(),
        given: Some(step),
        last: None,
    };
    scenario.assert_rejected(finish(Some(step)), &rejection);
    scenario.apply_ok(finish(None));
}

#[test]
fn ended_job_rejects_further_commands() {
    let mut scenario = Scenario::training();
    let job = scenario.id.clone();
    let late = Command::FormGeneration(formation(scenario.job(), 2, 0));
    let reason = "disk full".to_owned();
    scenario.apply_ok(Command::FailJob {
        job: job.clone(),
        reason: reason.clone(),
        diagnostic: None,
    });
    let job_over = Rejection::JobOver {
        job: job.clone(),
        phase: PhaseName::Failed,
    };
    let (by, step, reason) = (|| worker0_fence(&job, 1), StepIndex(1), String::new());
    let commands = [
        late,
        Command::CancelJob {
            job: job.clone(),
            reason: reason.clone(),
        },
        Command::FailJob {
            job: job.clone(),
            reason,
            diagnostic: None,
        },
        Command::GenerationStarted {
            by: by(),
            start: None,
        },
        Command::RecordProgress {
            by: by(),
            progress: progress(1),
        },
        Command::RecordEvaluation {
            by: by(),
            evaluation: evaluation(1, 1),
        },
        commit(
            &scenario,
            checkpoint(1, false),
            vec![slice(0, 5), slice(1, 5)],
        ),
        Command::ManifestWritten { by: by(), step },
        Command::FinishJob {
            job: job.clone(),
            generation: Generation(1),
            evaluation: None,
            checkpoint: step,
        },
    ];
    for command in commands {
        scenario.assert_rejected(command, &job_over);
    }
}
