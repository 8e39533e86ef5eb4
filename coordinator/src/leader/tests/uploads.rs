//! Tests how the leader has checkpoints uploaded to a bucket.

use convoy_common::ids::{EpochIndex, Generation, Rank, StepIndex};
use convoy_state_machine::records::CheckpointKey;

use super::super::{
    AgentDirective, AgentReport, LoadReport, SyncResult, SyncedBucket, WireLoad, WorkerReport,
};
use super::broken_report;
use super::fixture::{Fixture, dataset, job_id};
use crate::command_log::InMemoryLog;

/// A job that has finished before any upload. Only node n1 sends heartbeats.
fn finished() -> Fixture<InMemoryLog> {
    let mut fixture = Fixture::training_with_bucket(2, Some("s3://b"));
    fixture.report_completion(Generation(1));
    assert!(fixture.phase().is_over());
    report_exits(&mut fixture);
    fixture
}

fn report_exits(fixture: &mut Fixture<InMemoryLog>) {
    for worker in [0, 1] {
        fixture.report_exit(worker, "exit code 0");
    }
}

fn is_order(directive: &AgentDirective) -> bool {
    matches!(directive, AgentDirective::SyncBucket(_))
}

fn synced(steps: &[u64]) -> SyncedBucket {
    SyncedBucket {
        address: "s3://b/a".to_owned(),
        uploaded: steps.iter().map(|step| (*step, 1)).collect(),
        ..SyncedBucket::default()
    }
}

/// Answers the next order. Returns the job's warning and note.
fn answer(fixture: &mut Fixture<InMemoryLog>, result: SyncResult) -> [Option<String>; 2] {
    fixture.advance_ms(30_000, &[]);
    assert!(fixture.take_agent_directives().iter().any(is_order));
    fixture.agent_reports(AgentReport::BucketSynced(result));
    fixture.advance_ms(200, &[]);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    [
        fixture.leader.bucket_warning(job),
        job.upload_note.as_ref().map(ToString::to_string),
    ]
}

#[test]
fn failed_upload_is_a_warning_and_is_repeated_after_the_job_has_finished() {
    let mut fixture = finished();
    let warning = "checkpoints can't be uploaded: on node n1, away".to_owned();
    assert_eq!(
        answer(&mut fixture, Err("away".to_owned())),
        [Some(warning), None]
    );
    let uploaded = Ok(synced(&[2]));
    let note = "s3://b/a has the final model, of step 2".to_owned();
    assert_eq!(answer(&mut fixture, uploaded), [None, Some(note)]);
}

#[test]
fn files_are_uploaded_again_after_the_workers_have_exited_and_before_the_job_is_noted() {
    let mut fixture = Fixture::training_with_bucket(2, Some("s3://b"));
    fixture.report_completion(Generation(1));
    assert_eq!(take_uploads(&mut fixture), [Some(2)]);
    report_uploaded(&mut fixture, &[2]);
    fixture.advance_ms(500, &[0, 1]);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    assert_eq!(job.upload_note, None);
    report_exits(&mut fixture);
    let [_, note] = answer(&mut fixture, Ok(synced(&[2])));
    assert!(note.is_some());
}

#[test]
fn node_that_cannot_upload_its_files_does_not_hold_back_the_note() {
    let mut fixture = Fixture::training_with_bucket(2, Some("s3://b"));
    fixture.report_completion(Generation(1));
    assert_eq!(take_uploads(&mut fixture), [Some(2)]);
    report_uploaded(&mut fixture, &[2]);
    report_exits(&mut fixture);
    let [_, note] = answer(&mut fixture, Err("denied".to_owned()));
    assert!(note.is_some());
}

#[test]
fn unreadable_copy_is_a_warning_until_a_later_order_uploads_it() {
    let mut fixture = finished();
    for _ in 0..2 {
        let [warning, note] = answer(&mut fixture, Ok(Default::default()));
        assert!(
            warning
                .unwrap()
                .ends_with("can read the checkpoint of step 2")
        );
        assert_eq!(note, None);
        fixture.advance_ms(40_000, &[]);
        assert!(!fixture.take_agent_directives().iter().any(is_order));
    }
    let uploaded = Ok(synced(&[2]));
    let note = "s3://b/a has the final model, of step 2".to_owned();
    assert_eq!(answer(&mut fixture, uploaded), [None, Some(note)]);
}

#[test]
fn other_data_in_a_job_with_a_bucket_are_explained_by_added_files() {
    let mut fixture = Fixture::training_with_bucket(2, Some("s3://b"));
    for worker in [0, 1] {
        fixture.report(worker, broken_report(fixture.attempt));
    }
    fixture.advance_ms(1_000, &[0, 1]);
    let attempt = fixture.expect_stop(0);
    for worker in [0, 1] {
        fixture.report_stopped_with_dataset(worker, attempt, dataset(9));
    }
    fixture.advance_ms(100, &[0, 1]);
    fixture.assert_failed_with(&["If files were added, move them"]);
}

#[test]
fn node_gets_time_to_connect_before_its_absence_is_a_warning() {
    let mut fixture = finished();
    fixture.disconnect_agent();
    let mut warning_after = |ms| {
        fixture.advance_ms(ms, &[]);
        let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
        fixture.leader.bucket_warning(job)
    };
    assert_eq!(warning_after(2_000), None);
    assert!(
        warning_after(20_000)
            .unwrap()
            .ends_with("can read the checkpoint of step 2")
    );
}

/// The steps that the agent was told to upload since the last call, and `None` for a cancellation.
fn take_uploads(fixture: &mut Fixture<InMemoryLog>) -> Vec<Option<u64>> {
    fixture.advance_ms(500, &[0, 1]);
    let mut uploads = Vec::new();
    for directive in fixture.take_agent_directives() {
        if let AgentDirective::SyncBucket(order) = &directive {
            uploads.extend(
                order
                    .checkpoint
                    .as_ref()
                    .map(|entry| Some(entry.key.step.0)),
            );
        } else if matches!(directive, AgentDirective::CancelUpload) {
            uploads.push(None);
        }
    }
    uploads
}

fn report_uploaded(fixture: &mut Fixture<InMemoryLog>, steps: &[u64]) {
    fixture.agent_reports(AgentReport::BucketSynced(Ok(synced(steps))));
}

/// A job that trains, and whose agent is uploading the checkpoint of step 1.
fn uploading() -> Fixture<InMemoryLog> {
    let mut fixture = Fixture::training_with_bucket(2, Some("s3://b"));
    let generation = Generation(1);
    let step = StepIndex(1);
    let key = CheckpointKey {
        generation,
        attempt: fixture.attempt,
        step,
        epoch: EpochIndex(0),
        folder: "/checkpoints/talk-1/step-00000001".to_owned(),
        last: false,
    };
    for rank in 0..2 {
        fixture.report_slice((rank, Rank(rank)), key.clone(), 4);
    }
    fixture.report(0, WorkerReport::ManifestWritten { generation, step });
    assert_eq!(take_uploads(&mut fixture), [Some(1)]);
    fixture
}

#[test]
fn last_step_of_a_job_that_has_stopped_goes_up_before_the_upload_that_was_running() {
    let mut fixture = uploading();
    fixture.report_completion(Generation(1));
    assert_eq!(take_uploads(&mut fixture), [None]);
    report_uploaded(&mut fixture, &[]);
    assert_eq!(take_uploads(&mut fixture), [Some(2)]);
    report_uploaded(&mut fixture, &[2]);
    assert_eq!(take_uploads(&mut fixture), [Some(1)]);
    assert_eq!(take_uploads(&mut fixture), []);
}

#[test]
fn upload_that_fails_by_its_cancellation_does_not_delay_the_next() {
    let mut fixture = uploading();
    fixture.report_completion(Generation(1));
    assert_eq!(take_uploads(&mut fixture), [None]);
    fixture.agent_reports(AgentReport::BucketSynced(Err("cancelled".to_owned())));
    assert_eq!(take_uploads(&mut fixture), [Some(2)]);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    assert_eq!(fixture.leader.bucket_warning(job), None);
}

#[test]
fn outage_in_the_middle_of_an_upload_is_a_warning_while_it_lasts() {
    let mut fixture = uploading();
    let mut warning_after = |ms, reason: Option<&str>| {
        fixture.advance_ms(ms, &[0, 1]);
        let load = Some(LoadReport {
            encoded: WireLoad(Vec::new()),
            fault: None,
            upload_retry: reason.map(str::to_owned),
            workers: Vec::new(),
        });
        let withheld = None;
        fixture.agent_reports(AgentReport::Heartbeat { load, withheld });
        let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
        fixture.leader.bucket_warning(job)
    };
    assert_eq!(warning_after(0, Some("503")), None);
    assert_eq!(
        warning_after(10_000, Some("503")).unwrap(),
        "an upload is waiting for the bucket: on node n1, 503"
    );
    assert_eq!(warning_after(2_000, None), None);
    assert_eq!(warning_after(2_000, Some("503")), None);
}

#[test]
fn job_with_a_bucket_recovers_only_from_what_is_uploaded() {
    let mut fixture = uploading();
    let recovery_step = |fixture: &Fixture<InMemoryLog>| {
        let view = fixture.leader.local_view(job_id("talk-1")).unwrap().view;
        view.recovery_point.unwrap().step
    };
    assert_eq!(recovery_step(&fixture), StepIndex(0));
    report_uploaded(&mut fixture, &[1]);
    fixture.advance_ms(500, &[0, 1]);
    assert_eq!(recovery_step(&fixture), StepIndex(1));
}
