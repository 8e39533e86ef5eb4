//! Copies of checkpoints that agents make.

use convoy_common::ids::{Attempt, EpochIndex, Generation, StepIndex};
use convoy_common::owner::{Adoption, JobOwner, OwnerToken};
use convoy_state_machine::job::Job;
use convoy_state_machine::records::CheckpointKey;

use super::super::{AgentDirective, AgentReport, Copied, CopyOutcome, KeptCheckpoint};
use super::scene::{Scene, agent_hello, job_id};
use crate::command_log::Log;

fn checkpoint(token: OwnerToken) -> KeptCheckpoint {
    KeptCheckpoint {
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

fn copied(token: OwnerToken, outcome: CopyOutcome) -> AgentReport {
    AgentReport::Copied(Copied {
        job: job_id("talk-1"),
        step: StepIndex(1),
        which: Some(checkpoint(token)),
        outcome,
    })
}

/// An agent has reported a copy that this leader did not ask for, of the job with `token`.
fn scene_with_copy(token: impl FnOnce(&Job) -> OwnerToken) -> (Scene<impl Log>, OwnerToken) {
    let mut scene = Scene::training();
    let token = token(scene.leader.cluster.job(&job_id("talk-1")).unwrap());
    let mut hello = agent_hello("n1", 2);
    hello.offer.copies_address = "n1:7713".to_owned();
    scene.attach_agent_with(hello).unwrap();
    scene.read_agent();
    let folder = "/checkpoints/talk-1/step-00000001".to_owned();
    scene.agent_reports(copied(
        token,
        CopyOutcome::Kept {
            folder,
            is_shared: false,
        },
    ));
    (scene, token)
}

#[test]
fn copy_that_an_earlier_leader_asked_for_is_deleted_if_its_checkpoint_is_not_kept() {
    let (mut scene, token) = scene_with_copy(Job::token);
    let is_deletion = |told: &AgentDirective| matches!(told, AgentDirective::DeleteCopy(which) if *which == checkpoint(token));
    assert!(scene.read_agent().iter().any(is_deletion));
    scene.agent_reports(copied(token, CopyOutcome::Deleted));
    scene.pass_ms(1_000, &[0, 1]);
    assert!(!scene.read_agent().iter().any(is_deletion), "it is gone");
}

#[test]
fn copy_for_another_job_with_the_same_id_is_not_deleted() {
    let (mut scene, _) = scene_with_copy(|_| OwnerToken(7));
    scene.pass_ms(1_000, &[0, 1]);
    let is_deletion = |told: &AgentDirective| matches!(told, AgentDirective::DeleteCopy(_));
    assert!(!scene.read_agent().iter().any(is_deletion));
}
