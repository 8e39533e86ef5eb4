//! Tests how the leader handles checkpoint copies that agents report without its request, and the
//! slices of checkpoints that were never committed.

use convoy_common::ids::{Attempt, EpochIndex, Generation, Rank, StepIndex};
use convoy_common::owner::{Adoption, JobOwner, OwnerToken};
use convoy_state_machine::job::Job;
use convoy_state_machine::records::CheckpointKey;

use super::super::{
    AgentDirective, AgentReport, CheckpointRef, CopyOutcome, CopyReport, WorkerReport,
};
use super::fixture::{self, Fixture, agent_hello, job_id};
use crate::command_log::Log;

fn checkpoint(token: OwnerToken) -> CheckpointRef {
    CheckpointRef {
        job: job_id("talk-1"),
        spec_json: "{}".into(),
        key: CheckpointKey {
            generation: Generation(1),
            attempt: Attempt::default(),
            step: StepIndex(1),
            epoch: EpochIndex(0),
            folder: String::new(),
            last: false,
        },
        owner: JobOwner {
            token,
            checkpoints: Adoption::Never,
            logs: Adoption::Never,
        },
    }
}

fn copy_report(token: OwnerToken, outcome: CopyOutcome) -> AgentReport {
    AgentReport::Copied(CopyReport {
        job: job_id("talk-1"),
        step: StepIndex(1),
        target: Some(checkpoint(token)),
        outcome,
    })
}

/// A fixture in which an agent has reported an unrequested copy for the job identified by `token`.
fn fixture_with_copy(token: impl FnOnce(&Job) -> OwnerToken) -> (Fixture<impl Log>, OwnerToken) {
    let mut fixture = Fixture::training();
    let token = token(fixture.leader.cluster.job(&job_id("talk-1")).unwrap());
    let mut hello = agent_hello("n1", 2);
    hello.offer.copies_address = "n1:7713".to_owned();
    fixture.attach_agent_with(hello).unwrap();
    fixture.take_agent_directives();
    let folder = "/checkpoints/talk-1/step-00000001".to_owned();
    fixture.agent_reports(copy_report(
        token,
        CopyOutcome::Stored {
            folder,
            is_shared: false,
        },
    ));
    (fixture, token)
}

#[test]
fn copy_requested_by_an_earlier_leader_is_deleted_if_its_checkpoint_is_not_retained() {
    let (mut fixture, token) = fixture_with_copy(Job::token);
    let is_deletion = |directive: &AgentDirective| matches!(directive, AgentDirective::DeleteCopy(target) if *target == checkpoint(token));
    assert!(fixture.take_agent_directives().iter().any(is_deletion));
    fixture.agent_reports(copy_report(token, CopyOutcome::Deleted));
    fixture.advance_ms(1_000, &[0, 1]);
    assert!(
        !fixture.take_agent_directives().iter().any(is_deletion),
        "it is gone"
    );
}

#[test]
fn copy_for_another_job_with_the_same_id_is_not_deleted() {
    let (mut fixture, _) = fixture_with_copy(|_| OwnerToken(7));
    fixture.advance_ms(1_000, &[0, 1]);
    let is_deletion =
        |directive: &AgentDirective| matches!(directive, AgentDirective::DeleteCopy(_));
    assert!(!fixture.take_agent_directives().iter().any(is_deletion));
}

/// For each order to delete abandoned slices, the complete step and the committed ones.
fn take_slice_orders(fixture: &mut Fixture<impl Log>) -> Vec<(u64, Vec<u64>)> {
    fixture.advance_ms(500, &[0, 1]);
    let mut orders = Vec::new();
    for directive in fixture.take_agent_directives() {
        if let AgentDirective::DeleteAbandonedSlices(order) = directive {
            let committed = order.committed.iter().map(|(step, _)| step.0);
            orders.push((order.complete.key.step.0, committed.collect()));
        }
    }
    orders
}

#[test]
fn agent_is_told_of_each_complete_checkpoint_once_to_delete_abandoned_slices() {
    let mut fixture = Fixture::training();
    let (generation, step) = (Generation(1), StepIndex(1));
    for number in [1, 2] {
        let key = fixture::checkpoint((generation, fixture.attempt), number, false);
        for rank in [0, 1] {
            fixture.report_slice((rank, Rank(rank)), key.clone(), 4);
        }
    }
    assert_eq!(take_slice_orders(&mut fixture), []);

    fixture.report(0, WorkerReport::ManifestWritten { generation, step });
    assert_eq!(take_slice_orders(&mut fixture), [(1, vec![1, 2])]);
    assert_eq!(take_slice_orders(&mut fixture), []);
}
