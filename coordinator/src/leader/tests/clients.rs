//! Tests how the leader handles client requests: annotations, deduplication, watches and lists.

use convoy_state_machine::command::Origin;
use convoy_state_machine::job::{JobPhase, PhaseName};
use convoy_state_machine::{Command, Outcome, Rejection};

use super::super::{JobFilter, JobQuery, LeaderError, LiveRequest, StateRead};
use super::fixture::{Fixture, job_id, origin};
use crate::command_log::Log;

fn annotate<L: Log>(
    fixture: &mut Fixture<L>,
    value: Option<&str>,
    origin: Option<Origin>,
) -> Result<(), LeaderError> {
    let command = Command::AnnotateJob {
        job: job_id("talk-1"),
        key: "note".to_owned(),
        value: value.map(str::to_owned),
    };
    fixture.change(command, origin)
}

fn read_note<L: Log>(fixture: &mut Fixture<L>) -> Option<String> {
    let job = job_id("talk-1");
    let view = fixture.request(|reply| StateRead::Describe { job, reply });
    let annotations = &view.expect("the job is there").view.annotations;
    annotations.get("note").cloned()
}

fn cancel<L: Log>(fixture: &mut Fixture<L>, job: &str, sequence: u64) -> Result<(), LeaderError> {
    let (job, reason) = (job_id(job), "no more".to_owned());
    fixture.change(Command::CancelJob { job, reason }, Some(origin(sequence)))
}

#[test]
fn annotation_is_visible_once_acknowledged() {
    let mut fixture = Fixture::training();
    assert_eq!(read_note(&mut fixture), None);
    annotate(&mut fixture, Some("1"), None).unwrap();
    assert_eq!(read_note(&mut fixture).as_deref(), Some("1"));
    annotate(&mut fixture, None, None).unwrap();
    assert_eq!(read_note(&mut fixture), None);
}

#[test]
fn retried_request_is_applied_once() {
    let mut fixture = Fixture::training();
    annotate(&mut fixture, Some("first"), Some(origin(2))).unwrap();
    annotate(&mut fixture, Some("other"), None).unwrap();
    annotate(&mut fixture, Some("first"), Some(origin(2))).unwrap();
    assert_eq!(read_note(&mut fixture).as_deref(), Some("other"));
    assert_eq!(fixture.submit(3, 2), Ok(job_id("talk-2")));
    assert_eq!(fixture.submit(3, 2), Ok(job_id("talk-2")));
    let stale = Rejection::StaleSequence {
        client_id: "cli".to_owned(),
        given: 2,
        newest: 3,
    };
    assert_eq!(
        cancel(&mut fixture, "talk-1", 2),
        Err(LeaderError::State(stale))
    );
}

#[test]
fn sequence_number_reused_for_another_command_is_rejected() {
    let mut fixture = Fixture::training();
    let outcome = Outcome::Submitted(job_id("talk-1"));
    let reused = LeaderError::SequenceReused { outcome };
    assert_eq!(cancel(&mut fixture, "talk-1", 1), Err(reused));
    assert_eq!(fixture.phase(), JobPhase::Training);
    cancel(&mut fixture, "talk-1", 2).unwrap();
    let outcome = Outcome::Done;
    assert_eq!(
        fixture.submit(2, 2),
        Err(LeaderError::SequenceReused { outcome })
    );
}

#[test]
fn watchers_of_queued_jobs_see_queue_changes_immediately() {
    let mut fixture = Fixture::training();
    for sequence in 2..=3 {
        fixture.submit(sequence, 2).unwrap();
    }
    let job = job_id("talk-3");
    let views = fixture.request(|reply| LiveRequest::Watch { job, reply });
    let views = views.expect("the job is there");
    let reason = || views.borrow().view.reason.clone();
    assert!(
        reason().starts_with("waiting behind job talk-2"),
        "{}",
        reason()
    );
    cancel(&mut fixture, "talk-2", 4).unwrap();
    assert!(reason().starts_with("waiting for 2 more"), "{}", reason());
    fixture.attach_agent("n2", 1);
    assert!(reason().starts_with("waiting for 1 more"), "{}", reason());
    fixture.attach_agent("n3", 1);
    assert!(
        reason().starts_with("waiting for 2 of 2 workers to start"),
        "{}",
        reason()
    );
}

#[test]
fn lists_have_an_entry_for_each_job_and_node() {
    let mut fixture = Fixture::training();
    fixture.submit(2, 2).unwrap();
    cancel(&mut fixture, "talk-1", 3).unwrap();
    let mut list = |open_only, after| {
        let query = JobQuery {
            filter: if open_only {
                JobFilter::Open
            } else {
                JobFilter::All
            },
            after: Some(after),
            limit: None,
            newest_first: false,
        };
        let page = fixture.request(|reply| StateRead::ListJobs { query, reply });
        let page = page.expect("a list is always there");
        assert!(!page.more);
        let lines = page.items.into_iter();
        lines.map(|job| (job.number, job.phase)).collect::<Vec<_>>()
    };
    let (cancelled, waiting) = ((1, PhaseName::Cancelled), (2, PhaseName::Waiting));
    assert_eq!(list(false, 0), [cancelled, waiting]);
    assert_eq!(list(true, 0), [waiting]);
    assert_eq!(list(false, 1), [waiting]);
    fixture.attach_agent("n2", 2);
    let page = fixture.request(|reply| StateRead::ListNodes {
        after: None,
        limit: None,
        reply,
    });
    let lines = page.expect("a list is always there").items;
    let used: Vec<_> = lines
        .iter()
        .map(|node| (node.view.id.as_str(), node.view.used.len()))
        .collect();
    assert_eq!(used, [("n1", 2), ("n2", 2)]);
    let after = Some(lines[0].view.id.clone());
    let page = fixture.request(|reply| StateRead::ListNodes {
        after,
        limit: None,
        reply,
    });
    assert_eq!(page.expect("a list is always there").items, lines[1..]);
}

#[test]
fn long_list_is_paginated() {
    let mut fixture = Fixture::training();
    for number in 0..600 {
        fixture.attach_agent(&format!("m{number:03}"), 1);
    }
    let mut after = None;
    let mut seen = Vec::new();
    loop {
        let cursor = after.clone();
        let page = fixture.request(|reply| StateRead::ListNodes {
            after: cursor,
            limit: None,
            reply,
        });
        let page = page.expect("a list is always there");
        seen.extend(page.items.into_iter().map(|node| node.view.id));
        after = seen.last().cloned();
        if !page.more {
            break;
        }
    }
    assert_eq!(seen.len(), 601);
    assert!(seen.is_sorted_by(|a, b| a < b));
}

#[test]
fn submitted_spec_can_be_read_back() {
    let mut fixture = Fixture::training();
    let job = job_id("talk-1");
    let spec = fixture.request(|reply| StateRead::Spec { job, reply });
    let spec = spec.expect("the job is there");
    assert!(spec.json.contains("\"talk\""), "{}", spec.json);
    assert_eq!(spec.workers, 2);
}

#[test]
fn leader_forgets_jobs_that_left_the_state_even_if_nobody_viewed_them() {
    let mut fixture = Fixture::training();
    for gone in ["gone-1", "gone-2"] {
        fixture.leader.jobs.entry(job_id(gone)).or_default();
    }
    fixture.submit(2, 1).unwrap();
    assert!(fixture.leader.jobs.contains_key(&job_id("talk-1")));
    assert!(!fixture.leader.jobs.contains_key(&job_id("gone-1")));
}
