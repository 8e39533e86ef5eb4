use std::num::{NonZeroU32, NonZeroU64};

use super::*;

const COURSE: JobTimeline = JobTimeline {
    steps_per_epoch: 10,
    epochs: 3,
    checkpoint_every_epochs: 2,
    checkpoint_every_steps: None,
    patience: None,
};

/// Where a generation begins.
fn from(course: JobTimeline, step: u64, phase: Phase) -> Agenda {
    let mut agenda = Agenda::new(course);
    let place = Place {
        step: StepIndex(step),
        phase,
        generation_start: StepIndex(0),
    };
    agenda.hold(Generation(1), place);
    agenda.begin(Generation(2));
    agenda
}

/// Does the next thing; so many members are writing a checkpoint meanwhile.
fn work(agenda: &mut Agenda, task: Task, writers: u64) {
    match task {
        Task::Step { .. } => agenda.stepped(writers),
        Task::Save(_) => agenda.saved(),
        Task::Evaluate { .. } => agenda.evaluated(BestEvaluation::default()),
        Task::Switch | Task::Nothing => {}
    }
}

/// Everything up to the end of the job but steps, each with the steps before it.
fn all_from(mut agenda: Agenda) -> Vec<(u64, &'static str)> {
    let mut done = Vec::new();
    loop {
        let task = agenda.next_task(None);
        let step = agenda.position().step.0;
        match task {
            Task::Step { epoch } => assert_eq!(u64::from(epoch.0), step / 10),
            Task::Save(due) => {
                assert_eq!(u64::from(due.epochs.0), step / 10);
                done.push((step, if due.is_final { "save the end" } else { "save" }));
            }
            Task::Evaluate { epoch } => {
                assert_eq!(u64::from(epoch.0) + 1, step / 10);
                done.push((step, "evaluate"));
            }
            Task::Switch => panic!("nobody holds another generation"),
            Task::Nothing => {
                assert_eq!((step, agenda.position().phase), (30, Phase::Finish));
                return done;
            }
        }
        work(&mut agenda, task, 0);
    }
}

#[test]
fn epochs_are_saved_if_that_is_due_and_then_evaluated() {
    let expected = [
        (10, "evaluate"),
        (20, "save"),
        (20, "evaluate"),
        (30, "save the end"),
        (30, "evaluate"),
    ];
    assert_eq!(all_from(from(COURSE, 0, Phase::Train)), expected);
    assert_eq!(all_from(from(COURSE, 13, Phase::Train)), expected[1..]);
    let unevaluated = from(COURSE, 20, Phase::Evaluate);
    assert_eq!(all_from(unevaluated), expected[1..]);
    assert_eq!(all_from(from(COURSE, 20, Phase::Train)), expected[3..]);
}

#[test]
fn after_the_last_evaluation_only_the_final_checkpoint_is_left() {
    let left = all_from(from(COURSE, 30, Phase::Finish));
    assert_eq!(left, [(30, "save the end")]);
}

#[test]
fn checkpoint_within_an_epoch_is_that_of_the_generation_that_made_the_step() {
    let course = JobTimeline {
        checkpoint_every_steps: NonZeroU64::new(4),
        ..COURSE
    };
    let saved = |step| {
        let mut all = all_from(from(course, step, Phase::Train));
        all.retain(|(_, what)| *what != "evaluate");
        all.into_iter().map(|(step, _)| step).collect::<Vec<_>>()
    };
    assert_eq!(saved(0), [4, 8, 12, 16, 20, 24, 28, 30]);
    assert_eq!(saved(12), [16, 20, 24, 28, 30]);
    assert_eq!(saved(15), [16, 20, 24, 28, 30]);
}

#[test]
fn checkpoint_is_left_out_while_somebody_writes_and_the_final_one_is_not() {
    let is_left_out = |step: u64| {
        let mut agenda = from(COURSE, step - 1, Phase::Train);
        agenda.stepped(1);
        let Task::Save(due) = agenda.next_task(None) else {
            panic!("no checkpoint is due after {step} steps");
        };
        due.is_left_out()
    };
    assert!(is_left_out(20));
    assert!(!is_left_out(30));
}

#[test]
fn job_that_may_end_early_saves_what_it_has_evaluated() {
    let course = JobTimeline {
        checkpoint_every_epochs: 1,
        patience: NonZeroU32::new(1),
        ..COURSE
    };
    for successor in [None, Some(Successor::Nobody)] {
        let mut agenda = from(course, 9, Phase::Train);
        agenda.stepped(0);
        let evaluation = agenda.next_task(successor);
        assert!(
            matches!(evaluation, Task::Evaluate { .. }),
            "{evaluation:?}"
        );
        let best = BestEvaluation {
            score: 7,
            evaluations_since: 1,
        };
        agenda.evaluated(best);
        let Task::Save(due) = agenda.next_task(successor) else {
            panic!("{:?}", agenda.next_task(successor));
        };
        assert!(due.is_final && due.position.step == StepIndex(10));
        agenda.saved();
        assert_eq!(agenda.next_task(successor), Task::Nothing);
    }
}

#[test]
fn group_switches_before_its_next_step_and_after_all_that_is_due() {
    let mut agenda = from(COURSE, 19, Phase::Train);
    agenda.stepped(0);
    let mut done = Vec::new();
    while done.last() != Some(&Task::Switch) {
        let task = agenda.next_task(Some(Successor::Group));
        work(&mut agenda, task, 0);
        done.push(task);
    }
    let [Task::Save(_), Task::Evaluate { .. }, Task::Switch] = done[..] else {
        panic!("{done:?}");
    };
}

#[test]
fn group_that_nobody_follows_leaves_a_checkpoint_whoever_writes_another() {
    let mut agenda = from(COURSE, 4, Phase::Train);
    agenda.stepped(2);
    assert_eq!(agenda.next_task(Some(Successor::Group)), Task::Switch);
    let Task::Save(due) = agenda.next_task(Some(Successor::Nobody)) else {
        panic!("{:?}", agenda.next_task(Some(Successor::Nobody)));
    };
    assert!(!due.is_left_out() && !due.is_final);
    agenda.saved();
    assert_eq!(agenda.next_task(Some(Successor::Nobody)), Task::Switch);
}

#[test]
fn job_that_goes_back_to_an_epochs_end_evaluates_it_unless_that_was_done() {
    let restored = |samples| {
        let mut agenda = from(COURSE, 25, Phase::Train);
        agenda.restore(
            Generation(3),
            StepIndex(20),
            samples,
            BestEvaluation::default(),
        );
        assert_eq!(agenda.place().generation_start, StepIndex(20));
        agenda.position().phase
    };
    assert_eq!(restored(70), Phase::Evaluate);
    assert_eq!(restored(0), Phase::Train);
}

#[test]
fn evaluation_is_past_once_the_epoch_is_left_behind() {
    let is_past = |step, phase| from(COURSE, step, phase).is_past(StepIndex(20));
    assert!(!is_past(19, Phase::Train) && !is_past(20, Phase::Evaluate));
    assert!(is_past(20, Phase::Train) && is_past(21, Phase::Train));
}

#[test]
fn group_switches_once_every_member_holds_the_next_generation() {
    let own = Generation(7);
    assert!(all_hold(own, 21, 3));
    assert!(!all_hold(own, 14, 3), "one does not yet");
    assert!(!all_hold(Generation(0), 14, 3), "this one does not");
    assert!(!all_hold(Generation(0), 0, 3), "nobody does");
}
