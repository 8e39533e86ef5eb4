//! Tests spare workers, and jobs that can't get back to their size.

use convoy_common::ids::Generation;
use convoy_common::scheduling::{Priority, WorkerRange};
use convoy_state_machine::Command;
use convoy_state_machine::job::Job;

use super::fixture::RunningCluster;

/// The worker that owns each data shard.
fn owners(job: &Job, generation: Generation) -> Vec<u32> {
    let members = job.generation(generation).unwrap().members.iter();
    let mut owners = Vec::from_iter(members.flat_map(|member| {
        member
            .shards
            .iter()
            .map(|shard| (*shard, member.worker.worker.0))
    }));
    owners.sort_unstable();
    owners.into_iter().map(|(_, worker)| worker).collect()
}

#[test]
fn spares_take_exactly_the_lost_shards_and_new_spares_follow() {
    let mut cluster = RunningCluster::new(&[8]);
    let job = cluster.submit(4, 2);
    assert_eq!(cluster.size(&job), (4, 2));
    assert_eq!(
        cluster.events_with("scaling up"),
        ["job talk-1 is scaling up to 4 workers and 2 spares"]
    );
    let next = cluster.job(&job).next_generation();
    cluster.kill(&job, 0);
    cluster.kill(&job, 2);
    cluster.advance_s(10);
    assert_eq!(cluster.size(&job), (4, 2));
    let job = cluster.job(&job);
    assert_eq!(owners(job, next), [4, 1, 5, 3]);
    assert_eq!(owners(job, job.current_generation()), [4, 1, 5, 3]);
    assert_eq!(job.members().count(), 6);
}

#[test]
fn job_starts_without_its_spares_and_gets_them_when_slots_are_idle() {
    let mut cluster = RunningCluster::new(&[2]);
    let job = cluster.submit(2, 2);
    assert_eq!(cluster.size(&job), (2, 0));
    cluster.start_node("n1", 1);
    cluster.advance_s(5);
    assert_eq!(cluster.size(&job), (2, 1));
}

#[test]
fn spare_gives_way_to_a_new_job_but_not_to_its_spares() {
    let mut cluster = RunningCluster::new(&[4]);
    let first = cluster.submit(2, 2);
    let second = cluster.submit(1, 2);
    assert_eq!(
        [cluster.size(&first), cluster.size(&second)],
        [(2, 1), (1, 0)]
    );
    cluster.advance_s(70);
    assert_eq!(
        cluster.events_with("scaling down to"),
        [
            "job talk-1 is scaling down to 2 workers and 1 spare: job talk-2 needs the slots of this job's spare workers"
        ]
    );
    assert_eq!(
        cluster.stops, 3,
        "each worker stopped only for its first generation"
    );
}

#[test]
fn spare_gives_way_to_the_lost_worker_of_another_job() {
    let mut cluster = RunningCluster::new(&[1, 1, 1, 1]);
    let first = cluster.submit(2, 0);
    let second = cluster.submit(1, 1);
    cluster.lose_node("n0");
    cluster.advance_s(20);
    assert_eq!(
        [cluster.size(&first), cluster.size(&second)],
        [(2, 0), (1, 0)]
    );
}

#[test]
fn job_without_a_slot_for_a_lost_worker_frees_its_useless_workers_and_grows_back() {
    for (spares, kept) in [(0, 1), (2, 2)] {
        let mut cluster = RunningCluster::new(&[15, 1]);
        let job = cluster.submit(16, spares);
        cluster.lose_node("n1");
        cluster.advance_s(25);
        assert_eq!(cluster.size(&job), (15, 0), "the node may return soon");
        let stops = cluster.stops;
        cluster.advance_s(60);
        assert_eq!(cluster.size(&job), (8, kept));
        assert_eq!(
            cluster.state().slot_holders().count(),
            8 + kept + 1,
            "one is on the lost node"
        );
        assert_eq!(cluster.events_with("scaling up"), [""; 0]);
        cluster.start_node("n1", 1);
        cluster.advance_s(10);
        assert_eq!((cluster.size(&job), cluster.stops), ((16, 0), stops));
    }
}

#[test]
fn last_useless_worker_becomes_a_spare_and_gives_way_too() {
    let mut cluster = RunningCluster::new(&[3, 1]);
    let first = cluster.submit(4, 0);
    cluster.lose_node("n1");
    cluster.advance_s(50);
    assert_eq!(cluster.size(&first), (2, 1));
    let second = cluster.submit(1, 0);
    assert_eq!(
        [cluster.size(&first), cluster.size(&second)],
        [(2, 0), (1, 0)]
    );
}

#[test]
fn job_that_fell_to_an_equally_fast_size_pauses_no_other_unless_it_is_scaled() {
    let mut cluster = RunningCluster::new(&[5, 1]);
    let first = cluster.submit_with(6, |spec| {
        (spec.training.data_shards, spec.elastic.max_workers) = (Some(8), 8);
    });
    cluster.start_node("n2", 2);
    let second = cluster.submit(2, 0);
    let change = |workers| Command::ChangeJob {
        job: first.clone(),
        workers,
        priority: Some(Priority::High),
    };
    cluster.fixture.change(change(None), None).unwrap();
    cluster.lose_node("n1");
    cluster.advance_s(90);
    assert_eq!(
        [cluster.size(&first), cluster.size(&second)],
        [(4, 1), (2, 0)]
    );
    assert!(!cluster.job(&second).is_queued());
    let seven = WorkerRange { min: None, max: 7 };
    cluster.fixture.change(change(Some(seven)), None).unwrap();
    cluster.advance_s(2);
    assert!(cluster.job(&second).is_queued());
}

#[test]
fn job_that_cannot_have_spares_falls_to_a_smaller_size_without_an_idle_worker() {
    let mut cluster = RunningCluster::new(&[7, 1]);
    cluster.starts_scripts = true;
    let job = cluster.submit(8, 0);
    cluster.lose_node("n1");
    cluster.advance_s(90);
    assert_eq!(cluster.size(&job), (5, 0));
}
