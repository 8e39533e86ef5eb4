//! Tests what the leader does about workers that end before they have joined their job.

use convoy_common::ids::JobId;
use convoy_state_machine::Command;
use convoy_state_machine::job::PhaseName;

use super::fixture::RunningCluster;
use crate::leader::StateRead;

const IMPORT_ERROR: &str = "ModuleNotFoundError: No module named 'timm'";

/// Loses the node of the job's only worker, and waits until another worker has started.
fn lose_node_of_worker(cluster: &mut RunningCluster, job: &JobId) {
    let node = cluster.nodes(job)[0].to_owned();
    cluster.lose_node(&node);
    cluster.advance_s(8);
}

/// Restarts the agent of the job's only worker, before any timeout expires.
fn restart_agent_of_worker(cluster: &mut RunningCluster, job: &JobId) {
    let node = cluster.nodes(job)[0].to_owned();
    cluster.restart_node(&node, 1);
    cluster.advance_s(2);
}

/// Lets the worker fail as soon as it has started, `times` times.
fn fail_starts(cluster: &mut RunningCluster, job: &JobId, worker: u32, times: u32) {
    for _ in 0..times {
        cluster.fail(job, worker, &format!("{IMPORT_ERROR}\nTraceback"));
        cluster.advance_s(10);
    }
}

fn warnings(cluster: &mut RunningCluster, job: &JobId) -> Vec<String> {
    let job = job.clone();
    let view = cluster
        .fixture
        .request(|reply| StateRead::Describe { job, reply });
    view.unwrap().view.warnings.clone()
}

#[test]
fn job_survives_nine_nodes_that_are_lost_while_its_replacements_start() {
    for lose in [lose_node_of_worker, restart_agent_of_worker] {
        let mut cluster = RunningCluster::new(&[1; 12]);
        let job = cluster.submit(1, 0);
        cluster.blocks_loading = true;
        // The first loss is that of the member.
        for _ in 0..9 {
            lose(&mut cluster, &job);
        }
        cluster.blocks_loading = false;
        lose(&mut cluster, &job);
        cluster.advance_s(5);
        assert_eq!(cluster.size(&job), (1, 0), "{}", cluster.job(&job).phase);
        assert_eq!(warnings(&mut cluster, &job), [""; 0]);
    }
}

#[test]
fn job_that_has_not_trained_survives_restarts_of_its_only_agent() {
    let mut cluster = RunningCluster::new(&[1]);
    cluster.fixture.leader.is_single_run = false;
    cluster.blocks_loading = true;
    let job = cluster.submit(1, 0);
    for _ in 0..5 {
        restart_agent_of_worker(&mut cluster, &job);
    }
    cluster.blocks_loading = false;
    restart_agent_of_worker(&mut cluster, &job);
    cluster.advance_s(5);
    assert_eq!(cluster.size(&job), (1, 0), "{}", cluster.job(&job).phase);
}

#[test]
fn job_whose_every_start_ends_its_agent_fails_and_can_be_resumed() {
    for has_trained in [false, true] {
        let mut cluster = RunningCluster::new(&[1]);
        cluster.fixture.leader.is_single_run = false;
        cluster.blocks_loading = !has_trained;
        let job = cluster.submit(1, 0);
        cluster.blocks_loading = true;
        for _ in 0..10 + u32::from(has_trained) {
            restart_agent_of_worker(&mut cluster, &job);
        }
        let expected = ["lost its node 10 times while starting", "convoy resume"];
        cluster.fixture.assert_failed_with(&expected);
        cluster.blocks_loading = false;
        cluster.fixture.resume(false);
        cluster.advance_s(10);
        assert_eq!(cluster.size(&job), (1, 0), "{}", cluster.job(&job).phase);
    }
}

#[test]
fn fourth_failed_start_fails_a_job_without_workers_and_a_pause_does_not() {
    for is_paused in [false, true] {
        let mut cluster = RunningCluster::new(&[1]);
        let job = cluster.submit(1, 0);
        cluster.blocks_loading = true;
        cluster.kill(&job, 0);
        cluster.advance_s(2);
        fail_starts(&mut cluster, &job, 0, 3);
        if is_paused {
            let pause = Command::PauseJob {
                job: job.clone(),
                reason: "asked".to_owned(),
            };
            cluster.fixture.change(pause, None).unwrap();
            cluster.advance_s(10);
            assert_eq!(cluster.job(&job).state(), PhaseName::Paused);
        } else {
            fail_starts(&mut cluster, &job, 0, 1);
            let expected = ["exited 4 times in a row", IMPORT_ERROR];
            cluster.fixture.assert_failed_with(&expected);
        }
    }
}

#[test]
fn worker_that_joined_at_its_last_try_is_replaced_after_a_kill() {
    let mut cluster = RunningCluster::new(&[1]);
    let job = cluster.submit(1, 0);
    cluster.blocks_loading = true;
    cluster.kill(&job, 0);
    cluster.advance_s(2);
    fail_starts(&mut cluster, &job, 0, 2);
    cluster.blocks_loading = false;
    fail_starts(&mut cluster, &job, 0, 1);
    assert_eq!(cluster.size(&job), (1, 0));
    cluster.kill(&job, 0);
    cluster.advance_s(10);
    assert_eq!(cluster.size(&job), (1, 0), "{}", cluster.job(&job).phase);
}

#[test]
fn error_of_a_replacement_is_an_event_and_a_warning_until_a_start_succeeds() {
    let mut cluster = RunningCluster::new(&[1, 1]);
    let job = cluster.submit(2, 0);
    cluster.blocks_loading = true;
    cluster.kill(&job, 1);
    cluster.advance_s(2);
    fail_starts(&mut cluster, &job, 1, 1);
    let cause = format!("exit code 1: {IMPORT_ERROR}");
    assert_eq!(cluster.events_with(&cause).len(), 1);
    assert_eq!(warnings(&mut cluster, &job), [""; 0]);
    fail_starts(&mut cluster, &job, 1, 1);
    let shown = warnings(&mut cluster, &job);
    let expected = format!("worker 1 failed to start repeatedly, last on node n1: {cause}; ");
    assert!(shown[0].starts_with(&expected), "{shown:?}");
    fail_starts(&mut cluster, &job, 1, 1);
    assert_eq!(warnings(&mut cluster, &job), shown);
    cluster.blocks_loading = false;
    fail_starts(&mut cluster, &job, 1, 1);
    assert_eq!(cluster.size(&job), (2, 0));
    assert_eq!(warnings(&mut cluster, &job), [""; 0]);
}
