//! Runs real training threads over real rings, with the test acting as coordinator.
//! Whatever failures occur, a job must end with bit-identical results.

mod gpus;
mod handover;
mod job;
mod metadata;
mod shortcuts;
mod switch;

use std::sync::OnceLock;

use convoy_checkpoint::Digest;
use convoy_common::ids::{Phase, Rank, ShardIndex, StepIndex};
use convoy_membership::{Input, StateSource};

use self::job::{CHECKPOINT_EPOCHS, EPOCHS, Job, JobResult, STEPS_PER_EPOCH, Worker};
use super::Event;

/// In the middle of the second epoch.
const EARLY_STEP: u64 = STEPS_PER_EPOCH + 2;

/// The result of a run without failures.
fn baseline() -> JobResult {
    static RESULT: OnceLock<JobResult> = OnceLock::new();
    RESULT.get_or_init(|| run_alone(Job::new())).clone()
}

fn run_alone(mut job: Job) -> JobResult {
    let mut workers = vec![job.worker(0)];
    job.form(&mut workers);
    job.finish(&mut workers)
}

/// Interrupts several evaluations, the last one by killing a member.
fn run_with_interrupted_evaluations(mut job: Job) -> JobResult {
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
fn job_that_loses_and_replaces_a_member_ends_with_the_same_bytes() {
    let expected = baseline();
    for victim in [0, 2] {
        let mut job = Job::new();
        let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
        job.form(&mut workers);
        workers[1].wait_for_step(EARLY_STEP);
        let before = workers[1].step();
        workers.remove(victim).kill();
        job.form(&mut workers);
        workers[0].wait_for_step(before + STEPS_PER_EPOCH + 1);
        workers.insert(victim, job.worker(victim as u32));
        let formed = job.form(&mut workers);
        // The receivers may also include a member that was stopped one step behind.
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
    workers[0].wait_for_step(EARLY_STEP);
    workers.drain(..2).for_each(Worker::kill);
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), baseline());
}

#[test]
fn job_that_is_stopped_repeatedly_ends_with_the_same_bytes() {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..2).map(|id| job.worker(id)).collect();
    job.form(&mut workers);
    let mut reached = 0;
    for _ in 0..12 {
        workers[0].wait_for_step(reached + 1);
        reached = job.form(&mut workers).position.step.0;
    }
    // Also stop groups that are connected but not yet training.
    for _ in 0..2 {
        let formed = job.prepare(&mut workers);
        assert!(formed.receivers.is_empty(), "{formed:?}");
    }
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), baseline());
}

#[test]
fn interrupted_evaluation_is_repeated_by_the_survivors() {
    assert_eq!(run_with_interrupted_evaluations(Job::new()), baseline());
}

#[test]
fn survivors_rewrite_the_final_checkpoint_after_a_late_loss() {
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
fn stop_during_group_setup_leaves_the_state_unchanged() {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..2).map(|id| job.worker(id)).collect();
    let states = job.stop(&mut workers);
    // Only the first worker joins, so the group never completes.
    let groups = job.groups(&workers, &states, StateSource::AllMembers);
    workers[0].join(groups[0].clone());
    assert_eq!(job.stop(&mut workers), states);
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), baseline());
}

#[test]
fn commands_sent_during_loading_are_handled_afterwards() {
    let mut job = Job::new();
    let mut workers = vec![job.unloaded_worker(0)];
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), baseline());
}

/// Runs a three-worker job to completion.
fn finished_job() -> (Job, Vec<Worker>, JobResult) {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.form(&mut workers);
    let result = job.finish(&mut workers);
    (job, workers, result)
}

#[test]
fn checkpoint_restores_on_a_different_number_of_workers() {
    let (mut job, old_workers, expected) = finished_job();
    let checkpoints = job.checkpoints(&old_workers);
    old_workers.into_iter().for_each(Worker::kill);
    let steps: Vec<u64> = checkpoints.iter().map(|c| c.manifest.step.0).collect();
    let every = u64::from(CHECKPOINT_EPOCHS) * STEPS_PER_EPOCH;
    assert_eq!(steps, [every, u64::from(EPOCHS) * STEPS_PER_EPOCH]);
    for checkpoint in checkpoints {
        let mut workers: Vec<Worker> = (0..2).map(|id| job.worker(id)).collect();
        let formed = job.restore(&mut workers, &checkpoint);
        let step = formed.position.step;
        assert_eq!(step, checkpoint.manifest.step);
        assert_eq!(job.finish(&mut workers), expected.clone().since(step));
        workers.into_iter().for_each(Worker::kill);
    }
}

#[test]
fn corrupt_checkpoint_is_rejected_and_the_workers_survive() {
    let (mut job, mut workers, expected) = finished_job();
    let mut checkpoint = job.checkpoints(&workers).remove(0);
    let Digest(blake3) = &mut checkpoint.manifest.slices[1].blake3;
    blake3[0] ^= 1;
    let states = job.stop(&mut workers);
    let source = StateSource::Checkpoint {
        source: Rank(0),
        checkpoint: checkpoint.clone(),
    };
    let groups = job.groups(&workers, &states, source);
    for (worker, membership) in workers.iter_mut().zip(groups) {
        worker.join(membership);
    }
    let Event::Membership(Input::RestoreFailed { step, reason, .. }) = workers[0].next_event()
    else {
        panic!("the damage is found");
    };
    assert_eq!(step, checkpoint.manifest.step);
    let file = &checkpoint.manifest.slices[1].file;
    assert!(reason.contains(file.as_str()), "{reason}");
    for worker in &mut workers[1..] {
        assert!(matches!(
            worker.next_event(),
            Event::Membership(Input::CollectiveFailed { .. })
        ));
    }
    assert_eq!(job.stop(&mut workers), states);
    job.form(&mut workers);
    assert_eq!(job.finish(&mut workers), expected);
}

#[test]
fn shard_mismatch_skips_the_update_and_all_members_report_digests() {
    let mut job = Job::new();
    let mut workers = vec![
        job.worker(0),
        job.worker_with_corrupt_images(1),
        job.worker(2),
    ];
    job.form(&mut workers);
    for worker in &mut workers {
        let event = worker.next_event();
        let Event::Membership(Input::CollectiveFailed { reason, .. }) = event else {
            panic!("{event:?} instead of a dispute")
        };
        assert!(reason.contains("a data shard of step 3"), "{reason}");
    }
    let states = job.stop(&mut workers);
    assert_eq!(states[0].position.step, StepIndex(3));
    assert!(states.iter().all(|other| *other == states[0]));
    let shards: Vec<_> = workers.iter().map(|worker| &worker.computed[0]).collect();
    assert!(
        shards
            .iter()
            .all(|shards| (shards.shard, shards.step) == (ShardIndex(0), StepIndex(3)))
    );
    assert_eq!(shards[0].digest, shards[2].digest);
    assert_ne!(shards[0].digest, shards[1].digest);
    let first_digests = [Some(shards[0].digest), Some(shards[1].digest), None];
    assert_eq!(
        [0, 1, 2].map(|rank| shards[rank].first_digest),
        first_digests
    );
    assert_eq!(shards[0].verified_step, StepIndex(0));
    let digests: Vec<_> = workers.iter().map(|worker| &worker.states[0]).collect();
    assert!(digests.iter().all(|report| report.step == StepIndex(2)));
    assert!(
        digests
            .iter()
            .all(|report| report.state_digest == digests[0].state_digest)
    );
}

#[test]
fn joiner_progress_includes_earlier_steps() {
    let mut job = Job::new();
    let mut workers = vec![job.worker(1)];
    job.form(&mut workers);
    workers[0].wait_for_step(EARLY_STEP);
    workers.insert(0, job.worker(0));
    let StepIndex(start) = job.form(&mut workers).position.step;
    workers[0].wait_for_step(start + 1);
    let progress = workers[0].progress();
    let (steps, samples) = (progress.position.step.0, progress.samples);
    let (epochs, step_in_epoch) = (steps / STEPS_PER_EPOCH, steps % STEPS_PER_EPOCH);
    assert_eq!(
        samples,
        epochs * 203 + step_in_epoch * 203 / STEPS_PER_EPOCH
    );
    assert_eq!(progress.skipped, 0);
    job.finish(&mut workers);
}
