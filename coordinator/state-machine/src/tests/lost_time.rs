//! Tests of a job's productive and lost time, and of the lost slot time in the usage history.

use std::time::Duration;

use convoy_common::goodput::{TimeAccount, Waits};
use convoy_common::lost_time::{LostTime, LostTimeCause, TimeBreakdown};

use super::fixtures::*;
use crate::codec::{encoded_bytes, read_snapshot, write_snapshot};
use crate::command::{Command, Envelope, Fence, Resize};
use crate::records::Progress;
use crate::version::ClusterVersion;
use crate::view::{self, LiveState, TimeView, job_view};

use LostTimeCause::{DataWait, Other, Rework, Startup, Waiting};

/// A job with two workers that gets its slots at second 100, and starts training at second 130.
/// Its steps take one second.
struct Timeline {
    scenario: Scenario,
    attempts: u64,
    /// The workers' account, and their completed steps.
    account: TimeAccount,
    step: u64,
}

impl Timeline {
    fn placed(version: ClusterVersion) -> Self {
        let mut timeline = Self {
            scenario: Scenario::submitted(),
            attempts: 0,
            account: TimeAccount::default(),
            step: 0,
        };
        timeline.apply(10, Command::SetClusterVersion { version });
        timeline.place(100);
        timeline
    }

    fn training() -> Self {
        let mut timeline = Self::placed(ClusterVersion::LOST_TIME);
        timeline.form(130);
        timeline
    }

    fn apply(&mut self, second: u64, command: Command) {
        self.scenario.apply_ok(Envelope {
            unix_ms: Some(1_000 * second),
            ..command.into()
        });
    }

    fn place(&mut self, second: u64) {
        let command = place_workers(&self.scenario.id, &[("a", 0), ("a", 1)]);
        self.apply(second, command);
    }

    fn readmit(&mut self, second: u64) {
        let job = self.scenario.id.clone();
        let resize = Resize::Readmit { workers: 2 };
        self.apply(second, Command::ResizeJob { job, resize });
        let decision = replacements(&self.scenario.cluster, self.scenario.job());
        let job = self.scenario.id.clone();
        self.apply(
            second,
            Command::ReplaceWorkers {
                job,
                placements: decision,
            },
        );
    }

    /// Forms a generation whose workers start a new account, by a clock that is a day ahead.
    fn form(&mut self, second: u64) {
        self.attempts += 1;
        let formation = formation(self.scenario.job(), self.attempts, self.step);
        self.apply(second, Command::FormGeneration(formation));
        let by = self.fence();
        self.apply(second, Command::GenerationStarted { by, start: None });
        self.account = TimeAccount::starting_at(1_000 * (second + 86_400));
    }

    fn fence(&self) -> Fence {
        let newest = self.scenario.job().newest_generation().unwrap();
        Fence {
            worker: self.scenario.job().live_workers().next().unwrap(),
            generation: newest.number,
            attempt: newest.attempt,
        }
    }

    /// The report after further `steps`, of which `data_s` seconds were spent waiting for data.
    fn train(&mut self, steps: u64, data_s: u64) -> Progress {
        self.account.record_step(2, 64, Duration::from_secs(steps));
        self.account.waits.data_us += 1_000_000 * data_s;
        self.step += steps;
        let mut report = progress(self.step);
        report.position.generation = self.scenario.job().current_generation();
        report.time = Some(Box::new(self.account));
        report
    }

    fn record(&mut self, second: u64, steps: u64, data_s: u64) {
        let (by, progress) = (self.fence(), self.train(steps, data_s));
        self.apply(second, Command::RecordProgress { by, progress });
    }

    fn end_workers(&mut self, second: u64) {
        for worker in Vec::from_iter(self.scenario.job().live_workers()) {
            self.apply(second, worker_exited(worker));
        }
    }

    fn cancel(&mut self, second: u64) {
        let (job, reason) = (self.scenario.id.clone(), String::new());
        self.apply(second, Command::CancelJob { job, reason });
    }

    /// The view of a leader that has only a snapshot of the state, and perhaps a `newest` report.
    fn view(&self, second: u64, newest: Option<&Progress>) -> Option<TimeView> {
        let mut snapshot = Vec::new();
        write_snapshot(&self.scenario.cluster, &mut snapshot).unwrap();
        let cluster = read_snapshot(&snapshot[..]).unwrap();
        let job = cluster.job(&self.scenario.id).unwrap();
        with_fresh_leader(|live| {
            let live = LiveState {
                unix_ms: 1_000 * second,
                progress: newest,
                ..live
            };
            job_view(&cluster, job, live).time
        })
    }

    fn whole_job(&self, second: u64) -> TimeBreakdown {
        self.view(second, None).unwrap().whole_job.time
    }

    /// The slot time that the job has used and lost.
    fn usage(&self, second: u64) -> (u64, LostTime) {
        let history = self.scenario.cluster.usage_history();
        let entry = history.report(0, 1_000 * second).jobs.remove(0);
        (entry.slot_ms, entry.lost)
    }
}

fn seconds(productive: u64, lost: &[(LostTimeCause, u64)]) -> TimeBreakdown {
    let mut time = TimeBreakdown {
        productive_ms: 1_000 * productive,
        ..TimeBreakdown::default()
    };
    for (cause, seconds) in lost {
        time.lost[*cause] = 1_000 * seconds;
    }
    time
}

#[test]
fn start_up_grows_until_the_workers_train() {
    let mut timeline = Timeline::placed(ClusterVersion::LOST_TIME);
    assert_eq!(timeline.view(100, None), None);
    assert_eq!(timeline.whole_job(120), seconds(0, &[(Startup, 20)]));
    timeline.form(130);
    // The report is three seconds old when it is recorded.
    timeline.record(143, 10, 0);
    assert_eq!(timeline.whole_job(145), seconds(10, &[(Startup, 30)]));
}

#[test]
fn parts_of_an_ended_job_add_up_to_its_time_and_stay_as_they_are() {
    let mut timeline = Timeline::training();
    timeline.record(180, 50, 40);
    timeline.record(230, 50, 30);
    timeline.cancel(232);
    timeline.end_workers(240);
    let expected = seconds(30, &[(Startup, 30), (DataWait, 70), (Other, 2)]);
    assert_eq!(expected.total_ms(), 232_000 - 100_000);
    let view = timeline.view(9_000, None).unwrap();
    assert_eq!(
        (view.whole_job.time, view.recent.time),
        (expected, expected)
    );
    assert_eq!(
        timeline.usage(9_000),
        (264_000, expected.lost.plus(&expected.lost))
    );
}

#[test]
fn uncommitted_report_is_shown_with_the_cure_of_its_largest_loss() {
    let mut timeline = Timeline::training();
    timeline.record(140, 10, 0);
    let newest = timeline.train(60, 50);
    let period = timeline.view(200, Some(&newest)).unwrap().whole_job;
    assert_eq!(period.time, seconds(20, &[(Startup, 30), (DataWait, 50)]));
    let loss = period.largest_loss.unwrap();
    assert_eq!(loss.cause, DataWait);
    assert!(loss.cure.contains("`convoy profile digits-1`"), "{loss:?}");
}

#[test]
fn cure_of_a_data_wait_comes_from_the_leaders_cache() {
    let mut timeline = Timeline::training();
    timeline.record(230, 100, 90);
    let wait = view::DataWait {
        share: 0.0,
        cure: "load less",
        reason: None,
    };
    let scenario = &timeline.scenario;
    let time = with_fresh_leader(|live| {
        let data_wait = Some(&wait);
        let live = LiveState { data_wait, ..live };
        job_view(&scenario.cluster, scenario.job(), live).time
    });
    let loss = time.unwrap().whole_job.largest_loss.unwrap();
    assert!(loss.cure.starts_with("load less; "), "{loss:?}");
}

#[test]
fn last_ten_minutes_show_only_the_recent_loss() {
    let mut timeline = Timeline::training();
    for report in 1..=720 {
        timeline.record(130 + 10 * report, 10, 0);
    }
    let view = timeline.view(7_330, None).unwrap();
    assert_eq!(view.recent.time, seconds(600, &[]));
    assert_eq!(view.whole_job.largest_loss, None);
    for report in 1..=25 {
        timeline.record(7_330 + 10 * report, 10, 8);
    }
    let view = timeline.view(7_580, None).unwrap();
    assert_eq!(view.recent.time, seconds(400, &[(DataWait, 200)]));
    let expected = seconds(7_250, &[(Startup, 30), (DataWait, 200)]);
    assert_eq!(view.whole_job.time, expected);
    let tracker = timeline.scenario.job().time_tracker.as_ref().unwrap();
    assert!(encoded_bytes(tracker) < 1_000);
}

#[test]
fn account_that_jumps_back_and_forth_does_not_grow_the_state() {
    let mut timeline = Timeline::training();
    for report in 1..=300 {
        for jump_ms in [0, 61_000] {
            timeline.account.spent.steps_us = 1_000 * (report + jump_ms);
            timeline.record(140, 0, 0);
        }
    }
    let tracker = timeline.scenario.job().time_tracker.as_ref().unwrap();
    assert!(encoded_bytes(tracker) < 2_000);
}

#[test]
fn stall_counts_as_waiting_while_it_lasts_and_if_the_job_ends_in_it() {
    let mut timeline = Timeline::training();
    timeline.record(140, 10, 0);
    let (job, reason) = (timeline.scenario.id.clone(), String::new());
    timeline.apply(170, Command::RecordStall { job, reason });
    let stalled_for = |waiting| seconds(10, &[(Startup, 30), (Waiting, waiting)]);
    assert_eq!(timeline.whole_job(200), stalled_for(60));
    timeline.cancel(300);
    assert_eq!(timeline.whole_job(400), stalled_for(160));
}

#[test]
fn rollback_turns_only_productive_time_into_rework() {
    let mut timeline = Timeline::training();
    timeline.record(230, 100, 20);
    timeline.attempts += 1;
    let rollback = Command::RestoreFrom {
        job: timeline.scenario.id.clone(),
        current: timeline.scenario.job().current_generation(),
        attempt: attempt(timeline.attempts),
        checkpoint: None,
        reason: String::new(),
    };
    timeline.apply(235, rollback);
    timeline.step = 0;
    timeline.form(250);
    timeline.record(260, 10, 0);
    let lost = [(Startup, 30), (DataWait, 20), (Rework, 80), (Waiting, 20)];
    let view = timeline.view(260, None).unwrap();
    assert_eq!(view.whole_job.time, seconds(10, &lost));
    assert_eq!(view.recent.time, view.whole_job.time);
    assert_eq!(timeline.usage(260).1[Rework], 160_000);
}

#[test]
fn waiting_without_slots_costs_time_but_no_slot_time() {
    let mut timeline = Timeline::training();
    timeline.record(140, 10, 0);
    timeline.end_workers(140);
    let expected = seconds(10, &[(Startup, 30), (Waiting, 3_600)]);
    let view = timeline.view(3_740, None).unwrap();
    assert_eq!(view.whole_job.time, expected);
    assert_eq!(view.recent.time, seconds(0, &[(Waiting, 600)]));
    timeline.cancel(3_740);
    assert_eq!(timeline.whole_job(4_000), expected);
    assert_eq!(
        timeline.usage(4_000),
        (80_000, seconds(0, &[(Startup, 60)]).lost)
    );
}

#[test]
fn pause_is_left_out_and_is_followed_by_another_start_up() {
    let mut timeline = Timeline::training();
    timeline.record(140, 10, 0);
    let (job, reason) = (timeline.scenario.id.clone(), String::new());
    timeline.apply(140, Command::PauseJob { job, reason });
    let unrecorded = timeline.train(0, 0);
    timeline.end_workers(141);
    let paused = seconds(10, &[(Startup, 30), (Other, 1)]);
    assert_eq!(timeline.whole_job(500), paused);
    let resume = Command::ResumeJob {
        job: timeline.scenario.id.clone(),
        from_start: None,
        may_move: false,
    };
    timeline.apply(900, resume);
    assert_eq!(timeline.whole_job(950), paused, "it is queued");
    timeline.readmit(1_000);
    let view = timeline.view(1_005, Some(&unrecorded)).unwrap();
    assert_eq!(view.whole_job.time.lost[Startup], 35_000);
    timeline.form(1_020);
    timeline.record(1_030, 10, 0);
    let expected = seconds(20, &[(Startup, 50), (Other, 1)]);
    assert_eq!(timeline.whole_job(1_030), expected);
}

#[test]
fn older_cluster_stores_nothing_new_and_counts_from_its_upgrade() {
    let mut timeline = Timeline::placed(ClusterVersion::USAGE_HISTORY);
    timeline.form(130);
    timeline.record(140, 10, 0);
    let (by, progress) = (timeline.fence(), timeline.train(0, 5));
    timeline.apply(140, Command::RecordProgress { by, progress });
    let job = timeline.scenario.job();
    assert_eq!(job.recorded_account().unwrap().waits, Waits::default());
    assert_eq!(job.time_tracker, None);
    let version = ClusterVersion::LOST_TIME;
    timeline.apply(140, Command::SetClusterVersion { version });
    // The waits from before the upgrade are not part of the time after it.
    timeline.record(141, 1, 0);
    timeline.record(151, 10, 2);
    assert_eq!(timeline.whole_job(151), seconds(9, &[(DataWait, 2)]));
}

#[test]
fn record_in_a_bucket_keeps_its_frozen_format() {
    let mut timeline = Timeline::training();
    timeline.record(140, 10, 5);
    let record = timeline.scenario.job().record(String::new());
    assert!(!serde_json::to_string(&record).unwrap().contains("data_us"));
}
