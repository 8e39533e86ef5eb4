//! Tests of removing the files of ended jobs.

use convoy_common::ids::{Generation, StepIndex};

use super::fixtures::*;
use crate::Rejection;
use crate::command::{Command, Outcome};
use crate::job::PhaseName;
use crate::version::ClusterVersion;

pub(super) fn remove(models: bool) -> Command {
    let job = job("digits-1");
    Command::RemoveJob { job, models }
}

/// Samples for the golden file.
pub(super) fn rejections() -> Vec<Rejection> {
    let (job, phase) = (job("digits-1"), PhaseName::Paused);
    vec![
        Rejection::JobRemoved { job: job.clone() },
        Rejection::JobNotOver { job, phase },
    ]
}

/// A sample for the golden file.
pub(super) fn state() -> crate::Cluster {
    let mut scenario = finished(Scenario::saved_on_one_node());
    scenario.apply_ok(remove(false));
    scenario.cluster
}

fn upgraded(mut scenario: Scenario) -> Scenario {
    let version = ClusterVersion::PORTABLE;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario
}

fn cancel(scenario: &mut Scenario) {
    let (job, reason) = (scenario.id.clone(), "wrong data".to_owned());
    scenario.apply_ok(Command::CancelJob { job, reason });
}

/// Finishes the job with checkpoints at steps 4 and 10. The first has the better evaluation.
fn finished(mut scenario: Scenario) -> Scenario {
    let by = worker0_fence(&scenario.id, 1);
    for (step, correct) in [(4, 90), (10, 80)] {
        let evaluation = evaluation(step, correct);
        scenario.apply_ok(Command::RecordEvaluation {
            by: by.clone(),
            evaluation,
        });
    }
    scenario.apply_ok(Command::CommitCheckpoint {
        worker: by.worker.clone(),
        key: checkpoint(10, true),
        slices: vec![slice(0, 6), slice(1, 6)],
    });
    let step = StepIndex(10);
    scenario.apply_ok(Command::ManifestWritten { by, step });
    scenario.apply_ok(Command::FinishJob {
        job: scenario.id.clone(),
        generation: Generation(1),
        evaluation: Some(step),
        checkpoint: step,
    });
    upgraded(scenario)
}

fn steps(scenario: &Scenario) -> Vec<u64> {
    let checkpoints = scenario.job().checkpoints.iter();
    checkpoints.map(|entry| entry.key.step.0).collect()
}

#[test]
fn removal_needs_its_cluster_version() {
    let mut scenario = Scenario::saved_on_one_node();
    cancel(&mut scenario);
    let (needed, committed) = (ClusterVersion::PORTABLE, ClusterVersion::RESUMABLE);
    scenario.assert_rejected(
        remove(false),
        &Rejection::ClusterVersionNeeded { needed, committed },
    );
}

#[test]
fn open_and_paused_jobs_are_not_removed() {
    let not_over = |phase| Rejection::JobNotOver {
        job: job("digits-1"),
        phase,
    };
    upgraded(Scenario::saved_on_one_node())
        .assert_rejected(remove(true), &not_over(PhaseName::Training));
    let mut scenario = upgraded(Scenario::submitted());
    let (job, reason) = (scenario.id.clone(), "later".to_owned());
    scenario.apply_ok(Command::PauseJob { job, reason });
    scenario.assert_rejected(remove(true), &not_over(PhaseName::Paused));
}

#[test]
fn removed_job_that_was_cancelled_has_no_checkpoint_and_is_not_resumed() {
    let mut scenario = upgraded(Scenario::saved_on_one_node());
    cancel(&mut scenario);
    assert_eq!(scenario.apply_ok(remove(false)), Outcome::Done);
    assert_eq!(scenario.apply_ok(remove(false)), Outcome::Unchanged);
    assert_eq!(
        (steps(&scenario), scenario.job().reached()),
        (vec![], StepIndex(4))
    );
    let folders = &scenario.job().removed.as_ref().unwrap().folders;
    assert_eq!(
        *folders,
        [(Some(node("a")), "/c/digits-1".to_owned())].into()
    );
    for from_start in [None, Some(attempt(9))] {
        let job = scenario.id.clone();
        let resume = Command::ResumeJob {
            job: job.clone(),
            from_start,
            may_move: false,
        };
        scenario.assert_rejected(resume, &Rejection::JobRemoved { job });
    }
}

#[test]
fn final_model_is_removed_only_on_request_and_the_ledger_never() {
    let mut scenario = finished(Scenario::saved_on_one_node());
    let record = |scenario: &Scenario| (scenario.job().epochs(), scenario.job().ledger());
    let before = record(&scenario);
    scenario.apply_ok(remove(false));
    assert_eq!(steps(&scenario), [10]);
    assert!(
        status_message(&scenario.cluster, &scenario.id)
            .ends_with("step-00000010; removed, except for its final model")
    );
    assert_eq!(scenario.apply_ok(remove(true)), Outcome::Done);
    assert_eq!(scenario.apply_ok(remove(false)), Outcome::Unchanged);
    assert_eq!((steps(&scenario), record(&scenario)), (vec![], before));
    assert!(
        status_message(&scenario.cluster, &scenario.id).ends_with("80.00%, loss 0.4000; removed")
    );
}

#[test]
fn best_checkpoint_survives_removal_if_the_spec_retains_it() {
    let scenario = finished(Scenario::saved_on_one_node());
    let mut job = scenario.job().clone();
    let mut spec = serde_json::to_value(&job.spec).unwrap();
    spec["retention"] = serde_json::json!({"last": 3, "best": 1});
    job.spec = serde_json::from_value(spec).unwrap();
    assert_eq!(
        job.plan_removal(false).unwrap().1,
        [StepIndex(4), StepIndex(10)]
    );
    assert_eq!(job.plan_removal(true).unwrap().1, []);
}
