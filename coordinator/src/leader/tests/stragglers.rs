//! Tests the warnings about slow workers, and their replacement.

use convoy_common::ids::{JobId, ShardIndex};
use convoy_state_machine::Command;

use super::fixture::{RunningCluster, SHARD_MS, node};

const REPLACED: &str = "it is being replaced";

/// The workers of this node take three times as long.
fn slow_down(cluster: &mut RunningCluster, slow: &'static str) {
    cluster.delay_ms = Box::new(move |_, node| 2 * SHARD_MS * u64::from(node == slow));
}

fn slow_down_shard(cluster: &mut RunningCluster, shard: u32) {
    cluster.delay_ms =
        Box::new(move |member, _| 2 * SHARD_MS * u64::from(member.shards == [ShardIndex(shard)]));
}

fn warnings(cluster: &mut RunningCluster, job: &JobId) -> String {
    let view = cluster.fixture.leader.local_view(job.clone()).unwrap();
    view.view.warnings.concat()
}

#[test]
fn slow_worker_without_a_successor_gets_one_event_and_a_warning_until_it_is_fast_again() {
    let mut cluster = RunningCluster::new(&[1, 1]);
    let job = cluster.submit(2, 0);
    slow_down(&mut cluster, "n1");
    cluster.advance_s(5);
    assert_eq!(warnings(&mut cluster, &job), "");
    cluster.advance_s(40);
    let warning = "worker 1 on node n1 is slow: it takes 3.0 times as long for a data shard as the others (1500.0 ms vs. 500.0 ms)";
    assert_eq!(
        warnings(&mut cluster, &job),
        format!("{warning}; it is not replaced: there is no spare or free slot")
    );
    slow_down(&mut cluster, "none");
    cluster.advance_s(25);
    assert_eq!(warnings(&mut cluster, &job), "");
    assert_eq!(cluster.events_with("is slow"), [warning]);
}

#[test]
fn slow_workers_are_replaced_without_a_stop_by_spares_or_on_free_slots() {
    for spares in [0, 1, 2] {
        let mut cluster = RunningCluster::new(&[2; 5]);
        let job = cluster.submit(6, spares);
        let stops = cluster.stops;
        slow_down(&mut cluster, "n1");
        cluster.advance_s(35);
        assert!(
            !cluster.nodes(&job).contains(&"n1"),
            "{:#?}",
            cluster.events_with("")
        );
        cluster.advance_s(40);
        assert!(
            !cluster.nodes(&job).contains(&"n1"),
            "new spares avoid it too"
        );
        assert_eq!(
            (cluster.size(&job), cluster.stops),
            ((6, spares as usize), stops)
        );
        assert_eq!(
            cluster
                .events_with("(1500.0 ms vs. 500.0 ms); it is being replaced")
                .len(),
            2
        );
        assert_eq!(cluster.events_with("lost"), [""; 0]);
    }
}

#[test]
fn worker_is_not_replaced_if_that_would_not_pay() {
    let cases: [(&str, &[u32], u64, u64); 3] = [
        ("the job ends soon", &[2, 2, 2, 2], 0, 50),
        (
            "the link dominates the step",
            &[2, 2, 2, 2],
            20_000,
            1_000_000,
        ),
        (
            "another slow worker would stay",
            &[2, 2, 2, 1],
            0,
            1_000_000,
        ),
    ];
    for (case, slots, link_ms, total_steps) in cases {
        let mut cluster = RunningCluster::new(slots);
        (cluster.link_ms, cluster.total_steps) = (link_ms, total_steps);
        cluster.submit(6, 0);
        slow_down(&mut cluster, "n1");
        cluster.advance_s(40 + 16 * link_ms / 1_000);
        assert_eq!(cluster.events_with("is slow").len(), 2, "{case}");
        assert_eq!(cluster.events_with(REPLACED), [""; 0], "{case}");
    }
}

#[test]
fn one_long_step_makes_no_straggler() {
    let mut cluster = RunningCluster::new(&[1, 1, 1]);
    cluster.submit(2, 1);
    cluster.delay_ms = Box::new(|_, node| 60_000 * u64::from(node == "n1"));
    cluster.advance_s(61);
    slow_down(&mut cluster, "none");
    cluster.advance_s(30);
    assert_eq!(cluster.events_with("is slow"), [""; 0]);
}

#[test]
fn slow_data_shard_stops_only_the_replacements_of_its_own_workers() {
    let mut cluster = RunningCluster::new(&[6]);
    cluster.submit(4, 0);
    slow_down_shard(&mut cluster, 1);
    cluster.advance_s(300);
    assert_eq!(cluster.events_with(REPLACED).len(), 2);
    slow_down_shard(&mut cluster, 2);
    cluster.advance_s(30);
    assert_eq!(cluster.events_with(REPLACED).len(), 3);
}

#[test]
fn store_that_delays_one_worker_after_another_causes_two_replacements() {
    let mut cluster = RunningCluster::new(&[6]);
    cluster.submit(4, 0);
    cluster.is_delay_for_data = true;
    for turn in 0..10 {
        slow_down_shard(&mut cluster, turn % 4);
        cluster.advance_s(30);
    }
    assert_eq!(cluster.events_with(REPLACED).len(), 2);
}

#[test]
fn worker_that_waits_for_data_is_slow_only_if_the_others_load_faster() {
    for (loading_ms, is_slow) in [(3 * SHARD_MS, false), (SHARD_MS, true)] {
        let mut cluster = RunningCluster::new(&[1, 1, 1]);
        let job = cluster.submit(2, 0);
        let generation = cluster.job(&job).current_generation();
        cluster.is_delay_for_data = true;
        cluster.loading_ms = loading_ms;
        slow_down(&mut cluster, "n1");
        cluster.advance_s(120);
        assert_eq!(cluster.events_with("is slow").is_empty(), !is_slow);
        // Neither a replacement nor a move of data shards has begun another generation.
        assert_eq!(cluster.job(&job).current_generation() > generation, is_slow);
    }
}

#[test]
fn node_that_was_slow_for_two_jobs_is_used_last_until_its_agent_restarts() {
    let mut cluster = RunningCluster::new(&[1, 1, 1]);
    let is_marked = |cluster: &RunningCluster| {
        cluster
            .state()
            .is_slow_node(cluster.state().node(&node("n0")).unwrap())
    };
    slow_down(&mut cluster, "n0");
    for _ in 0..2 {
        assert!(!is_marked(&cluster));
        let job = cluster.submit(2, 0);
        assert_eq!(cluster.nodes(&job), ["n0", "n1"]);
        cluster.advance_s(30);
        let reason = "enough".to_owned();
        cluster
            .fixture
            .change(Command::CancelJob { job, reason }, None)
            .unwrap();
        cluster.advance_s(1);
    }
    assert!(is_marked(&cluster));
    let jobs = [cluster.submit(2, 0), cluster.submit(1, 0)];
    assert_eq!(
        jobs.map(|job| cluster.nodes(&job).join(" ")),
        ["n1 n2", "n0"]
    );
    cluster.lose_node("n0");
    cluster.advance_s(10);
    cluster.start_node("n0", 1);
    assert!(!is_marked(&cluster));
}

#[test]
fn spare_on_a_slow_node_is_the_last_to_get_shards_and_the_first_to_leave() {
    for is_loss in [true, false] {
        let mut cluster = RunningCluster::new(&[1; 4]);
        let job = cluster.submit(2, 2);
        slow_down(&mut cluster, "n0");
        cluster.advance_s(80);
        assert_eq!(cluster.nodes(&job), ["n0", "n1", "n2", "n3"]);
        if is_loss {
            cluster.kill(&job, 1);
            cluster.advance_s(5);
            let owners = cluster.job(&job).active_members();
            assert_eq!(
                Vec::from_iter(owners.map(|owner| owner.worker.worker.0)),
                [2, 3]
            );
        } else {
            cluster.submit(1, 0);
            assert_eq!(cluster.nodes(&job), ["n1", "n2", "n3"]);
        }
    }
}

#[test]
fn successor_avoids_the_slow_node_when_each_node_is_a_pool() {
    let mut cluster = RunningCluster::new(&[4, 4, 2]);
    let job = cluster.submit_with(3, |spec| spec.training.gpus_per_worker = Some(2));
    assert_eq!(cluster.nodes(&job), ["n0", "n0", "n1"]);
    slow_down(&mut cluster, "n1");
    cluster.advance_s(35);
    assert_eq!(cluster.nodes(&job), ["n0", "n0", "n2"]);
}

#[test]
fn spare_of_another_job_gives_way_to_a_successor() {
    let mut cluster = RunningCluster::new(&[1; 4]);
    let job = cluster.submit(2, 0);
    cluster.submit(1, 1);
    slow_down(&mut cluster, "n1");
    cluster.advance_s(40);
    assert_eq!(cluster.nodes(&job), ["n0", "n3"]);
}

/// A job whose worker on n1 is slow, and whose successor has loaded but can't join.
fn with_blocked_successor(starts_scripts: bool) -> (RunningCluster, JobId) {
    let mut cluster = RunningCluster::new(&[1; 3]);
    cluster.starts_scripts = starts_scripts;
    let job = cluster.submit(2, 0);
    cluster.blocks_switches = true;
    slow_down(&mut cluster, "n1");
    cluster.advance_s(30);
    assert_eq!(cluster.nodes(&job), ["n0", "n1", "n2"]);
    (cluster, job)
}

#[test]
fn slow_worker_stays_until_its_successor_has_joined_and_for_good_if_it_recovers() {
    let (mut cluster, job) = with_blocked_successor(false);
    assert!(!cluster.job(&job).has_leaving_workers());
    slow_down(&mut cluster, "none");
    cluster.advance_s(30);
    assert_eq!(cluster.job(&job).slow_workers().count(), 0);
    assert_eq!(cluster.nodes(&job), ["n0", "n1"]);
    assert_eq!(cluster.events_with("scaled"), [""; 0]);
}

#[test]
fn group_that_cannot_have_spares_forms_without_the_successor_after_a_break() {
    let (mut cluster, job) = with_blocked_successor(true);
    let next = cluster.job(&job).next_generation();
    cluster.break_ring(&job);
    cluster.blocks_switches = false;
    cluster.advance_s(10);
    assert_eq!(cluster.job(&job).generation(next).unwrap().members.len(), 2);
    assert_eq!(cluster.nodes(&job), ["n0", "n2"]);
}

#[test]
fn group_that_cannot_have_spares_replaces_its_slow_worker_without_a_stop() {
    let mut cluster = RunningCluster::new(&[1; 3]);
    cluster.starts_scripts = true;
    let job = cluster.submit(2, 0);
    slow_down(&mut cluster, "n1");
    cluster.advance_s(35);
    assert_eq!((cluster.nodes(&job), cluster.stops), (vec!["n0", "n2"], 2));
}

#[test]
fn worker_that_fills_its_cache_is_not_judged_but_the_others_are() {
    let mut cluster = RunningCluster::new(&[1; 5]);
    cluster.node_without_totals = "n0";
    let job = cluster.submit(4, 0);
    cluster.delay_ms = Box::new(|_, node| 2 * SHARD_MS * u64::from(["n0", "n1"].contains(&node)));
    cluster.advance_s(35);
    assert_eq!(cluster.nodes(&job), ["n0", "n2", "n3", "n4"]);
    assert_eq!(cluster.events_with("n0 is slow"), [""; 0]);
}

#[test]
fn waits_for_data_do_not_mark_a_node() {
    let mut cluster = RunningCluster::new(&[4]);
    cluster.is_delay_for_data = true;
    cluster.submit(2, 0);
    cluster.submit(2, 0);
    slow_down_shard(&mut cluster, 0);
    cluster.advance_s(30);
    assert_eq!(cluster.events_with("is slow").len(), 2);
    let state = cluster.state();
    assert!(!state.is_slow_node(state.node(&node("n0")).unwrap()));
}
