//! Generations that follow on a running one without anyone stopping, and machines that everyone leaves.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, Rank, StepIndex, WorkerId, WorkerRef};

use super::fixtures::*;
use crate::Refusal;
use crate::actions::{Owed, owed_to};
use crate::command::{Command, Fence, Formation, Outcome, PlannedFormation};
use crate::crew::Crew;
use crate::membership::{Candidate, Past, Planning, successors};
use crate::records::Member;
use crate::scheduler::WaitReason;
use crate::time::Moment;
use crate::version::ClusterVersion;

/// Generation 1 trains with these of three workers, of which 0 and 1 run on node `a`, 2 on node `b`.
fn training(members: &[u32]) -> Story {
    let mut story = Story::submitted();
    story.ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    story.ok(register("b", 1, 1));
    story.ok(submit(2, 3));
    story.id = job("digits-2");
    story.ok(place(&story.id.clone(), &[("a", 0), ("a", 1), ("b", 0)]));
    let first = Formation {
        members: these(&story, members),
        ..formation(story.job(), 1, 0)
    };
    story.ok(Command::FormGeneration(first));
    let by = fence(&story, members[0], 1, 1);
    story.ok(Command::GenerationStarted { by, start: None });
    story
}

fn life(story: &Story, index: u32) -> WorkerRef {
    story.job().worker_ref(WorkerId(index)).unwrap()
}

fn candidates(story: &Story, workers: &[u32]) -> BTreeMap<WorkerId, Candidate> {
    let candidate = |index: &u32| {
        let candidate = Candidate {
            worker: life(story, *index),
            node: node("a"),
            data_address: format!("127.0.0.1:{}", 9_000 + index),
            build: "0.1.0".to_owned(),
            numerics: None,
            shard_us: 0,
        };
        (WorkerId(*index), candidate)
    };
    workers.iter().map(candidate).collect()
}

/// These workers by rank.
fn these(story: &Story, workers: &[u32]) -> Vec<Member> {
    planning(story, 9, workers).succession().members.clone()
}

fn planning(story: &Story, counter: u64, workers: &[u32]) -> Planning {
    let next = candidates(story, workers);
    Planning::begin(attempt(counter), story.job(), &next, Moment::from_ms(0))
}

fn plan(story: &Story, counter: u64, workers: &[u32]) -> Command {
    Command::PlanGeneration(PlannedFormation {
        job: story.id.clone(),
        current: story.job().current_generation(),
        attempt: attempt(counter),
        members: these(story, workers),
        numerics: None,
    })
}

fn fence(story: &Story, index: u32, generation: u64, counter: u64) -> Fence {
    Fence {
        worker: life(story, index),
        generation: Generation(generation),
        attempt: attempt(counter),
    }
}

fn began(story: &Story, index: u32, generation: u64, counter: u64, step: u64) -> Command {
    Command::GenerationStarted {
        by: fence(story, index, generation, counter),
        start: Some(StepIndex(step)),
    }
}

fn goes(story: &Story, index: u32) -> Vec<u64> {
    let owed = owed_to(&story.cluster, &life(story, index));
    let goes = owed.into_iter().filter_map(|owed| match owed {
        Owed::Go { generation, .. } => Some(generation.0),
        Owed::WriteManifest(_) | Owed::DeleteCheckpoint(_) | Owed::Finish { .. } => None,
    });
    goes.collect()
}

fn history(story: &Story) -> Vec<(u64, u64)> {
    let parts = story.job().history();
    parts
        .map(|part| (part.generation.number.0, part.generation.start.0))
        .collect()
}

/// Everybody who may work is there.
fn next(story: &Story, leaving: &[u32]) -> Option<Vec<u32>> {
    let crew = Crew::of(story.job(), |_| true);
    let next = successors(story.job(), &crew, |worker| {
        leaving.contains(&worker.worker.0)
    })?;
    Some(next.iter().map(|worker| worker.worker.0).collect())
}

#[test]
fn planned_generation_is_history_once_a_member_tells_where_it_began() {
    let mut story = training(&[0, 1]);
    assert_eq!(
        story.ok(plan(&story, 2, &[0, 1, 2])),
        Outcome::Planned(Generation(2))
    );
    assert_eq!(story.job().current_generation(), Generation(1));
    assert_eq!(
        [0, 1, 2].map(|index| goes(&story, index)),
        [vec![1, 2], vec![1, 2], vec![2]]
    );
    let evaluated = |story: &Story, index, generation, counter, step| Command::RecordEvaluation {
        by: fence(story, index, generation, counter),
        evaluation: evaluation(step, 50),
    };
    let early = Refusal::StaleGeneration {
        job: story.id.clone(),
        given: Generation(2),
        current: Generation(1),
    };
    story.refused(evaluated(&story, 2, 2, 2, 9), &early);
    assert_eq!(story.ok(began(&story, 2, 2, 2, 7)), Outcome::Done);
    assert_eq!(story.ok(began(&story, 0, 2, 2, 7)), Outcome::Unchanged);
    assert_eq!(history(&story), [(2, 7), (1, 0)]);
    assert_eq!(goes(&story, 0), [2]);
    // What the first generation was worth is told a moment after the switch.
    story.ok(evaluated(&story, 0, 1, 1, 6));
    story.refused(
        evaluated(&story, 0, 1, 1, 8),
        &Refusal::StaleGeneration {
            job: story.id.clone(),
            given: Generation(1),
            current: Generation(2),
        },
    );
}

#[test]
fn second_plan_an_old_attempt_and_a_plan_that_nobody_runs_are_refused() {
    let mut story = training(&[0, 1]);
    story.refused(
        plan(&story, 1, &[0]),
        &Refusal::StaleAttempt {
            job: story.id.clone(),
            given: attempt(1),
            newest: attempt(1),
        },
    );
    story.ok(plan(&story, 2, &[0]));
    story.refused(
        plan(&story, 3, &[1]),
        &Refusal::PlannedAlready {
            job: story.id.clone(),
            planned: Generation(2),
        },
    );
    story.ok(Command::FormGeneration(formation(story.job(), 4, 5)));
    story.refused(
        plan(&story, 5, &[1]),
        &Refusal::NotStarted {
            job: story.id.clone(),
            generation: Generation(3),
        },
    );
}

#[test]
fn generation_that_never_began_keeps_its_number() {
    let mut story = training(&[0, 1]);
    story.ok(plan(&story, 2, &[0, 1, 2]));
    let formed = story.ok(Command::FormGeneration(formation(story.job(), 3, 5)));
    assert_eq!(formed, Outcome::Formed(Generation(3)));
    assert_eq!(history(&story), [(3, 5), (1, 0)]);
    story.refused(
        began(&story, 0, 2, 2, 4),
        &Refusal::StaleGeneration {
            job: story.id.clone(),
            given: Generation(2),
            current: Generation(3),
        },
    );
}

#[test]
fn switch_that_nobody_told_of_is_known_from_who_holds_its_state() {
    let mut story = training(&[0, 1]);
    story.ok(plan(&story, 2, &[0, 1, 2]));
    // Worker 1 went over after 7 steps and made two more; worker 0 did not get that far.
    let mut ahead = worker_state(9);
    ahead.position.generation = Generation(2);
    ahead.generation_start = StepIndex(7);
    let mut behind = worker_state(7);
    behind.position.generation = Generation(1);
    let start = Past::of(story.job())
        .start(&[(Rank(0), &behind), (Rank(1), &ahead)])
        .unwrap();
    assert_eq!(
        (start.parent, start.parent_start, start.step),
        (Generation(2), Some(StepIndex(7)), StepIndex(9))
    );
    let formation = Formation {
        parent: start.parent,
        parent_start: start.parent_start,
        current: Some(Generation(1)),
        ..formation(story.job(), 3, 9)
    };
    let too_early = Formation {
        start: StepIndex(6),
        ..formation.clone()
    };
    story.refused(
        Command::FormGeneration(too_early),
        &Refusal::StartBeforeParent {
            job: story.id.clone(),
            given: StepIndex(6),
            parent_start: StepIndex(7),
        },
    );
    story.ok(Command::FormGeneration(formation));
    assert_eq!(history(&story), [(3, 9), (2, 7), (1, 0)]);
}

#[test]
fn end_of_the_job_is_the_end_of_what_is_planned() {
    let mut story = training(&[0, 1]);
    story.ok(plan(&story, 2, &[0, 1, 2]));
    story.ok(Command::CancelJob {
        job: story.id.clone(),
        reason: "no more".to_owned(),
    });
    assert_eq!(story.job().planned, None);
    let newcomer = owed_to(&story.cluster, &life(&story, 2));
    assert!(
        matches!(newcomer[..], [Owed::Finish { .. }]),
        "{newcomer:?}"
    );
}

#[test]
fn job_that_everyone_left_goes_on_from_the_checkpoint_of_that_step_without_going_back() {
    let mut story = training(&[0, 1]);
    story.ok(plan(&story, 2, &[]));
    // Whoever left tells it as well.
    story.ok(began(&story, 1, 2, 2, 7));
    assert!(story.job().is_vacant() && !story.job().is_saved());
    assert_eq!(
        reason(&story.cluster, &story.id),
        "all workers leave after step 7, and save the job's state first"
    );
    let crew = Crew::of(story.job(), |worker| worker.worker.0 != 1);
    assert_eq!(crew.absent, [WorkerId(1)], "it still saves the state");
    let key = checkpoint(7, false);
    story.ok(Command::CommitCheckpoint {
        worker: life(&story, 0),
        key,
        slices: vec![slice(0, 5), slice(1, 5)],
    });
    let owed = owed_to(&story.cluster, &life(&story, 0));
    assert!(matches!(owed[..], [Owed::WriteManifest(_)]), "{owed:?}");
    let by = fence(&story, 0, 1, 1);
    let step = StepIndex(7);
    story.ok(Command::ManifestWritten { by, step });
    assert!(story.job().is_saved());
    let fresh = worker_state(0);
    let start = Past::of(story.job()).start(&[(Rank(0), &fresh)]).unwrap();
    assert_eq!((start.parent, start.step), (Generation(2), StepIndex(7)));
    assert!(start.source.unwrap().restore.is_some());
}

#[test]
fn who_is_next_follows_from_who_came_and_whose_machine_drains() {
    let story = training(&[0, 1]);
    assert_eq!(next(&story, &[]), Some(vec![0, 1, 2]), "2 came");
    assert_eq!(next(&story, &[2]), None, "it is about to go");
    assert_eq!(next(&story, &[1]), Some(vec![0, 2]));
    assert_eq!(
        next(&story, &[0, 1]),
        Some(vec![0, 1, 2]),
        "2 takes the state over first"
    );
    assert_eq!(next(&story, &[0, 1, 2]), Some(vec![]));
    let complete = training(&[0, 1, 2]);
    assert_eq!(next(&complete, &[]), None);
    assert_eq!(next(&complete, &[0, 1]), Some(vec![2]));
}

#[test]
fn plan_is_proposed_once_the_members_of_both_generations_are_ready() {
    let story = training(&[0, 1]);
    let mut planning = planning(&story, 2, &[1, 2]);
    let succession = planning.succession();
    assert_eq!(
        (succession.source, &succession.receivers[..]),
        (Rank(0), &[Rank(1)][..])
    );
    let late: Vec<&WorkerRef> = planning.late_newcomers().collect();
    assert_eq!(late, [&life(&story, 2)]);
    planning.ready(&life(&story, 0), attempt(1)).unwrap_err();
    for (index, is_last) in [(0, false), (2, false), (2, false), (1, true), (1, false)] {
        let command = planning.ready(&life(&story, index), attempt(2)).unwrap();
        assert_eq!(command.is_some(), is_last, "worker {index}");
    }
}

#[test]
fn only_newcomers_are_to_blame_for_a_plan_that_fails() {
    let story = training(&[0, 1]);
    let planning = planning(&story, 2, &[0, 1, 2]);
    let accused = |by, rank| {
        let accused = planning.accused(&life(&story, by), &[Rank(rank)]);
        let ids: BTreeSet<u32> = accused.iter().map(|worker| worker.worker.0).collect();
        ids.into_iter().collect::<Vec<u32>>()
    };
    assert_eq!(accused(0, 2), [2]);
    assert_eq!(accused(2, 0), [2]);
    assert!(accused(0, 1).is_empty());
}

#[test]
fn node_that_drains_takes_no_workers_until_that_is_undone() {
    let mut story = Story::submitted();
    story.ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    let drain = |reason: Option<&str>| Command::DrainNode {
        node: node("a"),
        reason: reason.map(str::to_owned),
    };
    story.ok(drain(Some("new disks")));
    let Decision::Wait(Some(reason @ WaitReason::Draining { .. })) =
        decide(&story.cluster, story.job())
    else {
        panic!("nothing takes workers");
    };
    assert_eq!(
        reason.to_string(),
        "waits for 2 worker slots: 2 wanted, no node takes workers; node a drains: new disks"
    );
    let refusal = Refusal::NodeDrains {
        node: node("a"),
        reason: "new disks".to_owned(),
    };
    story.refused(place(&story.id.clone(), &[("a", 0), ("a", 1)]), &refusal);
    // Another agent changes nothing about what someone wanted.
    story.ok(register("a", 2, 2));
    assert!(!story.cluster.node(&node("a")).unwrap().takes_workers());
    story.ok(drain(None));
    assert_eq!(story.ok(drain(None)), Outcome::Unchanged);
    assert!(matches!(
        decide(&story.cluster, story.job()),
        Decision::Place(_)
    ));
}

#[test]
fn node_whose_agent_leaves_takes_workers_again_with_its_next_life() {
    let mut story = training(&[0, 1]);
    story.ok(Command::AgentLeaves {
        agent: agent("a", 1),
        reason: "its agent received SIGTERM".to_owned(),
    });
    // It comes back in another session, and still leaves.
    story.ok(register("a", 1, 2));
    let worker = life(&story, 1);
    assert!(story.cluster.why_leaves(&worker).is_some());
    story.ok(Command::EvictWorker {
        worker: worker.clone(),
        reason: "its node drains".to_owned(),
    });
    story.ok(ended(worker));
    assert!(replacements(&story.cluster, story.job()).is_empty());
    story.ok(register("a", 2, 2));
    assert!(story.cluster.node(&node("a")).unwrap().takes_workers());
}

#[test]
fn drained_worker_that_never_was_a_member_is_no_failed_start() {
    let mut story = training(&[0, 1]);
    let failed = |story: &mut Story| {
        let evict = Command::EvictWorker {
            worker: life(story, 2),
            reason: "gone".to_owned(),
        };
        story.ok(evict);
        story.job().failed_starts_after(WorkerId(2))
    };
    story.ok(Command::DrainNode {
        node: node("b"),
        reason: Some("new disks".to_owned()),
    });
    assert_eq!(failed(&mut story), 0);
    let mut story = training(&[0, 1]);
    assert_eq!(failed(&mut story), 1);
}
