//! Tests of what views say about spares, the cost of a loss, and many workers.

use convoy_common::ids::{Generation, StepIndex, WorkerId};
use convoy_common::worker_stage::WorkerStage;

use super::fixtures::*;
use crate::command::Command;
use crate::event::{Event, EventSubject, Fact};
use crate::job::{Job, WorkerProcess};
use crate::version::ClusterVersion;
use crate::view::{job_summary, job_view};

/// A job of two workers, with worker 2 as a spare. The first `lost` workers were just killed.
fn job_with_spare(lost: usize) -> (Scenario, Job) {
    let mut scenario = Scenario::submitted();
    scenario.id = job("digits-2");
    scenario.apply_ok(register("b", 1, 3));
    scenario.apply_ok(submit(2, 3));
    let slots = [("b", 0), ("b", 1), ("b", 2)];
    scenario.apply_ok(place_workers(&scenario.id, &slots));
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 1, 0)));
    let mut job = scenario.job().clone();
    job.max_workers = 2;
    let mut members = Vec::from_iter(job.members().cloned());
    let shards = std::mem::take(&mut members[2].shards);
    members[1].shards.extend(shards);
    job.generations[0].members = members.into();
    for worker in job.workers.values_mut().take(lost) {
        worker.process = WorkerProcess::Ended(sigkill_report());
    }
    (scenario, job)
}

#[test]
fn loss_costs_speed_only_once_the_spares_are_used() {
    let capacity = |lost| {
        let (scenario, job) = job_with_spare(lost);
        let view = with_fresh_leader(|live| job_view(&scenario.cluster, &job, live));
        view.capacity
            .map(|now| (now.spares_ready, now.speed, now.speed_after_loss))
    };
    assert_eq!(capacity(0), Some((1, 1.0, 1.0)));
    assert_eq!(capacity(1), Some((0, 1.0, 0.5)));
    assert_eq!(capacity(2), Some((0, 0.5, 0.0)));
    assert_eq!(capacity(3), None);
}

#[test]
fn spare_is_not_counted_as_a_worker() {
    let (Scenario { cluster, .. }, job) = job_with_spare(0);
    let row = with_fresh_leader(|live| job_summary(&cluster, &job, live));
    assert_eq!((row.live, row.training, row.scheduling.size), (2, 2, 2));
    assert_eq!(row.reason, "starting to train with 2 workers and 1 spare");
    let view = with_fresh_leader(|live| job_view(&cluster, &job, live));
    assert_eq!(view.workers[2].stage, WorkerStage::Spare);
}

#[test]
fn released_worker_is_not_lost() {
    let (Scenario { cluster, .. }, mut job) = job_with_spare(2);
    job.workers.get_mut(&WorkerId(0)).unwrap().released = Some("no slot".to_owned());
    job.recount_released();
    let view = with_fresh_leader(|live| job_view(&cluster, &job, live));
    assert!(!view.workers[0].is_lost && view.workers[1].is_lost);
}

#[test]
fn events_give_ranges_of_workers_unless_their_text_is_stored() {
    let text = |version| {
        let workers = (0..6).map(WorkerId).collect();
        let fact = Fact::WorkerPlaced { workers };
        Event::new(version, 0, fact, EventSubject::default()).text()
    };
    let stored = "workers 0, 1, 2, 3, 4, 5 will be restarted";
    assert_eq!(text(ClusterVersion::OBSERVED), stored);
    assert_eq!(
        text(ClusterVersion::NEWEST),
        "workers 0-5 will be restarted"
    );
}

#[test]
fn stored_event_text_keeps_its_original_wording() {
    let text = |version| {
        let fact = Fact::JobPlaced { slots: 2 };
        Event::new(version, 0, fact, EventSubject::default()).text()
    };
    assert!(text(ClusterVersion::EVENTS).ends_with("got 2 slots"));
    assert!(text(ClusterVersion::NEWEST).ends_with("was assigned 2 slots"));

    let stored = |fact, step| {
        let subject = EventSubject {
            job: Some(job("digits-1")),
            generation: Some(Generation(3)),
            step: Some(StepIndex(step)),
            ..EventSubject::default()
        };
        Event::new(ClusterVersion::EVENTS, 0, fact, subject).text()
    };
    let restored = || Fact::JobRestored {
        reason: "a disk failed".to_owned(),
    };
    assert_eq!(
        stored(restored(), 0),
        "job digits-1 starts again from step 0: a disk failed"
    );
    assert_eq!(
        stored(restored(), 20),
        "job digits-1 goes back to the checkpoint of step 20: a disk failed"
    );
    let planned = |workers, spares| Fact::GenerationPlanned { workers, spares };
    assert_eq!(
        stored(planned(0, 0), 20),
        "all workers are leaving: generation 3 begins once others are there"
    );
    assert_eq!(
        stored(planned(2, 1), 20),
        "generation 3 will follow without a pause: 2 workers and 1 spare"
    );
}
