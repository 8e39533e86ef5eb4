//! Scenario tests of the documented behaviour of commands, limits and accounts.

use std::collections::BTreeMap;

use convoy_bench::ModelCluster;
use convoy_common::ids::{JobId, NodeId, WorkerRef};
use convoy_common::scheduling::{JobRequest, Priority};
use convoy_common::user_limits::UserLimits;
use convoy_state_machine::Command;
use convoy_state_machine::job::PhaseName::{self, Failed, Paused, Running, Training, Waiting};
use convoy_state_machine::rejection::Rejection;
use convoy_state_machine::usage_history::{DAY_MS, MAX_JOBS_PER_DAY};
use serde_json::{Value, json};

use super::lab::{Exit, Lab, node, user};

mod moves;

const LONG_S: u64 = 1_000_000;

fn plain() -> JobRequest {
    JobRequest::default()
}

fn limited(seconds: u64) -> JobRequest {
    JobRequest {
        time_limit_s: Some(seconds),
        ..plain()
    }
}

fn urgent() -> JobRequest {
    JobRequest {
        priority: Priority::High,
        ..plain()
    }
}

impl Lab {
    fn exec(&mut self, owner: &str, workers: u32, keys: Value, request: JobRequest) -> JobId {
        let id = self.try_exec(owner, workers, keys, request).unwrap();
        self.settle();
        id
    }

    /// Takes five seconds, in which the workers that must stop do so.
    fn settle(&mut self) {
        for _ in 0..5 {
            self.tick(1_000);
            for (worker, must_stop) in self.command_workers() {
                if must_stop {
                    self.exit(&worker, Exit::Stopped);
                }
            }
        }
    }

    fn workers(&self, job: &JobId) -> Vec<WorkerRef> {
        self.job(job).live_workers().collect()
    }

    fn nodes(&self, job: &JobId) -> Vec<NodeId> {
        self.workers(job)
            .iter()
            .map(|worker| self.node_of(worker))
            .collect()
    }

    fn finish(&mut self, job: &JobId) {
        for worker in self.workers(job) {
            self.exit(&worker, Exit::Success);
        }
        self.settle();
    }

    fn states<const N: usize>(&self, jobs: [&JobId; N]) -> [PhaseName; N] {
        jobs.map(|id| self.job(id).state())
    }
}

#[test]
fn only_a_resumable_command_is_preempted_and_it_waits_for_its_own_node() {
    let mut lab = Lab::new(&[1, 1]);
    let fixed = lab.exec("a", 1, json!({}), plain());
    let resumable = lab.exec("a", 1, json!({"resumable": true}), plain());
    let nodes = lab.nodes(&resumable);
    let first = lab.exec("b", 1, json!({}), urgent());
    let second = lab.exec("b", 1, json!({}), urgent());
    assert_eq!(
        lab.states([&fixed, &resumable, &first, &second]),
        [Running, Waiting, Running, Waiting]
    );
    lab.finish(&fixed);
    lab.finish(&second);
    assert_eq!(lab.states([&resumable]), [Waiting]);
    lab.finish(&first);
    assert_eq!(lab.nodes(&resumable), nodes);
    assert_eq!(lab.job(&resumable).runs.restarts, 0);
}

#[test]
fn drain_moves_only_a_resumable_command_with_a_shared_folder() {
    let mut lab = Lab::new(&[2]);
    let fixed = lab.exec("a", 1, json!({"resumable": true}), plain());
    let resumable = lab.exec(
        "a",
        1,
        json!({"resumable": true, "files_in": "/shared"}),
        plain(),
    );
    lab.add_nodes(&[2, 2]);
    lab.apply(Command::DrainNode {
        node: node(0),
        reason: Some("repairs".to_owned()),
    });
    lab.settle();
    assert_eq!(lab.nodes(&fixed), [node(0)]);
    assert_eq!(lab.nodes(&resumable), [node(1)]);
    assert!(lab.job(&resumable).may_have_files_on(&node(0)));
}

#[test]
fn restart_keeps_its_slots_and_the_earliest_failure_is_the_cause() {
    let mut lab = Lab::new(&[1, 1]);
    let job = lab.exec("a", 2, json!({"max_restarts": 1}), plain());
    let queued = lab.exec("b", 1, json!({}), urgent());
    for run in [1, 2] {
        let workers = lab.workers(&job);
        assert_eq!(lab.states([&job, &queued]), [Running, Waiting]);
        lab.exit(&workers[0], Exit::FailedAt(9));
        lab.tick(60_000);
        lab.tick(60_000);
        assert_eq!(lab.job(&job).runs.number, run, "worker 1 still runs");
        lab.exit(&workers[1], Exit::FailedAt(7));
        lab.settle();
    }
    assert_eq!(lab.states([&job]), [Failed]);
    assert_eq!(lab.job(&job).runs.exit_code, Some(7));
}

#[test]
fn command_overtakes_a_large_job_only_if_it_ends_before_that_could_start() {
    let mut lab = Lab::new(&[4]);
    let running = lab.exec("a", 1, json!({}), limited(3_600));
    let large = lab.exec("a", 4, json!({}), plain());
    let endless = lab.exec("a", 1, json!({}), plain());
    let long = lab.exec("a", 1, json!({}), limited(7_200));
    let short = lab.exec("a", 1, json!({}), limited(600));
    assert_eq!(
        lab.states([&large, &endless, &long, &short]),
        [Waiting, Waiting, Waiting, Running]
    );
    lab.tick(3_600_000);
    lab.settle();
    assert_eq!(lab.states([&running, &large]), [Failed, Running]);
    assert_eq!(lab.job(&running).runs.exit_code, Some(124));
}

#[test]
fn time_limit_pauses_a_training_job_and_does_not_count_its_time_in_the_queue() {
    let mut lab = Lab::new(&[1]);
    let job = lab.train("a", 1, limited(100), LONG_S);
    lab.tick(60_000);
    let other = lab.exec("b", 1, json!({}), urgent());
    lab.tick(1_000_000);
    lab.finish(&other);
    assert_eq!(lab.states([&job]), [Training]);
    lab.tick(40_000);
    lab.settle();
    assert_eq!(lab.states([&job]), [Paused]);
    lab.resume(&job);
    lab.settle();
    assert_eq!(lab.states([&job]), [Training]);
}

#[test]
fn cap_shrinks_and_queues_the_jobs_of_its_user_alone() {
    let mut lab = Lab::new(&[8]);
    let range = JobRequest {
        min_workers: Some(1),
        ..plain()
    };
    let training = lab.train("a", 4, range, LONG_S);
    lab.settle();
    lab.set_cap("a", 2);
    lab.settle();
    assert_eq!(lab.workers(&training).len(), 2);
    lab.tick(super::super::RESIZE_MS);
    let too_large = lab.exec("a", 3, json!({}), plain());
    let fitting = lab.exec("a", 1, json!({}), plain());
    let other = lab.exec("b", 6, json!({}), plain());
    assert_eq!(
        lab.states([&too_large, &fitting, &other]),
        [Waiting, Running, Running]
    );
    assert_eq!(lab.live_slots(&user("a")), 2);
    let reason = lab
        .cluster
        .plan(0)
        .wait_reason(&lab.cluster.state, lab.job(&too_large));
    assert!(reason.unwrap().to_string().contains("at most 2"));
}

#[test]
fn limits_of_a_user_override_the_defaults() {
    let mut lab = Lab::new(&[1]);
    let defaults = UserLimits {
        max_slots: None,
        max_priority: Some(Priority::Normal),
        command_time_limit_s: Some(60),
        ..UserLimits::default()
    };
    let own = UserLimits {
        max_priority: Some(Priority::High),
        ..UserLimits::default()
    };
    for (user, limits) in [(None, defaults), (Some(user("b")), own)] {
        lab.apply(Command::SetLimits {
            user,
            limits: Some(limits),
        });
    }
    let refused = lab.try_exec("a", 1, json!({}), urgent());
    assert!(matches!(refused, Err(Rejection::PriorityNotAllowed { .. })));
    let jobs = [
        lab.exec("b", 1, json!({}), urgent()),
        lab.exec("b", 1, json!({}), limited(90)),
        lab.train("b", 1, plain(), LONG_S),
    ];
    assert_eq!(
        jobs.map(|id| lab.job(&id).request.time_limit_s),
        [Some(60), Some(90), None]
    );
}

#[test]
fn user_with_less_recent_use_goes_first_even_if_served_last() {
    let mut lab = Lab::new(&[1]);
    let long = lab.exec("a", 1, json!({}), plain());
    lab.tick(DAY_MS);
    lab.finish(&long);
    let short = lab.exec("b", 1, json!({}), plain());
    let of_heavy_user = lab.exec("a", 1, json!({}), plain());
    let of_light_user = lab.exec("b", 1, json!({}), plain());
    lab.finish(&short);
    assert_eq!(
        lab.states([&of_heavy_user, &of_light_user]),
        [Waiting, Running]
    );
}

#[test]
fn accounts_add_up_across_midnight_and_when_small_jobs_are_merged() {
    let mut lab = Lab::new(&[3]);
    let large = lab.exec("a", 2, json!({}), plain());
    for _ in 0..=MAX_JOBS_PER_DAY {
        let job = lab.exec("b", 1, json!({}), plain());
        lab.finish(&job);
    }
    lab.tick(3 * DAY_MS);
    lab.check_accounts();
    let now = lab.cluster.unix_ms();
    let history = lab.cluster.state.usage_history();
    let all = history.report(0, now).jobs;
    assert!(all.len() < MAX_JOBS_PER_DAY);
    assert_eq!(all[0].job, Some(large));
    assert_eq!(
        history.report(now, now).users[0].slot_ms,
        2 * (now % DAY_MS)
    );
}

#[test]
fn short_command_uses_slots_that_are_too_scattered_for_a_waiting_job() {
    let mut lab = Lab::new(&[3, 3, 3]);
    lab.exec("a", 3, json!({"slots": 2}), limited(3_600));
    let wide = lab.exec("a", 1, json!({"slots": 3}), plain());
    let endless = lab.exec("a", 1, json!({}), plain());
    let short = lab.exec("a", 1, json!({}), limited(600));
    assert_eq!(
        lab.states([&wide, &endless, &short]),
        [Waiting, Waiting, Running]
    );
}

#[test]
fn small_commands_do_not_starve_a_job_that_needs_the_whole_cap() {
    let mut lab = Lab::new(&[8]);
    lab.set_cap("a", 2);
    let first = lab.exec("a", 1, json!({}), plain());
    let large = lab.exec("a", 2, json!({}), plain());
    let later = lab.exec("a", 1, json!({}), plain());
    lab.finish(&first);
    assert_eq!(lab.states([&large, &later]), [Running, Waiting]);
}

#[test]
fn running_command_uses_up_the_quota_whatever_its_priority() {
    let mut lab = Lab::new(&[2]);
    lab.apply(Command::SetQuota {
        user: user("a"),
        slots: 1,
    });
    lab.exec(
        "a",
        1,
        json!({}),
        JobRequest {
            priority: Priority::Low,
            ..plain()
        },
    );
    let other = lab.train("b", 1, urgent(), LONG_S);
    lab.settle();
    let second = lab.exec("a", 1, json!({}), plain());
    assert_eq!(lab.states([&other, &second]), [Training, Waiting]);
}

#[test]
fn command_waits_for_a_lost_node_which_cannot_be_forgotten_while_it_may_run_there() {
    let mut lab = Lab::new(&[1, 1, 1]);
    let job = lab.exec("a", 2, json!({"max_restarts": 1}), plain());
    let workers = lab.workers(&job);
    let node = lab.node_of(&workers[1]);
    lab.apply(Command::NodeLost {
        agent: ModelCluster::agent(node.clone()),
        reason: "silent".to_owned(),
    });
    lab.exit(&workers[0], Exit::FailedAt(1));
    lab.tick(1_000);
    let forget = Command::RemoveNode { node };
    assert!(lab.cluster.apply(forget.clone()).is_err());
    lab.settle();
    assert_eq!(lab.states([&job]), [Waiting]);
    lab.apply(forget);
    lab.settle();
    assert_eq!(lab.states([&job]), [Running]);
}

#[test]
fn expected_start_waits_for_all_slots_of_a_worker_on_one_node() {
    let mut lab = Lab::new(&[3, 3, 3]);
    let limit_unix_ms = lab.cluster.unix_ms() + 3_600_000;
    lab.exec("a", 3, json!({"slots": 2}), limited(3_600));
    let wide = lab.exec("a", 1, json!({"slots": 3}), plain());
    let plan = lab.cluster.plan(0);
    let start = plan
        .job(lab.job(&wide))
        .unwrap()
        .expected_start_unix_ms
        .unwrap();
    assert!(start >= limit_unix_ms, "{start}");
}

#[test]
fn large_job_is_not_overtaken_behind_a_command_that_is_held_back() {
    let mut lab = Lab::new(&[1]);
    let labels = BTreeMap::from([("rack".to_owned(), "r1".to_owned())]);
    lab.cluster.add_node(node(1), 4, labels.clone()).unwrap();
    let in_rack = JobRequest {
        required_labels: labels,
        ..limited(3_600)
    };
    lab.exec("a", 1, json!({}), in_rack.clone());
    lab.exec("a", 4, json!({}), in_rack);
    let held_back = lab.exec("a", 2, json!({}), plain());
    let large = lab.exec("a", 5, json!({}), plain());
    let endless = lab.exec("a", 1, json!({}), plain());
    assert_eq!(lab.states([&held_back, &large, &endless]), [Waiting; 3]);
}

#[test]
fn success_counts_although_the_command_was_paused_before_it_was_known() {
    for is_reported_first in [false, true] {
        let mut lab = Lab::new(&[2]);
        let job = lab.exec("a", 2, json!({"resumable": true}), plain());
        let workers = lab.workers(&job);
        let (before, after) = workers.split_at(if is_reported_first { 2 } else { 1 });
        for worker in before {
            lab.exit(worker, Exit::Success);
        }
        lab.apply(Command::PauseJob {
            job: job.clone(),
            reason: "lunch".to_owned(),
        });
        for worker in after {
            lab.exit(worker, Exit::Success);
        }
        assert_eq!(lab.states([&job]), [PhaseName::Finished]);
    }
}

#[test]
fn success_on_a_node_that_was_given_up_counts_when_the_node_returns() {
    for (max_restarts, meanwhile) in [(1, Waiting), (0, Failed)] {
        let mut lab = Lab::new(&[1]);
        let job = lab.exec("a", 1, json!({"max_restarts": max_restarts}), plain());
        let worker = lab.workers(&job).remove(0);
        lab.apply(Command::NodeLost {
            agent: ModelCluster::agent(node(0)),
            reason: "it is silent".to_owned(),
        });
        lab.exit(&worker, Exit::Stopped);
        lab.settle();
        assert_eq!(lab.states([&job]), [meanwhile]);
        lab.exit(&worker, Exit::Success);
        assert_eq!(lab.states([&job]), [PhaseName::Finished]);
    }
}
