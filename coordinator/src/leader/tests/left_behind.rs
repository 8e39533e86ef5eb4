//! Stories of jobs that would have waited for ever, or lost something, because of what somebody had left behind.

use convoy_common::ids::{Attempt, Generation, Phase, Position, Rank, StepIndex, WorkerId};
use convoy_consensus::ProposalError;
use convoy_state_machine::Command;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::limits::MAX_MEMBERSHIPS;
use convoy_state_machine::records::Evaluation;

use super::scene::{Scene, checkpoint, job_id, killed, position};
use crate::command_log::{InMemoryLog, LogEvent, ProposalId};
use crate::leader::{Event, WorkerDirective, WorkerReport};

fn evaluated(scene: &mut Scene<InMemoryLog>, generation: u64, step: u64) -> usize {
    let evaluation = Evaluation {
        step: StepIndex(step),
        samples: 4,
        correct: 3,
        loss: 0.5,
        epoch: None,
        validation: None,
        metrics: Vec::new(),
        score: None,
        without_accuracy: false,
        ranking: None,
        skipped_samples: None,
    };
    let report = WorkerReport::Evaluated {
        generation: Generation(generation),
        evaluation,
        classes: Vec::new(),
    };
    scene.report(0, report);
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    job.evaluations.len()
}

/// Both members wrote their slices of the checkpoint after so many steps of generation 1.
fn written(scene: &mut Scene<InMemoryLog>, step: u64) {
    let key = checkpoint((Generation(1), scene.attempt), step, false);
    for index in [0, 1] {
        scene.slice_written((index, Rank(index)), key.clone(), 4);
    }
}

/// After which steps there are evaluations and checkpoints.
fn results(scene: &Scene<InMemoryLog>) -> (Vec<StepIndex>, Vec<StepIndex>) {
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    let evaluated = job.evaluations.iter().map(|known| known.step);
    let saved = job.checkpoints.iter().map(|known| known.key.step);
    (evaluated.collect(), saved.collect())
}

/// The leader hears that the log takes none of these for now.
fn put_off(scene: &mut Scene<InMemoryLog>, proposals: Vec<ProposalId>) {
    let rejected = |proposal| LogEvent::Rejected(proposal, ProposalError::LeaderNotReady);
    scene.handle(Event::Log(proposals.into_iter().map(rejected).collect()));
}

/// The group breaks and forms the next generation, of which nobody says yet that it began.
fn forms_from(scene: &mut Scene<InMemoryLog>, stand: Position) {
    scene.report(0, super::broken(scene.attempt));
    let attempt = scene.stop_attempt(0);
    for index in [0, 1] {
        scene.stopped_at(index, attempt, stand);
    }
    scene.ready(0, attempt);
    scene.ready(1, attempt);
    scene.attempt = attempt;
}

#[test]
fn members_that_were_stopped_by_a_leader_who_is_gone_are_formed_anew() {
    let mut scene = Scene::training();
    let of_another_leader = Attempt {
        term: scene.attempt.term,
        counter: scene.attempt.counter + 7,
    };
    scene.stopped_at(0, of_another_leader, position(1, 5, Phase::Train));
    scene.re_form(&[
        (0, position(1, 5, Phase::Train)),
        (1, position(1, 5, Phase::Train)),
    ]);
    assert_eq!(scene.generation().start, StepIndex(5));
}

#[test]
fn what_a_member_says_again_of_its_own_generation_disturbs_nobody() {
    let mut scene = Scene::training();
    let attempt = scene.attempt;
    scene.ready(0, attempt);
    scene.pass_ms(1_000, &[0, 1]);
    assert!(scene.read_all(0).is_empty());
}

#[test]
fn members_that_were_stopped_go_on_when_the_one_they_were_stopped_for_is_gone() {
    let mut scene = Scene::training();
    let attempt = scene.attempt;
    scene.report(0, super::broken(attempt));
    let first = scene.stop_attempt(0);
    scene.stopped_at(0, first, position(1, 5, Phase::Train));
    scene.stopped_at(1, first, position(1, 5, Phase::Train));
    scene.detach(1, "its connection broke");
    scene.attach(1);
    let told = scene.read_all(0);
    assert!(
        matches!(told.last(), Some(WorkerDirective::Stop { attempt }) if *attempt > first),
        "{told:?}"
    );
}

#[test]
fn job_whose_workers_died_after_the_last_step_gets_others_to_end_it() {
    let mut scene = Scene::training();
    scene.read_agent();
    for worker in 0..2 {
        let report = WorkerReport::Trained {
            generation: Generation(1),
            position: position(1, 2, Phase::Finish),
        };
        scene.report(worker, report);
    }
    let how = killed().description;
    scene.dies(0, &how);
    scene.dies(1, &how);
    scene.next_life(0);
}

#[test]
fn job_does_not_end_before_its_last_evaluation_is_recorded() {
    let mut scene = Scene::training();
    scene.all_work_done(Generation(1));
    scene.pass_ms(1_000, &[0, 1]);
    let finished = JobPhase::Finished {
        evaluation: Some(StepIndex(2)),
        checkpoint: StepIndex(2),
    };
    assert_eq!(scene.phase(), finished);
}

#[test]
fn evaluation_does_not_overtake_the_one_before_it() {
    let mut scene = Scene::training();
    scene.leader.proposals.log.is_held = true;
    evaluated(&mut scene, 1, 2);
    let (first, _) = scene.leader.proposals.pending().last_key_value().unwrap();
    let first = *first;
    put_off(&mut scene, vec![first]);
    evaluated(&mut scene, 1, 4);
    let waiting = scene.leader.proposals.pending().values();
    let commands: Vec<_> = waiting.filter_map(|one| one.command.as_ref()).collect();
    let is_evaluation = |command: &Command| matches!(command, Command::RecordEvaluation { .. });
    assert!(
        !commands.iter().any(|one| is_evaluation(&one.command)),
        "{commands:?}"
    );
}

#[test]
fn checkpoint_does_not_overtake_the_evaluations_before_it() {
    let mut scene = Scene::training();
    scene.leader.proposals.log.is_held = true;
    evaluated(&mut scene, 1, 2);
    // The log refuses this one, and takes everything again before that is heard.
    let refused = scene.leader.proposals.pending().keys().copied().collect();
    scene.leader.proposals.log.lose_all();
    evaluated(&mut scene, 1, 4);
    written(&mut scene, 6);
    assert_eq!(results(&scene), (vec![], vec![]));
    put_off(&mut scene, refused);
    scene.pass_ms(100, &[0, 1]);
    let steps = [2, 4].map(StepIndex);
    assert_eq!(results(&scene), (steps.to_vec(), vec![StepIndex(6)]));
}

#[test]
fn checkpoint_waits_for_no_evaluation_after_it() {
    let mut scene = Scene::training();
    scene.leader.proposals.log.is_held = true;
    evaluated(&mut scene, 1, 4);
    scene.leader.proposals.log.lose_all();
    written(&mut scene, 2);
    assert_eq!(results(&scene), (vec![], vec![StepIndex(2)]));
}

#[test]
fn results_of_a_generation_whose_members_are_forgotten_fail_no_job() {
    let mut scene = Scene::training();
    let key = checkpoint((Generation(1), scene.attempt), 4, false);
    for _ in 0..=MAX_MEMBERSHIPS {
        scene.pass_ms(60_000, &[0, 1]);
        scene.report(0, super::broken(scene.attempt));
        let Generation(number) = scene.generation().number;
        let stand = position(number, 4 + number, Phase::Train);
        scene.re_form(&[(0, stand), (1, stand)]);
    }
    scene.slice_written((0, Rank(0)), key, 4);
    assert_eq!(evaluated(&mut scene, 1, 4), 0);
    assert_eq!(scene.phase(), JobPhase::Training);
}

#[test]
fn what_a_dead_worker_evaluated_does_not_overtake_the_start_of_its_generation() {
    let mut scene = Scene::training();
    forms_from(&mut scene, position(1, 5, Phase::Train));
    scene.leader.proposals.log.is_held = true;
    evaluated(&mut scene, 2, 6);
    evaluated(&mut scene, 2, 8);
    let waiting = scene.leader.proposals.pending().keys().copied().collect();
    put_off(&mut scene, waiting);
    scene.buried(0, &killed().description);
    scene.pass_ms(100, &[1]);
    let waiting = scene.leader.proposals.pending().values();
    let mut commands = waiting.filter_map(|one| Some(&one.command.as_ref()?.command));
    let first = commands.find(|command| {
        matches!(
            command,
            Command::GenerationStarted { .. } | Command::RecordEvaluation { .. }
        )
    });
    assert!(
        matches!(first, Some(Command::GenerationStarted { .. })),
        "{first:?}"
    );
}

#[test]
fn what_a_worker_evaluated_is_recorded_before_its_end_is() {
    let mut scene = Scene::training();
    scene.leader.proposals.log.is_held = true;
    evaluated(&mut scene, 1, 2);
    evaluated(&mut scene, 1, 4);
    scene.buried(0, &killed().description);
    let waiting = scene.leader.proposals.pending().values();
    let commands = waiting.filter_map(|one| Some(&one.command.as_ref()?.command));
    let told: Vec<Option<StepIndex>> = commands
        .map(|command| {
            let Command::RecordEvaluation { evaluation, .. } = command else {
                return None;
            };
            Some(evaluation.step)
        })
        .collect();
    assert!(
        told.ends_with(&[Some(StepIndex(2)), Some(StepIndex(4)), None]),
        "{told:?}"
    );
}

#[test]
fn job_that_went_back_records_its_evaluations_again_at_once() {
    let mut scene = Scene::training();
    scene.read_agent();
    assert_eq!(evaluated(&mut scene, 1, 2), 1);
    let how = killed().description;
    scene.dies(0, &how);
    scene.dies(1, &how);
    scene.next_life(0);
    scene.next_life_again(1);
    scene.attach(0);
    scene.attach(1);
    let beginning = position(0, 0, Phase::Train);
    let attempt = scene.stop_attempt(0);
    scene.stopped_at(0, attempt, beginning);
    scene.stopped_at(1, attempt, beginning);
    assert!(scene.generation().restored.is_some());
    scene.re_form(&[(0, beginning), (1, beginning)]);
    assert_eq!(evaluated(&mut scene, 3, 2), 1);
}

#[test]
fn member_that_trained_for_long_and_connects_anew_is_not_given_up_on() {
    let mut scene = Scene::training();
    scene.pass_ms(130_000, &[0, 1]);
    scene.detach(1, "its connection broke");
    scene.attach(1);
    scene.pass_ms(1_000, &[0, 1]);
    assert_eq!(scene.generation().number, Generation(1));
    assert!(scene.read_all(0).is_empty(), "nobody is stopped");
}

#[test]
fn member_that_is_not_done_long_after_the_others_is_given_up_on() {
    let mut scene = Scene::training();
    let report = WorkerReport::Trained {
        generation: Generation(1),
        position: position(1, 2, Phase::Finish),
    };
    scene.report(0, report);
    scene.pass_ms(299_000, &[0, 1]);
    assert!(gone(&scene, 1).is_none());
    scene.pass_ms(2_000, &[0, 1]);
    let how = gone(&scene, 1).unwrap();
    assert!(how.contains("after the others"), "{how}");
}

fn gone(scene: &Scene<InMemoryLog>, index: u32) -> Option<String> {
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    job.workers[&WorkerId(index)]
        .exit_reason()
        .map(str::to_owned)
}

#[test]
fn generation_is_recorded_as_begun_before_another_follows_it() {
    let mut scene = Scene::training();
    forms_from(&mut scene, position(1, 5, Phase::Train));
    scene.leader.proposals.log.is_held = true;
    evaluated(&mut scene, 2, 6);
    // The log refuses these, and takes everything again before that is heard.
    let refused = scene.leader.proposals.pending().keys().copied().collect();
    scene.leader.proposals.log.lose_all();
    forms_from(&mut scene, position(2, 8, Phase::Train));
    assert_eq!(scene.generation().number, Generation(3));
    put_off(&mut scene, refused);
    scene.pass_ms(100, &[0, 1]);
    assert_eq!(results(&scene), (vec![StepIndex(6)], vec![]));
    assert_eq!(scene.phase(), JobPhase::Training);
}
