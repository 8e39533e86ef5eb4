//! Tests how the leader has checkpoints uploaded to a bucket.

use convoy_common::ids::Generation;

use super::super::{AgentDirective, AgentReport, SyncResult};
use super::broken_report;
use super::fixture::{Fixture, dataset, job_id};
use crate::command_log::InMemoryLog;

/// A job that has finished before any upload. Only node n1 sends heartbeats.
fn finished() -> Fixture<InMemoryLog> {
    let mut fixture = Fixture::training_with_bucket(2, Some("s3://b"));
    fixture.report_completion(Generation(1));
    assert!(fixture.phase().is_over());
    fixture
}

fn is_order(directive: &AgentDirective) -> bool {
    matches!(directive, AgentDirective::SyncBucket(_))
}

/// Answers the next order. Returns the job's warning and annotation.
fn answer(fixture: &mut Fixture<InMemoryLog>, result: SyncResult) -> [Option<String>; 2] {
    fixture.advance_ms(30_000, &[]);
    assert!(fixture.take_agent_directives().iter().any(is_order));
    fixture.agent_reports(AgentReport::BucketSynced(result));
    fixture.advance_ms(200, &[]);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    [
        fixture.leader.bucket_warning(job),
        job.annotations.get("uploaded").cloned(),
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
    let uploaded = Ok(("s3://b/a".to_owned(), [(2, 1)].into()));
    let note = "s3://b/a has the final model, of step 2".to_owned();
    assert_eq!(answer(&mut fixture, uploaded), [None, Some(note)]);
}

#[test]
fn unreadable_copy_is_a_warning_until_a_later_order_uploads_it() {
    let mut fixture = finished();
    for _ in 0..2 {
        let [warning, note] = answer(&mut fixture, Ok(Default::default()));
        assert!(warning.unwrap().ends_with("can read step 2"));
        assert_eq!(note, None);
        fixture.advance_ms(40_000, &[]);
        assert!(!fixture.take_agent_directives().iter().any(is_order));
    }
    let uploaded = Ok(("s3://b/a".to_owned(), [(2, 1)].into()));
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
    fixture.assert_failed_with(&["files that were added since count too: move them"]);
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
    assert!(warning_after(20_000).unwrap().ends_with("can read step 2"));
}
