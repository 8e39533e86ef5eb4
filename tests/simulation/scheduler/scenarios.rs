//! Scenario tests of the scheduler's documented behaviour. A *plain* job requests a fixed number of
//! workers instead of a range.

use std::collections::BTreeSet;

use convoy_bench::{ModelCluster, ModelJob};
use convoy_common::ids::{JobId, NodeId, UserName};
use convoy_common::scheduling::{JobRequest, Priority, WorkerRange};
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;
use convoy_state_machine::job::Job;
use convoy_state_machine::scheduler::JobPlan;

use super::{RESIZE_MS, gpu_label};

/// Duration of a long job, in seconds with all its workers running.
const LONG_S: u64 = 1_000_000;

struct Scenario(ModelCluster);

fn user(name: &str) -> UserName {
    UserName::try_from(name.to_owned()).unwrap()
}

impl Scenario {
    /// Creates a cluster with users `a` and `b` and one node per `(GPU kind, slots)`.
    fn new(nodes: &[(&str, u32)]) -> Self {
        let mut cluster = ModelCluster::new(0, RESIZE_MS);
        for (number, (kind, slots)) in nodes.iter().enumerate() {
            let node = NodeId::try_from(format!("n{number}")).unwrap();
            cluster.add_node(node, *slots, gpu_label(kind)).unwrap();
        }
        for name in ["a", "b"] {
            cluster.add_user(&user(name));
        }
        Self(cluster)
    }

    /// `args` is `OWNER WORKERS [PRIORITY] [GPU kind]`. `WORKERS` is a count or a range such as
    /// `1:4`; `1:4x2` gives each worker two slots.
    fn submit(&mut self, args: &str, seconds: u64) -> JobId {
        let args = Vec::from_iter(args.split(' '));
        let (workers, slots) = args[1].split_once('x').unwrap_or((args[1], "1"));
        let workers: WorkerRange = workers.parse().unwrap();
        let mut request = JobRequest {
            min_workers: workers.min,
            ..JobRequest::default()
        };
        for arg in &args[2..] {
            match arg.parse() {
                Ok(priority) => request.priority = priority,
                Err(_) => request.required_labels = gpu_label(arg),
            }
        }
        let job = ModelJob {
            owner: Some(user(args[0])),
            workers: workers.max,
            spares: 0,
            slots: slots.parse().unwrap(),
            request,
            steps: seconds,
            shard_ms: 1e3,
        };
        let id = self.0.submit(job).unwrap();
        self.advance_s(1);
        id
    }

    /// Advances time in at most 100 ticks. Returns the scheduler's commands.
    fn advance_s(&mut self, seconds: u64) -> Vec<Command> {
        let ticks = seconds.min(100);
        let mut commands = Vec::new();
        for _ in 0..ticks {
            for _ in 0..4 {
                for command in self.0.commands(&self.0.plan(0)) {
                    self.0.apply(command.clone()).unwrap();
                    commands.push(command);
                }
                self.0.regroup().unwrap();
            }
            self.0.advance(seconds * 1_000 / ticks).unwrap();
        }
        commands
    }

    fn apply(&mut self, command: Command) {
        self.0.apply(command).unwrap();
        self.advance_s(1);
    }

    fn job(&self, id: &JobId) -> &Job {
        self.0.state.job(id).unwrap()
    }

    fn plan(&self, id: &JobId) -> JobPlan {
        self.0.plan(0).job(self.job(id)).unwrap()
    }

    fn sizes<const N: usize>(&self, jobs: [&JobId; N]) -> [usize; N] {
        jobs.map(|id| self.job(id).live_workers().count())
    }

    fn nodes(&self, id: &JobId) -> Vec<&str> {
        let live = self
            .job(id)
            .workers
            .values()
            .filter(|worker| worker.is_live());
        Vec::from_iter(BTreeSet::from_iter(live.map(|worker| worker.node.as_str())))
    }
}

#[test]
fn urgent_job_shrinks_other_jobs_before_pausing_any() {
    let mut scenario = Scenario::new(&[("x", 4)]);
    let plain = scenario.submit("a 1 low", LONG_S);
    let ranged = scenario.submit("a 1:3", LONG_S);
    let first = scenario.submit("a 2 high", 100);
    assert_eq!(scenario.sizes([&plain, &ranged, &first]), [1, 1, 2]);
    let second = scenario.submit("a 1 high", 100);
    assert_eq!(
        scenario.sizes([&plain, &ranged, &first, &second]),
        [0, 1, 2, 1]
    );
    scenario.advance_s(200);
    assert_eq!(scenario.sizes([&plain, &ranged]), [1, 3]);
}

#[test]
fn free_slot_grows_a_higher_ranked_job_while_a_new_job_waits_for_an_ending_one() {
    for (args, quota) in [("a 1:2 high", 0), ("a 1:2 low", 2)] {
        let mut scenario = Scenario::new(&[("x", 3)]);
        scenario.apply(Command::SetQuota {
            user: user("a"),
            slots: quota,
        });
        let blocker = scenario.submit("a 1 high", LONG_S);
        let ending = scenario.submit("b 1", 100);
        let growing = scenario.submit(args, LONG_S);
        scenario.advance_s(80);
        scenario.0.add_user(&user("c"));
        let waiting = scenario.submit("c 1", LONG_S);
        let (job, reason) = (blocker, "to free a slot".to_owned());
        scenario.apply(Command::PauseJob { job, reason });
        assert_eq!(
            scenario.sizes([&growing, &ending, &waiting]),
            [2, 1, 0],
            "{args}"
        );
        scenario.advance_s(30);
        assert_eq!(scenario.sizes([&growing, &waiting]), [2, 1], "{args}");
    }
}

#[test]
fn plain_job_is_paused_and_never_shrunk() {
    let mut scenario = Scenario::new(&[("x", 4)]);
    let plain = scenario.submit("a 4", LONG_S);
    let urgent = scenario.submit("b 1 high", 100);
    assert_eq!(scenario.sizes([&plain, &urgent]), [0, 1]);
    assert_eq!(scenario.plan(&plain).position, Some(1));
}

#[test]
fn job_grows_only_to_sizes_that_shorten_its_step() {
    let mut scenario = Scenario::new(&[("x", 7)]);
    let job = scenario.submit("a 1:8", LONG_S);
    scenario.advance_s(100);
    assert_eq!(scenario.sizes([&job]), [4]);
}

#[test]
fn users_share_equally_after_the_minimum_resize_interval() {
    let mut scenario = Scenario::new(&[("x", 8)]);
    let wide = scenario.submit("a 1:8", LONG_S);
    let many = [(); 6].map(|()| scenario.submit("b 1", LONG_S));
    assert_eq!(scenario.sizes([&wide]), [8]);
    scenario.advance_s(30);
    assert_eq!(scenario.sizes([&wide]), [4]);
    assert_eq!(scenario.sizes(many.each_ref()), [1, 1, 1, 1, 0, 0]);
}

#[test]
fn users_take_turns_on_one_slot() {
    let mut scenario = Scenario::new(&[("x", 1)]);
    let flood = [(); 3].map(|()| scenario.submit("a 1", 100));
    let other = scenario.submit("b 1", 100);
    scenario.advance_s(50);
    assert_eq!(scenario.sizes([&flood[0], &other]), [1, 0]);
    scenario.advance_s(60);
    assert_eq!(scenario.sizes([&flood[1], &other]), [0, 1]);
}

#[test]
fn quota_is_lent_and_taken_back_even_from_a_higher_priority() {
    let mut scenario = Scenario::new(&[("x", 4)]);
    scenario.apply(Command::SetQuota {
        user: user("b"),
        slots: 3,
    });
    let borrower = scenario.submit("a 1:4 high", LONG_S);
    assert_eq!(scenario.sizes([&borrower]), [4]);
    let owner = scenario.submit("b 3 low", LONG_S);
    assert_eq!(scenario.sizes([&borrower, &owner]), [1, 3]);
}

#[test]
fn reclaiming_a_quota_does_not_pause_a_job_that_still_fits() {
    let mut scenario = Scenario::new(&[("x", 3)]);
    scenario.apply(Command::SetQuota {
        user: user("b"),
        slots: 2,
    });
    let small = scenario.submit("a 1:3", LONG_S);
    let large = scenario.submit("a 2 high", LONG_S);
    let started = scenario.job(&small).scheduling.since_unix_ms;
    let owner = scenario.submit("b 2 low", LONG_S);
    assert_eq!(scenario.sizes([&small, &large, &owner]), [1, 0, 2]);
    assert_eq!(scenario.job(&small).scheduling.since_unix_ms, started);
}

#[test]
fn resumed_job_queues_like_a_new_one() {
    let mut scenario = Scenario::new(&[("x", 1)]);
    let [first, second, third] = [100, 100, 100].map(|seconds| scenario.submit("a 1", seconds));
    scenario.apply(Command::PauseJob {
        job: first.clone(),
        reason: String::new(),
    });
    scenario.apply(Command::ResumeJob {
        job: first.clone(),
        from_start: None,
        may_move: false,
    });
    scenario.advance_s(110);
    assert!(scenario.job(&second).phase.is_over());
    assert_eq!(scenario.sizes([&first, &third]), [0, 1]);
}

#[test]
fn backfilled_job_makes_way_when_the_older_one_fits() {
    let mut scenario = Scenario::new(&[("x", 4)]);
    let running = scenario.submit("a 2", 100);
    let large = scenario.submit("a 4", 100);
    let small = scenario.submit("a 2", LONG_S);
    assert_eq!(scenario.sizes([&running, &large, &small]), [2, 0, 2]);
    scenario.advance_s(110);
    assert_eq!(scenario.sizes([&large, &small]), [4, 0]);
}

#[test]
fn short_job_with_a_range_overtakes_and_plain_ones_keep_their_order() {
    for (args, sizes) in [("a 1:1", [0, 1]), ("a 1", [1, 0])] {
        let mut scenario = Scenario::new(&[("x", 1)]);
        let jobs = [LONG_S, 500].map(|seconds| scenario.submit(args, seconds));
        scenario.advance_s(100);
        assert_eq!(scenario.sizes(jobs.each_ref()), sizes, "{args}");
    }
}

#[test]
fn job_of_low_priority_gets_its_turn_after_two_days() {
    let mut scenario = Scenario::new(&[("x", 1)]);
    let low = scenario.submit("a 1 low", LONG_S);
    let high = scenario.submit("a 1 high", LONG_S);
    scenario.advance_s(47 * 3_600);
    assert_eq!(scenario.sizes([&low, &high]), [0, 1]);
    scenario.advance_s(2 * 3_600);
    assert_eq!(scenario.sizes([&low, &high]), [1, 0]);
}

#[test]
fn job_that_cannot_fit_does_not_block_the_queue() {
    let mut scenario = Scenario::new(&[("x", 2), ("y", 2)]);
    let [mixed, unlabelled, fits] =
        ["a 3", "a 1 z", "a 2 y"].map(|args| scenario.submit(args, 100));
    assert!(scenario.plan(&mixed).never_fits && scenario.plan(&unlabelled).never_fits);
    assert_eq!(scenario.nodes(&fits), ["n1"]);
}

#[test]
fn small_jobs_fill_a_node_and_leave_a_whole_one_for_a_large_job() {
    let mut scenario = Scenario::new(&[("x", 4), ("x", 4)]);
    let jobs = ["a 1", "a 2", "a 4"].map(|args| scenario.submit(args, 100));
    assert_eq!(
        jobs.each_ref().map(|job| scenario.nodes(job)),
        [["n0"], ["n0"], ["n1"]]
    );
}

#[test]
fn urgent_job_displaces_the_lowest_priority_of_all_kinds() {
    let mut scenario = Scenario::new(&[("x", 1), ("y", 1)]);
    let jobs = ["a 1 x", "a 1 low y", "a 1 high"].map(|args| scenario.submit(args, 100));
    assert_eq!(scenario.sizes(jobs.each_ref()), [1, 0, 1]);
}

#[test]
fn scale_and_priority_take_effect_at_once() {
    let mut scenario = Scenario::new(&[("x", 4)]);
    let job = scenario.submit("a 4", LONG_S);
    let waiting = scenario.submit("a 4 low", LONG_S);
    for (workers, size) in [("2", 2), ("1:4", 4)] {
        scenario.apply(Command::ChangeJob {
            job: job.clone(),
            workers: workers.parse().ok(),
            priority: None,
        });
        assert_eq!(scenario.sizes([&job, &waiting]), [size, 0]);
    }
    scenario.apply(Command::ChangeJob {
        job: waiting.clone(),
        workers: None,
        priority: Some(Priority::High),
    });
    assert_eq!(scenario.sizes([&job, &waiting]), [0, 4]);
}

#[test]
fn expected_start_follows_from_the_measured_rate() {
    let mut scenario = Scenario::new(&[("x", 1)]);
    let jobs = [1_000, 100, 100].map(|seconds| scenario.submit("a 1", seconds));
    let submitted = scenario.job(&jobs[0]).times.submitted.unwrap();
    let start = scenario.plan(&jobs[1]).expected_start_unix_ms.unwrap();
    assert_eq!((start - submitted) / 20_000, 50);
    assert_eq!(
        scenario.plan(&jobs[2]).expected_start_unix_ms,
        None,
        "the job before it has no rate yet"
    );
}

#[test]
fn two_gpu_worker_takes_two_slots_on_one_node_and_leaves_spare_slots_to_others() {
    let mut scenario = Scenario::new(&[("x", 3), ("x", 3)]);
    let staged = scenario.submit("a 1:4x2", LONG_S);
    let plain = scenario.submit("b 1:4", LONG_S);
    scenario.advance_s(100);
    assert_eq!(scenario.sizes([&staged, &plain]), [2, 2]);
    assert_eq!(scenario.nodes(&staged), ["n0", "n1"]);
    let too_wide = scenario.submit("a 1x4", LONG_S);
    let (state, job) = (&scenario.0.state, scenario.job(&too_wide));
    let reason = scenario
        .0
        .plan(0)
        .wait_reason(state, job)
        .unwrap()
        .to_string();
    assert!(
        scenario.plan(&too_wide).never_fits && reason.contains("4 free slots on one node"),
        "{reason}"
    );
}

#[test]
fn urgent_two_gpu_worker_displaces_two_single_gpu_workers() {
    let mut scenario = Scenario::new(&[("x", 4)]);
    let plain = scenario.submit("a 1:4", LONG_S);
    let urgent = scenario.submit("a 1x2 high", LONG_S);
    assert_eq!(scenario.sizes([&plain, &urgent]), [2, 1]);
}

#[test]
fn slots_for_a_two_gpu_worker_are_freed_on_one_node() {
    let mut scenario = Scenario::new(&[("x", 2), ("x", 2)]);
    let small = [LONG_S, 10, LONG_S, 10].map(|seconds| scenario.submit("a 1", seconds));
    scenario.advance_s(100);
    let urgent = scenario.submit("a 1x2 high", LONG_S);
    scenario.advance_s(100);
    assert_eq!(scenario.sizes([&small[0], &small[2], &urgent]), [1, 1, 1]);
}

#[test]
fn displaced_job_does_not_return_to_the_slot_that_it_has_to_give_up() {
    let mut scenario = Scenario::new(&[("x", 2)]);
    let urgent = scenario.submit("a 1x2 high", LONG_S);
    let (job, reason) = (urgent.clone(), "to free its slots".to_owned());
    scenario.apply(Command::PauseJob { job, reason });
    let small = scenario.submit("a 1", LONG_S);
    let node = NodeId::try_from("n1".to_owned()).unwrap();
    scenario.0.add_node(node, 1, gpu_label("x")).unwrap();
    let resume = Command::ResumeJob {
        job: urgent.clone(),
        from_start: None,
        may_move: false,
    };
    scenario.0.apply(resume).unwrap();
    let is_displaced = |command: &&Command| matches!(command, Command::ResizeJob { job, resize: Resize::Shrink { .. } } if *job == small);
    assert_eq!(
        scenario.advance_s(10).iter().filter(is_displaced).count(),
        1
    );
    assert_eq!(scenario.nodes(&urgent), ["n0"]);
    assert_eq!(scenario.nodes(&small), ["n1"]);
}
