//! Tests of switching to a new group between two steps. The next group is built before training
//! starts, so that the job can't finish in the meantime.

use convoy_common::ids::{Generation, Phase};
use convoy_membership::Input;

use super::job::{Job, JobResult, PlannedGroup, STEPS_PER_EPOCH, Worker};
use super::{EARLY_STEP, baseline};
use crate::training_thread::Event;

/// Connects a group of `workers` and starts `joiners` more. Then builds a next group of `members`,
/// which are indexes into all of them, in rank order.
fn plan_switch(
    workers: usize,
    joiners: usize,
    members: &[usize],
) -> (Job, Vec<Worker>, PlannedGroup) {
    let mut job = Job::new();
    let mut all: Vec<Worker> = (0..workers + joiners)
        .map(|id| job.worker(id as u32))
        .collect();
    job.prepare(&mut all[..workers]);
    let planned = job.plan(&mut all, members);
    (job, all, planned)
}

#[test]
fn joiner_enters_between_two_steps_once_all_members_are_armed() {
    let (mut job, mut workers, planned) = plan_switch(2, 1, &[0, 2, 1]);
    workers[0].arm_switch(planned);
    workers[2].arm_switch(planned);
    job.start_training(&mut workers[..2]);
    workers[0].wait_for_step(EARLY_STEP);
    workers[1].arm_switch(planned);
    let result = job.finish(&mut workers);
    assert_eq!(result, baseline());
    let [first, second, joiner] = [0, 1, 2].map(|worker: usize| workers[worker].entered.clone());
    assert_eq!(first, second);
    let [(Generation(1), start), switched] = first[..] else {
        panic!("{first:?}")
    };
    assert_eq!(start.0, 0);
    assert_eq!(joiner, [switched]);
    let (generation, start) = switched;
    assert_eq!(generation, planned.generation);
    assert!(start.0 > EARLY_STEP, "not while one member did not hold it");
}

#[test]
fn waiting_joiner_reports_no_completed_reductions() {
    let (mut job, mut workers, planned) = plan_switch(2, 1, &[0, 2, 1]);
    workers[2].arm_switch(planned);
    // This must be a single wait: between two, the joiner would look like a stuck member that no
    // one waits for.
    let joiner = workers[2].wait_until_blocked(planned);
    assert_eq!((joiner.reductions, joiner.progress_ticks), (0, 1));
    workers[..2]
        .iter()
        .for_each(|worker| worker.arm_switch(planned));
    job.start_training(&mut workers[..2]);
    assert_eq!(job.finish(&mut workers), baseline());
}

#[test]
fn member_leaves_between_two_steps_and_keeps_its_state() {
    // The remaining members also swap their order.
    let (mut job, mut workers, planned) = plan_switch(3, 0, &[2, 0]);
    workers.iter().for_each(|worker| worker.arm_switch(planned));
    job.start_training(&mut workers);
    let mut leaver = workers.remove(1);
    let position = leaver.wait_until_left(planned);
    assert_eq!((position.generation, position.step.0), (Generation(1), 1));
    assert_eq!(job.finish(&mut workers), baseline());
    let mut leaver = [leaver];
    assert_eq!(job.stop(&mut leaver)[0].position, position);
    job.record_switch(planned);
    // With all others gone, the leaver continues from its own state.
    job.form(&mut leaver);
    assert_eq!(job.finish(&mut leaver), baseline());
}

#[test]
fn group_without_a_successor_checkpoints_its_last_step() {
    let (mut job, mut workers, mut planned) = plan_switch(2, 0, &[]);
    // Also across the end of an epoch.
    for step in 1..=STEPS_PER_EPOCH + 2 {
        workers.iter().for_each(|worker| worker.arm_switch(planned));
        job.start_training(&mut workers);
        for worker in &mut workers {
            let position = worker.wait_until_left(planned);
            assert_eq!((position.step.0, position.phase), (step, Phase::Train));
        }
        job.record_switch(planned);
        let checkpoint = job.checkpoints(&workers).pop().unwrap();
        let manifest = &checkpoint.manifest;
        assert_eq!((manifest.step.0, manifest.is_final), (step, false));
        job.prepare_restored(&mut workers, &checkpoint);
        planned = job.plan(&mut workers, &[]);
    }
    job.start_training(&mut workers);
    assert_eq!(job.finish(&mut workers), baseline());
}

/// Forms a new group from the remaining workers and trains to the end.
fn reform_and_finish(job: &mut Job, workers: &mut [Worker]) -> JobResult {
    job.form(workers);
    job.finish(workers)
}

#[test]
fn joiner_that_dies_before_the_switch_does_not_interrupt_training() {
    let (mut job, mut workers, planned) = plan_switch(2, 1, &[0, 1, 2]);
    workers[0].arm_switch(planned);
    job.start_training(&mut workers[..2]);
    workers.remove(2).kill();
    assert_eq!(job.finish(&mut workers), baseline());
}

#[test]
fn joiner_that_dies_at_the_switch_costs_the_others_no_step() {
    let (mut job, mut workers, planned) = plan_switch(2, 1, &[0, 1, 2]);
    workers.remove(2).kill();
    workers.iter().for_each(|worker| worker.arm_switch(planned));
    job.start_training(&mut workers);
    for worker in &mut workers {
        let event = worker.next_event();
        let Event::Membership(Input::CollectiveFailed { attempt, .. }) = event else {
            panic!("{event:?}")
        };
        assert_eq!(attempt, planned.attempt);
    }
    assert_eq!(reform_and_finish(&mut job, &mut workers), baseline());
}

#[test]
fn stop_ends_a_next_group_that_is_being_built() {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.form(&mut workers[..2]);
    // Worker 0 is not notified, so the others keep waiting for it.
    job.prepare_next(&mut workers, &[0, 1, 2], &[1, 2]);
    assert_eq!(reform_and_finish(&mut job, &mut workers), baseline());
}

#[test]
fn stop_cancels_a_switch_that_is_armed_or_in_progress() {
    for all_armed in [false, true] {
        let (mut job, mut workers, planned) = plan_switch(2, 1, &[2, 0, 1]);
        workers[0].arm_switch(planned);
        if all_armed {
            // The group switches and then waits for the joiner, which is never armed.
            workers[1].arm_switch(planned);
        }
        job.start_training(&mut workers[..2]);
        workers[0].wait_for_step(1);
        assert_eq!(reform_and_finish(&mut job, &mut workers), baseline());
    }
}
