//! Stories of jobs whose worker dies again and again.

use convoy_common::exit::{ExitCause, MemoryLimit};

use super::scene::{Fleet, class};
use crate::leader::JobOrder;

const OOM: ExitCause = ExitCause::OutOfMemory(MemoryLimit::Kernel);

/// The worker dies so often, with so many seconds after each time.
fn dies(fleet: &mut Fleet, cause: ExitCause, times: u32, pause_s: u64) {
    for _ in 0..times {
        assert_eq!(fleet.trains_on(), Some("old"), "{}", fleet.job().phase);
        fleet.kill(cause);
        fleet.pass_s(pause_s);
    }
}

#[test]
fn third_death_for_memory_fails_the_job_with_a_cure_and_a_resume_starts_the_count_anew() {
    let mut fleet = Fleet::training(class(1), false);
    dies(&mut fleet, OOM, 3, 1);
    fleet.scene.failed_with(&[
        "ran out of memory 3 times without new progress after step 4",
        "worker 0 on node old",
        "raise the memory limit",
    ]);
    fleet.order(JobOrder::Resume { from_start: false });
    fleet.pass_s(1);
    dies(&mut fleet, OOM, 2, 1);
    assert_eq!(fleet.trains_on(), Some("old"));
}

#[test]
fn kills_without_progress_fail_the_job_once_they_go_on_for_a_minute() {
    let mut fleet = Fleet::training(class(1), false);
    dies(&mut fleet, ExitCause::Killed, 20, 1);
    fleet.pass_s(120);
    dies(&mut fleet, ExitCause::Killed, 1, 1);
    let words = [
        "lost 21 times without new progress",
        "SIGKILL",
        "every_steps",
    ];
    fleet.scene.failed_with(&words);
}

#[test]
fn job_that_gets_further_outlives_any_number_of_deaths() {
    let mut fleet = Fleet::training(class(1), false);
    for step in 5..12 {
        dies(&mut fleet, OOM, 2, 1);
        dies(&mut fleet, ExitCause::Killed, 7, 10);
        fleet.save(step);
    }
    assert_eq!(fleet.trains_on(), Some("old"));
}
