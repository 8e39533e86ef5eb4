//! What the scheduler does in the situations that its manual describes.

use std::collections::BTreeSet;

use convoy_common::ids::{JobId, NodeId, UserName};
use convoy_common::scheduling::{JobRequest, Priority, WorkerRange};
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;
use convoy_state_machine::job::Job;
use convoy_state_machine::scheduler::JobPlan;
use convoy_testbed::{ModelCluster, ModelJob};

use super::{RESIZE_MS, label};

/// A job's work, in seconds of all its workers together being busy.
const LONG_S: u64 = 1_000_000;

struct Story(ModelCluster);

fn user(name: &str) -> UserName {
    UserName::try_from(name.to_owned()).unwrap()
}

impl Story {
    /// Nodes with a kind of GPU and slots, and the users `a` and `b`.
    fn new(nodes: &[(&str, u32)]) -> Self {
        let mut cluster = ModelCluster::new(0, RESIZE_MS);
        for (number, (kind, slots)) in nodes.iter().enumerate() {
            let node = NodeId::try_from(format!("n{number}")).unwrap();
            cluster.add_node(node, *slots, label(kind)).unwrap();
        }
        for name in ["a", "b"] {
            cluster.add_user(&user(name));
        }
        Self(cluster)
    }

    /// `words` are the owner and the workers, as `1:4` or `1:4x2` with two slots each, then perhaps
    /// a priority or a kind of GPU.
    fn submit(&mut self, words: &str, seconds: u64) -> JobId {
        let words = Vec::from_iter(words.split(' '));
        let (workers, slots) = words[1].split_once('x').unwrap_or((words[1], "1"));
        let workers: WorkerRange = workers.parse().unwrap();
        let mut request = JobRequest {
            min_workers: workers.min,
            ..JobRequest::default()
        };
        for word in &words[2..] {
            match word.parse() {
                Ok(priority) => request.priority = priority,
                Err(_) => request.required_labels = label(word),
            }
        }
        let job = ModelJob {
            owner: Some(user(words[0])),
            workers: workers.max,
            slots: slots.parse().unwrap(),
            request,
            steps: seconds,
            shard_ms: 1e3,
        };
        let id = self.0.submit(job).unwrap();
        self.pass_s(1);
        id
    }

    /// In at most a hundred ticks. Returns the scheduler's commands.
    fn pass_s(&mut self, seconds: u64) -> Vec<Command> {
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

    fn order(&mut self, command: Command) {
        self.0.apply(command).unwrap();
        self.pass_s(1);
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
fn urgent_job_shrinks_others_at_once_and_pauses_them_only_then() {
    let mut story = Story::new(&[("x", 4)]);
    let plain = story.submit("a 1 low", LONG_S);
    let ranged = story.submit("a 1:3", LONG_S);
    let first = story.submit("a 2 high", 100);
    assert_eq!(story.sizes([&plain, &ranged, &first]), [1, 1, 2]);
    let second = story.submit("a 1 high", 100);
    assert_eq!(
        story.sizes([&plain, &ranged, &first, &second]),
        [0, 1, 2, 1]
    );
    story.pass_s(200);
    assert_eq!(story.sizes([&plain, &ranged]), [1, 3]);
}

#[test]
fn start_waits_for_an_ending_job_and_leaves_the_free_slot_to_growth_of_a_higher_level() {
    for (words, quota) in [("a 1:2 high", 0), ("a 1:2 low", 2)] {
        let mut story = Story::new(&[("x", 3)]);
        story.order(Command::SetQuota {
            user: user("a"),
            slots: quota,
        });
        let blocker = story.submit("a 1 high", LONG_S);
        let ending = story.submit("b 1", 100);
        let growing = story.submit(words, LONG_S);
        story.pass_s(80);
        story.0.add_user(&user("c"));
        let waiting = story.submit("c 1", LONG_S);
        let (job, reason) = (blocker, "to free a slot".to_owned());
        story.order(Command::PauseJob { job, reason });
        assert_eq!(
            story.sizes([&growing, &ending, &waiting]),
            [2, 1, 0],
            "{words}"
        );
        story.pass_s(30);
        assert_eq!(story.sizes([&growing, &waiting]), [2, 1], "{words}");
    }
}

#[test]
fn plain_job_is_paused_and_never_shrunk() {
    let mut story = Story::new(&[("x", 4)]);
    let plain = story.submit("a 4", LONG_S);
    let urgent = story.submit("b 1 high", 100);
    assert_eq!(story.sizes([&plain, &urgent]), [0, 1]);
    assert_eq!(story.plan(&plain).position, Some(1));
}

#[test]
fn job_has_only_sizes_that_shorten_its_step() {
    let mut story = Story::new(&[("x", 7)]);
    let job = story.submit("a 1:8", LONG_S);
    story.pass_s(100);
    assert_eq!(story.sizes([&job]), [4]);
}

#[test]
fn users_share_equally_once_the_least_time_between_resizes_has_passed() {
    let mut story = Story::new(&[("x", 8)]);
    let wide = story.submit("a 1:8", LONG_S);
    let many = [(); 6].map(|()| story.submit("b 1", LONG_S));
    assert_eq!(story.sizes([&wide]), [8]);
    story.pass_s(30);
    assert_eq!(story.sizes([&wide]), [4]);
    assert_eq!(story.sizes(many.each_ref()), [1, 1, 1, 1, 0, 0]);
}

#[test]
fn users_take_turns_on_one_slot() {
    let mut story = Story::new(&[("x", 1)]);
    let flood = [(); 3].map(|()| story.submit("a 1", 100));
    let other = story.submit("b 1", 100);
    story.pass_s(50);
    assert_eq!(story.sizes([&flood[0], &other]), [1, 0]);
    story.pass_s(60);
    assert_eq!(story.sizes([&flood[1], &other]), [0, 1]);
}

#[test]
fn quota_is_lent_and_taken_back_even_from_a_higher_priority() {
    let mut story = Story::new(&[("x", 4)]);
    story.order(Command::SetQuota {
        user: user("b"),
        slots: 3,
    });
    let borrower = story.submit("a 1:4 high", LONG_S);
    assert_eq!(story.sizes([&borrower]), [4]);
    let owner = story.submit("b 3 low", LONG_S);
    assert_eq!(story.sizes([&borrower, &owner]), [1, 3]);
}

#[test]
fn quota_pauses_no_job_whose_slots_are_left_over() {
    let mut story = Story::new(&[("x", 3)]);
    story.order(Command::SetQuota {
        user: user("b"),
        slots: 2,
    });
    let small = story.submit("a 1:3", LONG_S);
    let large = story.submit("a 2 high", LONG_S);
    let started = story.job(&small).scheduling.since_unix_ms;
    let owner = story.submit("b 2 low", LONG_S);
    assert_eq!(story.sizes([&small, &large, &owner]), [1, 0, 2]);
    assert_eq!(story.job(&small).scheduling.since_unix_ms, started);
}

#[test]
fn resumed_job_queues_like_a_new_one() {
    let mut story = Story::new(&[("x", 1)]);
    let [first, second, third] = [100, 100, 100].map(|seconds| story.submit("a 1", seconds));
    story.order(Command::PauseJob {
        job: first.clone(),
        reason: String::new(),
    });
    story.order(Command::ResumeJob {
        job: first.clone(),
        from_start: None,
        may_move: false,
    });
    story.pass_s(110);
    assert!(story.job(&second).phase.is_over());
    assert_eq!(story.sizes([&first, &third]), [0, 1]);
}

#[test]
fn backfilled_job_makes_way_when_the_older_one_fits() {
    let mut story = Story::new(&[("x", 4)]);
    let running = story.submit("a 2", 100);
    let large = story.submit("a 4", 100);
    let small = story.submit("a 2", LONG_S);
    assert_eq!(story.sizes([&running, &large, &small]), [2, 0, 2]);
    story.pass_s(110);
    assert_eq!(story.sizes([&large, &small]), [4, 0]);
}

#[test]
fn short_job_with_a_range_overtakes_and_plain_ones_keep_their_order() {
    for (words, sizes) in [("a 1:1", [0, 1]), ("a 1", [1, 0])] {
        let mut story = Story::new(&[("x", 1)]);
        let jobs = [LONG_S, 500].map(|seconds| story.submit(words, seconds));
        story.pass_s(100);
        assert_eq!(story.sizes(jobs.each_ref()), sizes, "{words}");
    }
}

#[test]
fn job_of_low_priority_gets_its_turn_after_two_days() {
    let mut story = Story::new(&[("x", 1)]);
    let low = story.submit("a 1 low", LONG_S);
    let high = story.submit("a 1 high", LONG_S);
    story.pass_s(47 * 3_600);
    assert_eq!(story.sizes([&low, &high]), [0, 1]);
    story.pass_s(2 * 3_600);
    assert_eq!(story.sizes([&low, &high]), [1, 0]);
}

#[test]
fn job_that_cannot_fit_holds_up_nobody() {
    let mut story = Story::new(&[("x", 2), ("y", 2)]);
    let [mixed, unlabelled, fits] = ["a 3", "a 1 z", "a 2 y"].map(|words| story.submit(words, 100));
    assert!(story.plan(&mixed).never_fits && story.plan(&unlabelled).never_fits);
    assert_eq!(story.nodes(&fits), ["n1"]);
}

#[test]
fn small_jobs_fill_a_node_and_leave_a_whole_one_for_a_large_job() {
    let mut story = Story::new(&[("x", 4), ("x", 4)]);
    let jobs = ["a 1", "a 2", "a 4"].map(|words| story.submit(words, 100));
    assert_eq!(
        jobs.each_ref().map(|job| story.nodes(job)),
        [["n0"], ["n0"], ["n1"]]
    );
}

#[test]
fn urgent_job_displaces_the_lowest_priority_of_all_kinds() {
    let mut story = Story::new(&[("x", 1), ("y", 1)]);
    let jobs = ["a 1 x", "a 1 low y", "a 1 high"].map(|words| story.submit(words, 100));
    assert_eq!(story.sizes(jobs.each_ref()), [1, 0, 1]);
}

#[test]
fn scale_and_priority_take_effect_at_once() {
    let mut story = Story::new(&[("x", 4)]);
    let job = story.submit("a 4", LONG_S);
    let waiting = story.submit("a 4 low", LONG_S);
    for (workers, size) in [("2", 2), ("1:4", 4)] {
        story.order(Command::ChangeJob {
            job: job.clone(),
            workers: workers.parse().ok(),
            priority: None,
        });
        assert_eq!(story.sizes([&job, &waiting]), [size, 0]);
    }
    story.order(Command::ChangeJob {
        job: waiting.clone(),
        workers: None,
        priority: Some(Priority::High),
    });
    assert_eq!(story.sizes([&job, &waiting]), [0, 4]);
}

#[test]
fn expected_start_follows_from_the_measured_rate() {
    let mut story = Story::new(&[("x", 1)]);
    let jobs = [1_000, 100, 100].map(|seconds| story.submit("a 1", seconds));
    let submitted = story.job(&jobs[0]).times.submitted.unwrap();
    let start = story.plan(&jobs[1]).expected_start_unix_ms.unwrap();
    assert_eq!((start - submitted) / 20_000, 50);
    assert_eq!(
        story.plan(&jobs[2]).expected_start_unix_ms,
        None,
        "the job before it has no rate yet"
    );
}

#[test]
fn worker_of_two_gpus_takes_two_slots_of_one_node_and_leaves_the_odd_ones_to_others() {
    let mut story = Story::new(&[("x", 3), ("x", 3)]);
    let staged = story.submit("a 1:4x2", LONG_S);
    let plain = story.submit("b 1:4", LONG_S);
    story.pass_s(100);
    assert_eq!(story.sizes([&staged, &plain]), [2, 2]);
    assert_eq!(story.nodes(&staged), ["n0", "n1"]);
    let too_wide = story.submit("a 1x4", LONG_S);
    let (state, job) = (&story.0.state, story.job(&too_wide));
    let reason = story.0.plan(0).wait_reason(state, job).unwrap().to_string();
    assert!(
        story.plan(&too_wide).never_fits && reason.contains("4 free slots of one node"),
        "{reason}"
    );
}

#[test]
fn urgent_worker_of_two_gpus_displaces_two_workers_of_one() {
    let mut story = Story::new(&[("x", 4)]);
    let plain = story.submit("a 1:4", LONG_S);
    let urgent = story.submit("a 1x2 high", LONG_S);
    assert_eq!(story.sizes([&plain, &urgent]), [2, 1]);
}

#[test]
fn room_for_a_worker_of_two_gpus_is_made_on_one_node() {
    let mut story = Story::new(&[("x", 2), ("x", 2)]);
    let small = [LONG_S, 10, LONG_S, 10].map(|seconds| story.submit("a 1", seconds));
    story.pass_s(100);
    let urgent = story.submit("a 1x2 high", LONG_S);
    story.pass_s(100);
    assert_eq!(story.sizes([&small[0], &small[2], &urgent]), [1, 1, 1]);
}

#[test]
fn displaced_job_does_not_return_to_the_slot_that_it_has_to_give_up() {
    let mut story = Story::new(&[("x", 2)]);
    let urgent = story.submit("a 1x2 high", LONG_S);
    let (job, reason) = (urgent.clone(), "to free its slots".to_owned());
    story.order(Command::PauseJob { job, reason });
    let small = story.submit("a 1", LONG_S);
    let node = NodeId::try_from("n1".to_owned()).unwrap();
    story.0.add_node(node, 1, label("x")).unwrap();
    let resume = Command::ResumeJob {
        job: urgent.clone(),
        from_start: None,
        may_move: false,
    };
    story.0.apply(resume).unwrap();
    let is_displaced = |command: &&Command| matches!(command, Command::ResizeJob { job, resize: Resize::Shrink { .. } } if *job == small);
    assert_eq!(story.pass_s(10).iter().filter(is_displaced).count(), 1);
    assert_eq!(story.nodes(&urgent), ["n0"]);
    assert_eq!(story.nodes(&small), ["n1"]);
}
