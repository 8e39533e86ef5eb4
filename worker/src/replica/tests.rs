//! Real replicas on their threads, with real rings between them, told by the test what a coordinator would tell them: whatever
//! happens to a job, it ends with the same bytes.

mod gpus;
mod job;
mod switch;

use std::sync::OnceLock;

use convoy_checkpoint::Digest;
use convoy_common::ids::{Phase, Rank, ShardIndex, StepIndex};
use convoy_membership::{Input, StateSource};

use self::job::{CHECKPOINT_EPOCHS, EPOCHS, End, Job, STEPS_PER_EPOCH, Worker};
use super::Event;

/// In the middle of the second epoch.
const EARLY: u64 = STEPS_PER_EPOCH + 2;

/// How the job ends if nothing happens to it.
fn undisturbed() -> End {
    static END: OnceLock<End> = OnceLock::new();
    END.get_or_init(|| alone(Job::new())).clone()
}

fn alone(mut job: Job) -> End {
    let mut workers = vec![job.worker(0)];
    job.form(&mut workers);
    job.finish(&mut workers)
}

/// How it ends if evaluations are cut off again and again, at last by the loss of a member.
fn evaluations_cut_off(mut job: Job) -> End {
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.form(&mut workers);
    for _ in 0..3 {
        workers[0].wait_for_phase(Phase::Evaluate);
        job.form(&mut workers);
    }
    workers[0].wait_for_phase(Phase::Evaluate);
    workers.remove(1).kill();
    job.form(&mut workers);
    job.finish(&mut workers)
}

#[test]
fn job_that_loses_a_member_and_takes_a_newcomer_ends_with_the_same_bytes() {
    let expected = undisturbed();
    for victim in [0, 2] {
        let mut job = Job::new();
        let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
        job.form(&mut workers);
        workers[1].wait_for_step(EARLY);
        let before = workers[1].step();
        workers.remove(victim).kill();
        job.form(&mut workers);
        workers[0].wait_for_step(before + STEPS_PER_EPOCH + 1);
        workers.insert(victim, job.worker(victim as u32));
        let formed = job.form(&mut workers);
        // And whoever was stopped in a step that another one completed.
        assert!(formed.receivers.contains(&Rank(victim as u32)));
        assert_eq!(
            job.finish(&mut workers),
            expected,
            "worker {victim} was lost"
        );
    }
}

#[test]
fn job_that_loses_two_members_at_once_ends_with_the_same_bytes() {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.form(&mut workers);
    workers[0].wait_for_step(EARLY);
    workers.drain(..2).for_each(Worker::kill);
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), undisturbed());
}

#[test]
fn job_whose_members_are_stopped_again_and_again_ends_with_the_same_bytes() {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..2).map(|id| job.worker(id)).collect();
    job.form(&mut workers);
    let mut reached = 0;
    for _ in 0..12 {
        workers[0].wait_for_step(reached + 1);
        reached = job.form(&mut workers).position.step.0;
    }
    // Nobody is told to train: stopped in a group that stands.
    for _ in 0..2 {
        let formed = job.prepare(&mut workers);
        assert!(formed.receivers.is_empty(), "{formed:?}");
    }
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), undisturbed());
}

#[test]
fn epoch_whose_evaluation_was_cut_off_is_evaluated_by_those_who_are_left() {
    assert_eq!(evaluations_cut_off(Job::new()), undisturbed());
}

#[test]
fn member_lost_after_the_last_step_leaves_a_final_checkpoint_of_the_others() {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.form(&mut workers);
    let expected = job.finish(&mut workers);
    workers.remove(0).kill();
    let formed = job.form(&mut workers);
    assert_eq!(formed.position.phase, Phase::Finish);
    assert_eq!(job.finish(&mut workers), expected);
    for worker in &workers {
        let last = worker.slices.last().unwrap();
        assert!(last.is_final && last.attempt == formed.attempt, "{last:?}");
    }
}

#[test]
fn member_that_is_stopped_while_its_group_is_being_built_stands_where_it_stood() {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..2).map(|id| job.worker(id)).collect();
    let worker_state = job.stop(&mut workers);
    // The other one is not told.
    let groups = job.groups(&workers, &worker_state, StateSource::AllMembers);
    workers[0].join(groups[0].clone());
    assert_eq!(job.stop(&mut workers), worker_state);
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), undisturbed());
}

#[test]
fn worker_that_is_told_before_it_has_loaded_answers_once_it_has() {
    let mut job = Job::new();
    let mut workers = vec![job.unloaded_worker(0)];
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), undisturbed());
}

/// A job of three that has ended, its checkpoints and how it ended.
fn ended() -> (Job, Vec<Worker>, End) {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.form(&mut workers);
    let end = job.finish(&mut workers);
    (job, workers, end)
}

#[test]
fn checkpoint_is_taken_up_by_another_number_of_workers() {
    let (mut job, before, expected) = ended();
    let checkpoints = job.checkpoints(&before);
    before.into_iter().for_each(Worker::kill);
    let steps: Vec<u64> = checkpoints.iter().map(|c| c.manifest.step.0).collect();
    let every = u64::from(CHECKPOINT_EPOCHS) * STEPS_PER_EPOCH;
    assert_eq!(steps, [every, u64::from(EPOCHS) * STEPS_PER_EPOCH]);
    for checkpoint in checkpoints {
        let mut workers: Vec<Worker> = (0..2).map(|id| job.worker(id)).collect();
        let formed = job.restore(&mut workers, &checkpoint);
        let step = formed.position.step;
        assert_eq!(step, checkpoint.manifest.step);
        assert_eq!(job.finish(&mut workers), expected.clone().from(step));
        workers.into_iter().for_each(Worker::kill);
    }
}

#[test]
fn checkpoint_that_is_damaged_is_refused_and_the_workers_live_on() {
    let (mut job, mut workers, expected) = ended();
    let mut checkpoint = job.checkpoints(&workers).remove(0);
    let Digest(blake3) = &mut checkpoint.manifest.slices[1].blake3;
    blake3[0] ^= 1;
    let worker_state = job.stop(&mut workers);
    let source = StateSource::Checkpoint {
        source: Rank(0),
        checkpoint: checkpoint.clone(),
    };
    let groups = job.groups(&workers, &worker_state, source);
    for (worker, group) in workers.iter_mut().zip(groups) {
        worker.join(group);
    }
    let Event::Group(Input::RestoreFailed { step, reason, .. }) = workers[0].next() else {
        panic!("the damage is found");
    };
    assert_eq!(step, checkpoint.manifest.step);
    let file = &checkpoint.manifest.slices[1].file;
    assert!(reason.contains(file.as_str()), "{reason}");
    for worker in &mut workers[1..] {
        assert!(matches!(
            worker.next(),
            Event::Group(Input::CollectiveFailed { .. })
        ));
    }
    assert_eq!(job.stop(&mut workers), worker_state);
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), expected);
}

#[test]
fn members_that_make_different_things_of_a_shard_write_nothing_and_tell_what_they_make() {
    let mut job = Job::new();
    let mut workers = vec![
        job.worker(0),
        job.worker_with_spoilt_images(1),
        job.worker(2),
    ];
    job.form(&mut workers);
    for worker in &mut workers {
        let event = worker.next();
        let Event::Group(Input::CollectiveFailed { reason, .. }) = event else {
            panic!("{event:?} instead of a dispute")
        };
        assert!(reason.contains("a data shard of step 3"), "{reason}");
    }
    let worker_state = job.stop(&mut workers);
    assert_eq!(worker_state[0].position.step, StepIndex(3));
    assert!(worker_state.iter().all(|other| *other == worker_state[0]));
    let made: Vec<_> = workers.iter().map(|worker| &worker.computed[0]).collect();
    assert!(
        made.iter()
            .all(|made| (made.shard, made.step) == (ShardIndex(0), StepIndex(3)))
    );
    assert_eq!(made[0].digest, made[2].digest);
    assert_ne!(made[0].digest, made[1].digest);
    let before = [Some(made[0].digest), Some(made[1].digest), None];
    assert_eq!([0, 1, 2].map(|rank| made[rank].before), before);
    assert_eq!(made[0].verified, StepIndex(0));
    let told: Vec<_> = workers.iter().map(|worker| &worker.states[0]).collect();
    assert!(told.iter().all(|held| held.step == StepIndex(2)));
    assert!(
        told.iter()
            .all(|held| held.state_digest == told[0].state_digest)
    );
}

#[test]
fn newcomer_counts_what_the_job_did_before_it_came() {
    let mut job = Job::new();
    let mut workers = vec![job.worker(1)];
    job.form(&mut workers);
    workers[0].wait_for_step(EARLY);
    workers.insert(0, job.worker(0));
    let StepIndex(start) = job.form(&mut workers).position.step;
    workers[0].wait_for_step(start + 1);
    let progress = workers[0].progress();
    let (steps, samples) = (progress.position.step.0, progress.samples);
    let (epochs, within) = (steps / STEPS_PER_EPOCH, steps % STEPS_PER_EPOCH);
    assert_eq!(samples, epochs * 203 + within * 203 / STEPS_PER_EPOCH);
    assert_eq!(progress.skipped, 0);
    job.finish(&mut workers);
}
