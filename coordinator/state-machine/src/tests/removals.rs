//! Jobs whose files are freed.

use convoy_common::ids::{Generation, StepIndex};

use super::fixtures::*;
use crate::Refusal;
use crate::command::{Command, Outcome};
use crate::job::PhaseName;
use crate::version::ClusterVersion;

pub(super) fn remove(models: bool) -> Command {
    let job = job("digits-1");
    Command::RemoveJob { job, models }
}

/// Samples for the golden file.
pub(super) fn refusals() -> Vec<Refusal> {
    let (job, phase) = (job("digits-1"), PhaseName::Paused);
    vec![
        Refusal::JobRemoved { job: job.clone() },
        Refusal::JobNotOver { job, phase },
    ]
}

/// A sample for the golden file.
pub(super) fn state() -> crate::Cluster {
    let mut story = finished(Story::saved_on_one_node());
    story.ok(remove(false));
    story.cluster
}

fn upgraded(mut story: Story) -> Story {
    let version = ClusterVersion::PORTABLE;
    story.ok(Command::SetClusterVersion { version });
    story
}

fn cancel(story: &mut Story) {
    let (job, reason) = (story.id.clone(), "wrong data".to_owned());
    story.ok(Command::CancelJob { job, reason });
}

/// Checkpoints after the steps 4 and 10, of which the first has the better evaluation.
fn finished(mut story: Story) -> Story {
    let by = by(&story.id, 1);
    for (step, correct) in [(4, 90), (10, 80)] {
        let evaluation = evaluation(step, correct);
        story.ok(Command::RecordEvaluation {
            by: by.clone(),
            evaluation,
        });
    }
    story.ok(Command::CommitCheckpoint {
        worker: by.worker.clone(),
        key: checkpoint(10, true),
        slices: vec![slice(0, 6), slice(1, 6)],
    });
    let step = StepIndex(10);
    story.ok(Command::ManifestWritten { by, step });
    story.ok(Command::FinishJob {
        job: story.id.clone(),
        generation: Generation(1),
        evaluation: Some(step),
        checkpoint: step,
    });
    upgraded(story)
}

fn steps(story: &Story) -> Vec<u64> {
    let checkpoints = story.job().checkpoints.iter();
    checkpoints.map(|known| known.key.step.0).collect()
}

#[test]
fn removal_waits_for_its_cluster_version() {
    let mut story = Story::saved_on_one_node();
    cancel(&mut story);
    let (needed, committed) = (ClusterVersion::PORTABLE, ClusterVersion::RESUMABLE);
    story.refused(
        remove(false),
        &Refusal::ClusterVersionNeeded { needed, committed },
    );
}

#[test]
fn open_and_paused_jobs_are_not_removed() {
    let not_over = |phase| Refusal::JobNotOver {
        job: job("digits-1"),
        phase,
    };
    upgraded(Story::saved_on_one_node()).refused(remove(true), &not_over(PhaseName::Training));
    let mut story = upgraded(Story::submitted());
    let (job, reason) = (story.id.clone(), "later".to_owned());
    story.ok(Command::PauseJob { job, reason });
    story.refused(remove(true), &not_over(PhaseName::Paused));
}

#[test]
fn removed_job_that_was_cancelled_has_no_checkpoint_and_is_not_resumed() {
    let mut story = upgraded(Story::saved_on_one_node());
    cancel(&mut story);
    assert_eq!(story.ok(remove(false)), Outcome::Done);
    assert_eq!(story.ok(remove(false)), Outcome::Unchanged);
    assert_eq!(
        (steps(&story), story.job().reached()),
        (vec![], StepIndex(4))
    );
    let folders = &story.job().removed.as_ref().unwrap().folders;
    assert_eq!(
        *folders,
        [(Some(node("a")), "/c/digits-1".to_owned())].into()
    );
    for anew in [None, Some(attempt(9))] {
        let job = story.id.clone();
        let resume = Command::ResumeJob {
            job: job.clone(),
            anew,
            may_move: false,
        };
        story.refused(resume, &Refusal::JobRemoved { job });
    }
}

#[test]
fn final_model_stays_until_it_is_asked_for_and_the_record_of_the_job_always() {
    let mut story = finished(Story::saved_on_one_node());
    let record = |story: &Story| (story.job().epochs(), story.job().ledger());
    let before = record(&story);
    story.ok(remove(false));
    assert_eq!(steps(&story), [10]);
    assert!(
        reason(&story.cluster, &story.id)
            .ends_with("step-00000010; removed, except for its final model")
    );
    assert_eq!(story.ok(remove(true)), Outcome::Done);
    assert_eq!(story.ok(remove(false)), Outcome::Unchanged);
    assert_eq!((steps(&story), record(&story)), (vec![], before));
    assert!(reason(&story.cluster, &story.id).ends_with("80.00 %, loss 0.4000; removed"));
}

#[test]
fn best_checkpoint_is_a_final_model_where_the_spec_keeps_it() {
    let story = finished(Story::saved_on_one_node());
    let mut job = story.job().clone();
    let mut spec = serde_json::to_value(&job.spec).unwrap();
    spec["retention"] = serde_json::json!({"last": 3, "best": 1});
    job.spec = serde_json::from_value(spec).unwrap();
    assert_eq!(job.removal(false).unwrap().1, [StepIndex(4), StepIndex(10)]);
    assert_eq!(job.removal(true).unwrap().1, []);
}
