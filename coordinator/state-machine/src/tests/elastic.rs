//! What becomes of jobs whose workers are lost: who counts, who comes next, and where the job goes on.

use convoy_common::ids::{
    Generation, NodeId, Phase, Position, Rank, SlotIndex, StepIndex, WorkerId, WorkerRef,
};

use super::fixtures::*;
use crate::Refusal;
use crate::actions::{Owed, desired_workers, owed_to};
use crate::command::{Command, Fence, Formation, Outcome};
use crate::crew::{Crew, hopeless};
use crate::job::WorkerProcess;
use crate::membership::{Back, Past, Start, WorkerState};
use crate::records::Evaluation;
use crate::version::ClusterVersion;

/// Two workers train generation 1, and the cluster lets jobs outlive their workers.
fn training() -> Story {
    let mut story = Story::training();
    story.ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    story
}

fn evict(story: &Story, worker: u32) -> Command {
    Command::EvictWorker {
        worker: story.job().worker_ref(WorkerId(worker)).unwrap(),
        reason: "no heartbeat for 3.0 s".to_owned(),
    }
}

fn replace(story: &Story) -> Command {
    Command::ReplaceWorkers {
        job: story.id.clone(),
        places: replacements(&story.cluster, story.job()),
    }
}

fn restore(story: &Story, counter: u64, checkpoint: Option<u64>) -> Command {
    Command::RestoreFrom {
        job: story.id.clone(),
        current: story.job().current_generation(),
        attempt: attempt(counter),
        checkpoint: checkpoint.map(StepIndex),
        reason: "no worker is left".to_owned(),
    }
}

/// Checkpoint of this generation, whose manifest is written.
fn saved(story: &mut Story, generation: u64, counter: u64, step: u64) {
    let mut key = checkpoint(step, false);
    key.generation = Generation(generation);
    key.attempt = attempt(counter);
    let members = story
        .job()
        .generation(key.generation)
        .unwrap()
        .members
        .clone();
    let slices = members
        .iter()
        .map(|member| slice(member.rank.0, 5))
        .collect();
    let worker = members[0].worker.clone();
    let by = Fence {
        worker: worker.clone(),
        generation: key.generation,
        attempt: key.attempt,
    };
    story.ok(Command::CommitCheckpoint {
        worker,
        key,
        slices,
    });
    let step = StepIndex(step);
    story.ok(Command::ManifestWritten { by, step });
}

fn at(generation: u64, step: u64) -> WorkerState {
    let mut worker_state = worker_state(step);
    worker_state.position.generation = Generation(generation);
    worker_state
}

fn start(story: &Story, worker_states: &[WorkerState]) -> Result<Start, Back> {
    let ranked: Vec<_> = (0..).map(Rank).zip(worker_states).collect();
    Past::of(story.job()).start(&ranked)
}

/// Nothing counts that a worker says which is gone for this reason.
fn says_in_vain(story: &mut Story, gone: &WorkerRef, how: &str) {
    let by = Fence {
        worker: gone.clone(),
        ..by(&story.id, 1)
    };
    let refusal = Refusal::WorkerHasEnded {
        worker: gone.clone(),
        how: how.to_owned(),
    };
    assert!(refusal.is_stale(), "no reason to end the job");
    let words = [
        Command::RecordProgress {
            by: by.clone(),
            progress: progress(3),
        },
        Command::RecordEvaluation {
            by,
            evaluation: evaluation(3, 1),
        },
        Command::CheckpointDeleted {
            worker: gone.clone(),
            generation: Generation(1),
            step: StepIndex(3),
        },
    ];
    for word in words {
        story.refused(word, &refusal);
    }
}

#[test]
fn evicted_worker_keeps_its_slot_until_its_end_and_counts_for_nothing() {
    let mut story = training();
    let gone = worker(&story.id, 1, 2);
    story.ok(evict(&story, 1));
    assert_eq!(
        story.ok(Command::EvictWorker {
            worker: gone.clone(),
            reason: String::new()
        }),
        Outcome::Unchanged
    );
    assert_eq!(story.cluster.slot_holders().count(), 2);
    let desired = desired_workers(&story.cluster, &node("a"), |_| true);
    assert_eq!(desired.len(), 1, "its agent has to end it");
    says_in_vain(&mut story, &gone, "no heartbeat for 3.0 s");
    assert!(
        replacements(&story.cluster, story.job()).is_empty(),
        "its process may still be there"
    );
    story.ok(ended(gone.clone()));
    let WorkerProcess::Ended(obituary) = &story.job().workers[&WorkerId(1)].process else {
        panic!("it has ended");
    };
    let why = "no heartbeat for 3.0 s (killed by signal 9 (SIGKILL))";
    assert_eq!(obituary.how, why);
    says_in_vain(&mut story, &gone, why);
    let Outcome::Placed(placed) = story.ok(replace(&story)) else {
        panic!("its slot is free");
    };
    assert_eq!(placed, [worker(&story.id, 1, 3)]);
}

#[test]
fn worker_on_a_lost_node_is_replaced_elsewhere_and_both_lives_hold_their_slots() {
    let mut story = Story::submitted();
    story.ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    story.ok(register("b", 2, 1));
    story.ok(place(&story.id.clone(), &[("a", 0), ("b", 0)]));
    story.ok(Command::FormGeneration(formation(story.job(), 1, 0)));
    story.ok(lose("b", 2));
    story.ok(evict(&story, 1));
    let expected = vec![(WorkerId(1), node("a"), SlotIndex(1))];
    assert_eq!(replacements(&story.cluster, story.job()), expected);
    story.ok(replace(&story));
    assert_eq!(story.cluster.slot_holders().count(), 3);
    let taken = |node: &NodeId| story.cluster.holders_on(node).count();
    assert_eq!((taken(&node("a")), taken(&node("b"))), (2, 1));
    // The node comes back with a new agent, which proves that the old life is over.
    story.ok(register("b", 3, 1));
    assert_eq!(story.cluster.slot_holders().count(), 2);
    assert!(story.job().departing.is_empty());
    assert!(story.job().is_live(&worker(&story.id, 1, 3)));
}

#[test]
fn generation_may_have_fewer_members_than_wanted_and_more_again() {
    let mut story = training();
    story.ok(ended(worker(&story.id, 1, 2)));
    assert_eq!(
        story.ok(Command::FormGeneration(formation(story.job(), 2, 5))),
        Outcome::Formed(Generation(2))
    );
    let owed = owed_to(&story.cluster, &worker(&story.id, 0, 1));
    assert!(matches!(
        owed[..],
        [Owed::Go {
            generation: Generation(2),
            ..
        }]
    ));
    story.ok(replace(&story));
    let crew = Crew::of(story.job(), |_| true);
    assert_eq!((crew.lost, crew.newcomers), (vec![], vec![WorkerId(1)]));
    story.ok(Command::FormGeneration(formation(story.job(), 3, 9)));
    assert_eq!(story.job().newest_generation().unwrap().members.len(), 2);
}

#[test]
fn manifest_is_written_by_whoever_is_left() {
    let mut story = training();
    let slices = vec![slice(0, 5), slice(1, 5)];
    let (first, second) = (worker(&story.id, 0, 1), worker(&story.id, 1, 2));
    story.ok(Command::CommitCheckpoint {
        worker: second.clone(),
        key: checkpoint(4, false),
        slices,
    });
    let writes = |story: &Story, worker| {
        let owed = owed_to(&story.cluster, worker);
        owed.iter()
            .any(|owed| matches!(owed, Owed::WriteManifest(_)))
    };
    assert!(writes(&story, &first) && !writes(&story, &second));
    story.ok(ended(first.clone()));
    assert!(writes(&story, &second) && !writes(&story, &first));
}

#[test]
fn start_is_where_the_furthest_member_stands_and_all_others_receive() {
    let story = training();
    let start = start(&story, &[at(1, 4), at(1, 5), at(0, 0), at(1, 5)]).unwrap();
    let source = start.source.unwrap();
    assert_eq!((start.parent, start.step), (Generation(1), StepIndex(5)));
    assert_eq!(source.rank, Rank(1));
    assert_eq!(source.receivers, [Rank(0), Rank(2)]);
    assert_eq!(source.restore, None);
}

#[test]
fn newer_generation_is_ahead_of_more_steps_in_an_older_one() {
    let mut story = training();
    story.ok(Command::FormGeneration(formation(story.job(), 2, 5)));
    let start = start(&story, &[at(1, 9), at(2, 6)]).unwrap();
    assert_eq!((start.parent, start.step), (Generation(2), StepIndex(6)));
    assert_eq!(start.source.unwrap().receivers, [Rank(0)]);
}

#[test]
fn phase_decides_where_generation_and_step_are_equal() {
    let story = training();
    let mut ahead = at(1, 5);
    ahead.position.phase = Phase::Evaluate;
    let start = start(&story, &[at(1, 5), ahead]).unwrap();
    assert_eq!(start.phase, Phase::Evaluate);
    assert_eq!(start.source.unwrap().rank, Rank(1));
}

#[test]
fn job_whose_state_nobody_holds_goes_back_to_its_newest_checkpoint_and_then_reads_it() {
    let mut story = training();
    saved(&mut story, 1, 1, 4);
    saved(&mut story, 1, 1, 8);
    let fresh = [at(0, 0), at(0, 0)];
    let Err(Back { checkpoint, reason }) = start(&story, &fresh) else {
        panic!("nobody holds the state");
    };
    assert_eq!(checkpoint, Some(StepIndex(8)));
    assert!(
        reason.contains("generation 1") && reason.contains("step 8"),
        "{reason}"
    );
    story.ok(restore(&story, 2, Some(8)));
    let start = start(&story, &fresh).unwrap();
    assert_eq!((start.parent, start.step), (Generation(2), StepIndex(8)));
    let source = start.source.unwrap();
    assert_eq!(source.restore.unwrap().key.step, StepIndex(8));
    assert_eq!((source.rank, source.receivers), (Rank(0), vec![Rank(1)]));
}

#[test]
fn state_from_before_a_restore_counts_no_more() {
    let mut story = training();
    saved(&mut story, 1, 1, 4);
    story.ok(restore(&story, 2, Some(4)));
    let start = start(&story, &[at(1, 9), at(2, 4)]).unwrap();
    assert_eq!((start.parent, start.step), (Generation(2), StepIndex(4)));
    assert_eq!(start.source.unwrap().rank, Rank(1));
}

#[test]
fn job_without_a_checkpoint_begins_anew_from_workers_that_were_never_members() {
    let mut story = training();
    let fresh = [at(0, 0), at(0, 0)];
    let Err(Back {
        checkpoint: None, ..
    }) = start(&story, &fresh)
    else {
        panic!("nobody holds the state, and there is no checkpoint");
    };
    story.ok(restore(&story, 2, None));
    let start = start(&story, &fresh).unwrap();
    assert_eq!(
        (start.parent, start.step, start.source),
        (Generation(2), StepIndex(0), None)
    );
}

#[test]
fn checkpoint_that_is_ahead_of_everyone_is_gone_back_to() {
    let mut story = training();
    story.ok(Command::FormGeneration(formation(story.job(), 2, 5)));
    let by = Fence {
        generation: Generation(2),
        attempt: attempt(2),
        ..by(&story.id, 1)
    };
    story.ok(Command::GenerationStarted { by, start: None });
    saved(&mut story, 2, 2, 8);
    // Of generation 2, only a worker is left that was cut off in generation 1.
    let Err(Back { checkpoint, .. }) = start(&story, &[at(1, 6)]) else {
        panic!("it would lose what generation 2 did");
    };
    assert_eq!(checkpoint, Some(StepIndex(8)));
}

#[test]
fn restore_abandons_what_came_after_and_the_history_says_what_counts() {
    let mut story = training();
    saved(&mut story, 1, 1, 4);
    let evaluated = |step| Command::RecordEvaluation {
        by: by(&job("digits-1"), 1),
        evaluation: evaluation(step, 50),
    };
    story.ok(evaluated(4));
    story.ok(evaluated(6));
    saved(&mut story, 1, 1, 6);
    story.ok(restore(&story, 2, Some(4)));
    let kept: Vec<u64> = story
        .job()
        .evaluations
        .iter()
        .map(|known| known.step.0)
        .collect();
    assert_eq!(kept, [4]);
    assert_eq!(story.job().checkpoints.len(), 1);
    story.ok(Command::FormGeneration(formation(story.job(), 3, 4)));
    let history: Vec<_> = story
        .job()
        .history()
        .map(|part| (part.generation.number.0, part.generation.start.0, part.end))
        .collect();
    assert_eq!(
        history,
        [
            (3, 4, None),
            (2, 4, Some(StepIndex(4))),
            (1, 0, Some(StepIndex(4)))
        ]
    );
}

#[test]
fn slices_of_an_abandoned_branch_that_come_late_are_refused() {
    let mut story = training();
    saved(&mut story, 1, 1, 4);
    saved(&mut story, 1, 1, 6);
    story.ok(restore(&story, 2, Some(4)));
    story.ok(Command::FormGeneration(formation(story.job(), 3, 4)));
    let slices = vec![slice(0, 5), slice(1, 5)];
    let key = checkpoint(6, false);
    let end = Some(StepIndex(4));
    let refusal = Refusal::CheckpointOutside {
        step: StepIndex(6),
        generation: Generation(1),
        start: StepIndex(0),
        end,
    };
    story.refused(
        Command::CommitCheckpoint {
            worker: worker(&story.id, 0, 1),
            key,
            slices,
        },
        &refusal,
    );
    assert!(refusal.is_stale(), "no reason to end the job");
}

#[test]
fn slow_checkpoint_of_an_older_generation_is_committed_as_long_as_it_is_history() {
    let mut story = training();
    story.ok(Command::FormGeneration(formation(story.job(), 2, 5)));
    saved(&mut story, 1, 1, 5);
    assert_eq!(story.job().checkpoints.len(), 1);
}

#[test]
fn what_was_decided_about_an_older_generation_is_refused() {
    let mut story = training();
    saved(&mut story, 1, 1, 4);
    let late = formation(story.job(), 3, 5);
    let late_restore = restore(&story, 3, Some(4));
    story.ok(Command::FormGeneration(formation(story.job(), 2, 5)));
    let stale = Refusal::StaleGeneration {
        job: story.id.clone(),
        given: Generation(1),
        current: Generation(2),
    };
    story.refused(Command::FormGeneration(late), &stale);
    story.refused(late_restore, &stale);
    let abandoned = Formation {
        current: Some(Generation(2)),
        ..formation(story.job(), 1, 5)
    };
    let stale = Refusal::StaleAttempt {
        job: story.id.clone(),
        given: attempt(1),
        newest: attempt(2),
    };
    story.refused(Command::FormGeneration(abandoned), &stale);
}

#[test]
fn generation_that_descends_from_nothing_that_counts_is_refused() {
    let mut story = training();
    saved(&mut story, 1, 1, 4);
    story.ok(restore(&story, 2, Some(4)));
    let zombie = Formation {
        parent: Generation(1),
        current: Some(Generation(2)),
        ..formation(story.job(), 3, 9)
    };
    let stale = Refusal::StaleGeneration {
        job: story.id.clone(),
        given: Generation(1),
        current: Generation(2),
    };
    story.refused(Command::FormGeneration(zombie), &stale);
}

#[test]
fn crashes_at_one_step_are_counted_and_kills_from_outside_are_not() {
    let mut story = training();
    let crash = |story: &mut Story, worker, how: &str| {
        let name = story.job().worker_ref(WorkerId(worker)).unwrap();
        let mut obituary = killed();
        obituary.how = how.to_owned();
        story.ok(Command::WorkerEnded {
            agent: agent("a", 1),
            worker: name,
            obituary,
        });
    };
    let again = |story: &mut Story, counter, start| {
        story.ok(replace(story));
        story.ok(Command::FormGeneration(formation(
            story.job(),
            counter,
            start,
        )));
    };
    crash(&mut story, 0, "killed by signal 9 (SIGKILL)");
    assert_eq!(story.job().crashes, None);
    again(&mut story, 2, 5);
    crash(&mut story, 1, "killed by signal 11 (SIGSEGV)");
    again(&mut story, 3, 5);
    crash(&mut story, 0, "exit code 101");
    let crashes = story.job().crashes.clone().unwrap();
    assert_eq!(
        (crashes.start, crashes.workers),
        (StepIndex(5), vec![WorkerId(1), WorkerId(0)])
    );
    assert_eq!(crashes.shards.len(), SHARDS as usize);
    again(&mut story, 4, 6);
    crash(&mut story, 1, "exit code 101");
    assert_eq!(
        story.job().crashes.clone().unwrap().workers,
        [WorkerId(1)],
        "a step was done between"
    );
}

#[test]
fn job_is_hopeless_when_every_worker_ended_often_before_it_was_a_member() {
    let mut story = training();
    for worker in [0, 1] {
        let name = story.job().worker_ref(WorkerId(worker)).unwrap();
        story.ok(ended(name));
    }
    for life in 0..4 {
        assert_eq!(hopeless(story.job()), None, "after {life} lives");
        story.ok(replace(&story));
        assert_eq!(hopeless(story.job()), None, "they live");
        for worker in [0, 1] {
            let name = story.job().worker_ref(WorkerId(worker)).unwrap();
            story.ok(ended(name));
        }
    }
    let why = hopeless(story.job()).unwrap();
    assert!(
        why.contains("4 times in a row") && why.contains("SIGKILL"),
        "{why}"
    );
}

#[test]
fn nothing_of_this_is_possible_before_its_cluster_version() {
    let mut story = Story::training();
    let needed = Refusal::ClusterVersionNeeded {
        needed: ClusterVersion::ELASTIC,
        committed: ClusterVersion::FIRST,
    };
    story.refused(evict(&story, 1), &needed);
    story.refused(restore(&story, 2, None), &needed);
    story.ok(ended(worker(&story.id, 1, 2)));
    let few = formation(story.job(), 2, 5);
    let refusal = Refusal::WrongMemberCount {
        job: story.id.clone(),
        given: 1,
        wanted: 2,
    };
    story.refused(Command::FormGeneration(few), &refusal);
}

#[test]
fn positions_compare_by_generation_step_and_phase() {
    let position = |generation, step, phase| Position {
        generation: Generation(generation),
        step: StepIndex(step),
        phase,
    };
    let ascending = [
        position(1, 9, Phase::Finish),
        position(2, 3, Phase::Train),
        position(2, 3, Phase::Evaluate),
        position(2, 4, Phase::Train),
    ];
    assert!(ascending.is_sorted_by(|a, b| a < b));
}

#[test]
fn ledger_says_what_counts_and_what_was_done_again() {
    let mut story = training();
    saved(&mut story, 1, 1, 4);
    let by = by(&story.id, 1);
    story.ok(Command::RecordProgress {
        by,
        progress: progress(9),
    });
    story.ok(restore(&story, 2, Some(4)));
    story.ok(Command::FormGeneration(formation(story.job(), 3, 4)));
    let ledger = story.job().ledger();
    assert_eq!((ledger.samples, ledger.reached), (640, StepIndex(4)));
    let point = &ledger.generations[1];
    assert_eq!(point.reached, Some(StepIndex(9)));
    assert_eq!(point.restored.as_deref(), Some("no worker is left"));
}

#[test]
fn epoch_that_is_reported_twice_is_reported_alike() {
    let mut story = training();
    let by = by(&story.id, 1);
    let evaluated = |samples| Command::RecordEvaluation {
        by: by.clone(),
        evaluation: Evaluation {
            epoch: Some(epoch_sums(samples)),
            ..evaluation(10, 91)
        },
    };
    story.ok(evaluated(640));
    assert_eq!(story.ok(evaluated(640)), Outcome::Unchanged);
    let differs = Refusal::EpochDiffers {
        step: StepIndex(10),
        given: epoch_sums(641),
        recorded: epoch_sums(640),
    };
    story.refused(evaluated(641), &differs);
}

#[test]
fn checkpoint_that_is_not_kept_is_deleted_by_whoever_looks_after_them() {
    let mut story = training();
    saved(&mut story, 1, 1, 4);
    saved(&mut story, 1, 1, 8);
    let job = story.id.clone();
    let release = |step| Command::ReleaseCheckpoint {
        job: job.clone(),
        step: StepIndex(step),
    };
    let newest = Refusal::NewestCheckpoint {
        job: job.clone(),
        step: StepIndex(8),
    };
    story.refused(release(8), &newest);
    story.ok(release(4));
    assert_eq!(story.job().checkpoints.len(), 1);
    let owed = |story: &Story, worker: u32| {
        let worker = story.job().worker_ref(WorkerId(worker)).unwrap();
        let owed = owed_to(&story.cluster, &worker);
        let mut owed = owed.into_iter().filter_map(|owed| match owed {
            Owed::DeleteCheckpoint(checkpoint) => Some(checkpoint.key.step.0),
            Owed::Go { .. } | Owed::WriteManifest(_) | Owed::Finish { .. } => None,
        });
        owed.next()
    };
    assert_eq!((owed(&story, 0), owed(&story, 1)), (Some(4), None));
    story.ok(ended(worker(&job, 0, 1)));
    assert_eq!(owed(&story, 1), Some(4));
    let deleted = Command::CheckpointDeleted {
        worker: worker(&job, 1, 2),
        generation: Generation(1),
        step: StepIndex(4),
    };
    assert_eq!(story.ok(deleted.clone()), Outcome::Done);
    assert_eq!(story.ok(deleted), Outcome::Unchanged);
    assert_eq!(owed(&story, 1), None);
}

#[test]
fn evaluation_that_is_late_takes_its_place_before_newer_ones() {
    let mut story = training();
    story.ok(Command::GenerationStarted {
        by: by(&story.id, 1),
        start: None,
    });
    for step in [8, 4] {
        let by = by(&story.id, 1);
        let evaluation = evaluation(step, 1);
        story.ok(Command::RecordEvaluation { by, evaluation });
    }
    let steps: Vec<u64> = story
        .job()
        .evaluations
        .iter()
        .map(|one| one.step.0)
        .collect();
    assert_eq!(steps, [4, 8]);
}
