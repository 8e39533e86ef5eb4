//! Tests how the leader reports, locates and ends hangs that no worker waits for.

use convoy_common::diagnostic::Code;
use convoy_common::hangs::{Work, WorkPauses};
use convoy_common::ids::{Phase, WorkerId};
use convoy_common::stacks::ProcessStack;
use convoy_state_machine::event::EventKind;
use convoy_state_machine::failure::from_text;
use convoy_state_machine::job::{Job, PhaseName};
use convoy_state_machine::records::Progress;

use super::fixture::{
    Fixture, SPEC, STARTUP_TIMEOUT, activity, checkpoint, job_id, position, progress,
};
use crate::command_log::InMemoryLog;
use crate::config::ms;
use crate::leader::{Activity, LiveRequest, WorkerDirective, WorkerReport};

/// The job spec's default.
const STEP_TIMEOUT_MS: u64 = 300_000;
const LOCATION: &str = "train.py, line 7, in loss";

/// A job whose workers report stacks, and have no state to save.
struct Hanging {
    fixture: Fixture<InMemoryLog>,
    /// What the workers keep reporting; `None` while they load.
    activity: Option<Activity>,
    workers: Vec<u32>,
}

impl Hanging {
    fn new(mut fixture: Fixture<InMemoryLog>, activity: Option<Activity>) -> Self {
        fixture.answers_requests = false;
        Self {
            fixture,
            activity,
            workers: vec![0, 1],
        }
    }

    fn in_step_six() -> Self {
        let mut fixture = Fixture::training();
        fixture.report(0, WorkerReport::Progress(progress(5)));
        Self::new(fixture, Some(activity(1)))
    }

    fn run_for_ms(&mut self, ms: u64) {
        for _ in 0..ms / 500 {
            for index in self.workers.clone() {
                if let Some(activity) = self.activity {
                    self.fixture.report(index, WorkerReport::Activity(activity));
                }
                self.answer(index);
            }
            self.fixture.advance_ms(500, &self.workers);
        }
    }

    fn answer(&mut self, index: u32) {
        let directives = self.fixture.take_directives(index);
        let is_save = |directive: &_| matches!(directive, WorkerDirective::SaveState { .. });
        if directives.iter().any(is_save) {
            self.fixture.report(index, WorkerReport::StateSaved(None));
        }
        let is_request = |directive| matches!(directive, WorkerDirective::ReportStacks);
        if directives.into_iter().any(is_request) {
            let stack = ProcessStack {
                is_loader: false,
                activity: "in step 6".to_owned(),
                location: LOCATION.to_owned(),
                frames: format!("at {LOCATION}\n"),
            };
            self.fixture
                .report(index, WorkerReport::Stacks(vec![stack]));
        }
    }

    fn job(&self) -> &Job {
        self.fixture.leader.cluster.job(&job_id("talk-1")).unwrap()
    }

    fn stall_events(&self) -> Vec<String> {
        let events = self.fixture.leader.cluster.events().after(0);
        let stalls = events.filter(|(_, event)| event.kind == EventKind::JobStalled);
        stalls.map(|(_, event)| event.text()).collect()
    }

    fn make_progress(&mut self) {
        self.activity.as_mut().unwrap().progress_count += 1;
        self.run_for_ms(500);
    }
}

/// Replaces both workers after their eviction, under a new leader.
fn restart_all(mut fixture: Fixture<InMemoryLog>) -> Fixture<InMemoryLog> {
    // A new leader has only the replicated state of the job.
    fixture.leader.jobs.clear();
    for worker in [0, 1] {
        fixture.crash(worker, "killed");
    }
    fixture.advance_ms(5_000, &[]);
    for worker in [0, 1] {
        fixture.expect_replacement_in_state(worker);
        fixture.attach(worker);
    }
    // The first attempt finds that nobody has the state, so the job returns to its start.
    let unstarted = position(0, 0, Phase::Train);
    let attempt = fixture.expect_stop(0);
    for worker in [0, 1] {
        fixture.report_stopped_at(worker, attempt, unstarted);
    }
    fixture.form_next_generation(&[(0, unstarted), (1, unstarted)]);
    fixture
}

#[test]
fn stall_is_reported_once_with_its_line_and_without_a_speed() {
    let mut job = Hanging::in_step_six();
    job.run_for_ms(29_000);
    assert!(job.fixture.reason().contains("training with"));
    job.run_for_ms(11_000);
    let summary = format!("after step 5: worker 0 is at {LOCATION} (in step 6)");
    let event = format!("job talk-1 is stalled: no progress for 30 s {summary}");
    assert_eq!(job.stall_events(), [event]);
    let reason = job.fixture.reason();
    assert_eq!(reason, format!("stalled: no progress for 39 s {summary}"));
    let leader = &job.fixture.leader;
    let view = leader.local_view(job_id("talk-1")).unwrap().view;
    assert_eq!(view.progress.as_ref().unwrap().images_per_second, 0.0);
    assert_eq!(view.capacity.unwrap().speed, 0.0);
    let stacks = format!("workers 0, 1: in step 6\n    at {LOCATION}");
    assert_eq!(view.stall.as_ref().unwrap().stacks, stacks);

    job.make_progress();
    assert!(job.fixture.reason().contains("training with"));
    job.run_for_ms(45_000);
    assert_eq!(job.stall_events().len(), 1, "such pauses are usual now");
}

#[test]
fn workers_that_all_hang_are_evicted_with_their_stack() {
    let mut job = Hanging::in_step_six();
    job.run_for_ms(STEP_TIMEOUT_MS - 1_000);
    assert_eq!(job.job().live_members().count(), 2);
    job.run_for_ms(3_000);
    for worker in [0, 1] {
        let reason = job.job().workers[&WorkerId(worker)].exit_reason().unwrap();
        let (summary, stacks) = reason.split_once('\n').unwrap();
        assert!(summary.contains(LOCATION), "{summary}");
        assert!(summary.ends_with("elastic.step_timeout_s"), "{summary}");
        assert!(stacks.starts_with("workers 0, 1:"), "{stacks}");
    }
}

#[test]
fn hangs_are_counted_across_leaders() {
    let mut job = Hanging::in_step_six();
    for _ in 0..2 {
        job.run_for_ms(STEP_TIMEOUT_MS + 2_000);
        assert_eq!(job.job().live_members().count(), 0);
        let fixture = restart_all(job.fixture);
        let generation = fixture.generation().number;
        job = Hanging::new(fixture, Some(activity(generation.0)));
    }
    job.run_for_ms(STEP_TIMEOUT_MS + 2_000);
    job.fixture.assert_failed_with(&["hung 3 times"]);
}

#[test]
fn worker_that_hangs_is_evicted_although_a_generation_is_being_formed() {
    let mut job = Hanging::in_step_six();
    job.run_for_ms(STEP_TIMEOUT_MS - 10_000);
    job.fixture.crash(1, "killed");
    job.workers = vec![0];
    job.run_for_ms(12_000);
    let reason = job.job().workers[&WorkerId(0)].exit_reason().unwrap();
    assert!(reason.starts_with("it made no progress"), "{reason}");
}

#[test]
fn wait_for_a_checkpoint_is_reported_but_not_evicted() {
    let mut job = Hanging::in_step_six();
    job.activity.as_mut().unwrap().waits_for_disk = true;
    job.run_for_ms(STEP_TIMEOUT_MS + 10_000);
    assert_eq!(job.job().live_members().count(), 2);
    assert_eq!(job.stall_events().len(), 1);
}

#[test]
fn start_that_hangs_is_reported_and_fails_with_its_stack() {
    let mut fixture = Fixture::placed();
    fixture.attach_loading(0);
    fixture.attach_loading(1);
    let mut job = Hanging::new(fixture, None);
    job.run_for_ms(ms(STARTUP_TIMEOUT) / 2 + 2_000);
    let reason = job.fixture.reason();
    assert!(
        reason.contains("while starting: worker 0 is at"),
        "{reason}"
    );
    job.run_for_ms(ms(STARTUP_TIMEOUT) / 2);
    let frame = format!("\n    at {LOCATION}");
    job.fixture.assert_failed_with(&["(attach_ms)", &frame]);
}

#[test]
fn stacks_are_served_although_a_worker_does_not_answer() {
    let mut job = Hanging::in_step_six();
    let request = |reply| LiveRequest::Stacks {
        job: job_id("talk-1"),
        reply,
    };
    assert_eq!(job.fixture.request(request), Ok(None));
    job.answer(0);
    assert_eq!(job.fixture.request(request), Ok(None));
    job.fixture.advance_ms(4_000, &[0, 1]);
    let groups = job.fixture.request(request).unwrap().unwrap();
    assert_eq!(groups[0].workers, [0]);
    assert_eq!(groups[1].to_string(), "worker 1: no answer");
}

#[test]
fn job_has_no_speed_while_it_waits_for_the_replacements_of_all_workers() {
    let mut fixture = Fixture::training();
    fixture.report(0, WorkerReport::Progress(progress(5)));
    for worker in [0, 1] {
        fixture.report_exit(worker, "killed");
    }
    fixture.advance_ms(2_000, &[]);
    let view = fixture.leader.local_view(job_id("talk-1")).unwrap().view;
    assert_eq!(view.state, PhaseName::Forming);
    assert_eq!(view.progress.as_ref().unwrap().images_per_second, 0.0);
}

#[test]
fn error_that_the_eviction_causes_in_a_script_does_not_fail_the_job() {
    let mut job = Hanging::in_step_six();
    while job.job().live_members().next().is_some() {
        job.run_for_ms(500);
    }
    // The signal also ends the script's subprocess, whose output it then can't parse.
    let reason = "the script raised ValueError".to_owned();
    job.fixture.report(
        0,
        WorkerReport::ScriptFailed(from_text(Code::SCRIPT_EXCEPTION, &reason)),
    );
    job.fixture.advance_ms(2_000, &[]);
    assert!(!job.job().phase.is_over(), "{}", job.job().phase);
}

/// A job with `elastic.learn_timeouts`.
fn learning_fixture() -> Fixture<InMemoryLog> {
    Fixture::placed_for(&SPEC.replace(
        r#""min_workers""#,
        r#""learn_timeouts": true, "min_workers""#,
    ))
}

impl Hanging {
    /// Both workers do `work`, after five steps of a second each.
    fn learning(work: Work) -> Self {
        let mut fixture = learning_fixture();
        fixture.start_training();
        fixture.report(0, WorkerReport::Progress(progress(5)));
        let mut activity = activity(1);
        activity.work = work;
        activity.pauses.step = WorkPauses {
            longest_ms: 1_000,
            tasks: 5,
        };
        Self::new(fixture, Some(activity))
    }

    fn save_current_step(&mut self) {
        let step = self.activity.unwrap().position.step;
        let record = self.fixture.generation();
        let generation = record.number;
        for member in record.members.iter() {
            let key = checkpoint((generation, record.attempt), step.0, false);
            let writer = (member.worker.worker.0, member.rank);
            self.fixture.report_slice(writer, key, 1);
        }
        let written = WorkerReport::ManifestWritten { generation, step };
        self.fixture.report(0, written);
    }

    /// Runs until no member is left or the job has ended, and returns the seconds until then.
    fn seconds_until_evicted(&mut self) -> u64 {
        let mut ms = 0;
        while self.job().live_members().count() > 0 && !self.job().phase.is_over() {
            assert!(ms < 2 * STEP_TIMEOUT_MS, "nothing ends the hang");
            self.run_for_ms(500);
            ms += 500;
        }
        ms / 1_000
    }

    /// Replaces both workers, under a new leader. They then repeat their activity at `step`.
    fn restarted_at(self, step: u64) -> Self {
        let mut activity = self.activity.unwrap();
        let mut fixture = restart_all(self.fixture);
        activity.position = position(fixture.generation().number.0, step, Phase::Train);
        let reached = Progress {
            position: activity.position,
            ..progress(step)
        };
        fixture.report(0, WorkerReport::Progress(reached));
        Self::new(fixture, Some(activity))
    }
}

#[test]
fn with_steps_of_a_second_a_hung_worker_is_replaced_within_15_s() {
    let mut job = Hanging::learning(Work::Step);
    let hung = job.fixture.worker(0);
    let waiting = Activity {
        waits_for_others: true,
        ..job.activity.unwrap()
    };
    job.workers = vec![0];
    let mut ms = 0;
    while job.job().is_live(&hung) && ms < 15_000 {
        job.fixture.report(1, WorkerReport::Activity(waiting));
        job.answer(1);
        job.run_for_ms(500);
        ms += 500;
    }
    assert!((10_000..=12_000).contains(&ms), "{ms}");
    assert_eq!(job.stall_events().len(), 1, "it was reported first");
    let reason = job.job().workers[&WorkerId(0)].exit_reason().unwrap();
    assert!(reason.contains(LOCATION), "{reason}");
    job.fixture.crash(0, "killed");
    let stopped = position(1, 5, Phase::Train);
    job.fixture.form_next_generation(&[(1, stopped)]);
    job.fixture.advance_ms(1_000, &[1]);
    job.fixture.expect_replacement_in_state(0);
}

#[test]
fn work_that_was_never_seen_and_specs_without_the_key_get_the_full_timeout() {
    let mut without_key = Hanging::in_step_six();
    without_key.activity = Hanging::learning(Work::Step).activity;
    for mut job in [without_key, Hanging::learning(Work::Compilation)] {
        assert!((300..=302).contains(&job.seconds_until_evicted()));
    }
}

#[test]
fn learned_timeout_never_ends_the_last_holders_of_unsaved_steps() {
    let mut job = Hanging::learning(Work::Step);
    assert!((300..=302).contains(&job.seconds_until_evicted()));
}

#[test]
fn alarms_make_a_job_more_patient_and_only_full_timeouts_fail_it() {
    let mut job = Hanging::learning(Work::Step);
    for (step, timeout_s) in [(6, 10), (7, 20), (8, 40), (8, 80), (8, 300), (8, 300)] {
        job.save_current_step();
        let seconds = job.seconds_until_evicted();
        assert!((timeout_s..=timeout_s + 2).contains(&seconds), "{seconds}");
        assert!(!job.job().phase.is_over());
        job = job.restarted_at(step);
    }
    job.seconds_until_evicted();
    job.fixture.assert_failed_with(&["hung 3 times", LOCATION]);
}

#[test]
fn batch_that_hangs_while_starting_gets_the_step_timeout() {
    let mut fixture = learning_fixture();
    fixture.attach_loading(0);
    fixture.attach_loading(1);
    let mut job = Hanging::new(fixture, None);
    job.fixture
        .report(0, WorkerReport::BatchWait { ms: 30_000 });
    job.run_for_ms(1_500);
    let reason = job.fixture.reason();
    assert!(
        reason.contains("30 s while starting: worker 0 is at"),
        "{reason}"
    );
    let ms = STEP_TIMEOUT_MS;
    job.fixture.report(0, WorkerReport::BatchWait { ms });
    job.run_for_ms(10_000);
    job.fixture
        .assert_failed_with(&["waited 300.0 s for a batch", LOCATION]);
}
