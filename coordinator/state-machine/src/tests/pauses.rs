//! Tests of pausing jobs, and of resuming paused or ended ones.

use convoy_common::ids::{StepIndex, WorkerId};

use super::fixtures::*;
use crate::Rejection;
use crate::command::{Command, Outcome};
use crate::job::{EndedJobCounts, PhaseName};
use crate::version::ClusterVersion;

fn pause(scenario: &Scenario) -> Command {
    Command::PauseJob {
        job: scenario.id.clone(),
        reason: "the GPUs are needed".to_owned(),
    }
}

fn resume(scenario: &Scenario) -> Command {
    let (job, from_start) = (scenario.id.clone(), None);
    Command::ResumeJob {
        job,
        from_start,
        may_move: false,
    }
}

fn evict(scenario: &mut Scenario) {
    for index in [0, 1] {
        let worker = scenario.job().worker_ref(WorkerId(index)).unwrap();
        let reason = "it leaves".to_owned();
        scenario.apply_ok(Command::EvictWorker { worker, reason });
        let worker = scenario.job().worker_ref(WorkerId(index)).unwrap();
        scenario.apply_ok(worker_exited(worker));
    }
}

#[test]
fn paused_job_gets_no_workers_until_it_is_resumed() {
    let mut scenario = Scenario::saved_on_one_node();
    assert_eq!(scenario.apply_ok(pause(&scenario)), Outcome::Done);
    assert_eq!(scenario.apply_ok(pause(&scenario)), Outcome::Unchanged);
    assert_eq!(
        scenario.job().state(),
        PhaseName::Training,
        "its workers save"
    );
    assert_eq!(
        status_message(&scenario.cluster, &scenario.id),
        "starting to train with 2 workers; pausing: the GPUs are needed"
    );
    let worker = scenario.job().worker_ref(WorkerId(0)).unwrap();
    let leave_reason = scenario.cluster.leave_reason(&worker).unwrap();
    assert_eq!(leave_reason, "the job is paused: the GPUs are needed");
    evict(&mut scenario);
    assert_eq!(scenario.job().state(), PhaseName::Paused);
    let placements = |scenario: &Scenario| replacements(&scenario.cluster, scenario.job()).len();
    assert_eq!(placements(&scenario), 0);
    assert_eq!(scenario.apply_ok(resume(&scenario)), Outcome::Done);
    assert_eq!(scenario.apply_ok(resume(&scenario)), Outcome::Unchanged);
    assert_eq!(placements(&scenario), 2);
    assert_eq!(scenario.job().failed_starts_after(WorkerId(0)), 0);
}

#[test]
fn paused_waiting_job_does_not_block_later_jobs() {
    let mut scenario = Scenario::submitted();
    let version = ClusterVersion::RESUMABLE;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(submit(2, 1));
    scenario.apply_ok(pause(&scenario));
    assert_eq!(scenario.job().state(), PhaseName::Paused);
    assert_eq!(
        plan(&scenario.cluster).commands[0].job(),
        Some(&job("digits-2"))
    );
    scenario.apply_ok(resume(&scenario));
    let decision = decide(&scenario.cluster, scenario.job());
    assert!(matches!(decision, Decision::Place(_)), "{decision:?}");
}

#[test]
fn cancelled_or_failed_job_resumes_from_its_checkpoint() {
    for fails in [false, true] {
        let mut scenario = Scenario::saved_on_one_node();
        let (job, reason) = (scenario.id.clone(), "no more".to_owned());
        scenario.apply_ok(match fails {
            false => Command::CancelJob { job, reason },
            true => Command::FailJob {
                job,
                reason,
                diagnostic: None,
            },
        });
        assert_eq!(scenario.apply_ok(resume(&scenario)), Outcome::Done);
        scenario.cluster.check_indexes();
        let job = scenario.job();
        assert_eq!(job.phase.name(), PhaseName::Training);
        assert_eq!((job.live_workers().count(), job.times.ended), (0, None));
        assert_eq!(job.checkpoints.last().unwrap().key.step, StepIndex(4));
        assert_eq!(scenario.cluster.open_jobs().count(), 1);
    }
}

#[test]
fn each_end_of_a_job_is_counted() {
    let mut scenario = Scenario::saved_on_one_node();
    let cancel = |scenario: &Scenario| Command::CancelJob {
        job: scenario.id.clone(),
        reason: "no more".to_owned(),
    };
    assert_eq!(scenario.cluster.endings(), EndedJobCounts::default());
    scenario.apply_ok(cancel(&scenario));
    scenario.apply_ok(resume(&scenario));
    let (job, reason) = (scenario.id.clone(), "no disk".to_owned());
    scenario.apply_ok(Command::FailJob {
        job,
        reason,
        diagnostic: None,
    });
    let expected = EndedJobCounts {
        finished: 0,
        failed: 1,
        cancelled: 1,
    };
    assert_eq!(scenario.cluster.endings(), expected);
}

#[test]
fn job_that_ended_before_it_trained_is_placed_again() {
    let mut scenario = Scenario::placed();
    let version = ClusterVersion::RESUMABLE;
    scenario.apply_ok(Command::SetClusterVersion { version });
    let (job, reason) = (scenario.id.clone(), "no libtorch".to_owned());
    scenario.apply_ok(Command::FailJob {
        job,
        reason,
        diagnostic: None,
    });
    scenario.apply_ok(resume(&scenario));
    assert_eq!(scenario.job().state(), PhaseName::Waiting);
    scenario.apply_ok(register("b", 2, 2));
    scenario.apply_ok(place_workers(&scenario.id.clone(), &[("b", 0), ("b", 1)]));
    scenario.cluster.check_indexes();
    assert_eq!(scenario.job().departing.len(), 2, "their ends are to come");
}

#[test]
fn restart_from_step_zero_requires_that_no_worker_is_live() {
    let mut scenario = Scenario::saved_on_one_node();
    let from_start = |scenario: &Scenario, counter| Command::ResumeJob {
        job: scenario.id.clone(),
        from_start: Some(attempt(counter)),
        may_move: false,
    };
    let has_workers = |workers| Rejection::JobHasWorkers {
        job: scenario.id.clone(),
        workers,
    };
    let (message, has_workers) = (has_workers(1).to_string(), has_workers(2));
    assert!(
        message.starts_with("job digits-1 has 1 worker: "),
        "{message}"
    );
    let command = from_start(&scenario, 2);
    scenario.assert_rejected(command.clone(), &has_workers);
    scenario.apply_ok(pause(&scenario));
    evict(&mut scenario);
    assert_eq!(scenario.apply_ok(command), Outcome::Done);
    let job = scenario.job();
    assert_eq!(job.last_rollback().unwrap().start, StepIndex(0));
    assert!(job.checkpoints.is_empty() && job.paused.is_none());
    assert!(job.restore_nodes().is_empty(), "any node will do");
}
