//! Fuzz target for the worker's parser of coordinator directives.
//!
//! **Absent:** manifests, whose parser is in a crate that links libtorch, and agent directives,
//! because the agent is a binary without a library.

use convoy_common::ids::Rank;
use convoy_membership::{Input, MemberList, StateSource};
use convoy_proto::v1;
use convoy_proto::v1::worker_directive::Directive;
use convoy_session::{Instruction, parse_instruction};
use convoy_wire::MalformedMessage;
use prost::Message as _;

pub(crate) fn fuzz_worker_directive(bytes: &[u8]) {
    let message = v1::WorkerDirective::decode(bytes).unwrap_or_default();
    let Some(directive) = message.directive else {
        return;
    };
    let instruction = match parse_instruction(directive, Ok::<_, MalformedMessage>) {
        Ok(instruction) => instruction,
        Err(error) => return assert!(!error.to_string().is_empty()),
    };
    if let Instruction::Membership(Input::Prepare { members, start, .. }) = &instruction {
        match &start.state {
            StateSource::AllMembers => {}
            StateSource::Members { source, receivers } => {
                assert_valid_handover(*source, receivers, members)
            }
            StateSource::Checkpoint { source, .. } => assert_valid_handover(*source, &[], members),
        }
    }
    // An empty member list means that all workers leave, so there is no handover.
    if let Instruction::Membership(Input::PrepareNext { next, .. }) = &instruction
        && !(next.members.world_size == 0 && next.receivers.is_empty())
    {
        assert_valid_handover(next.source, &next.receivers, &next.members);
    }
}

/// The worker that sends the state and its receivers must be members, and it must not send to
/// itself.
fn assert_valid_handover(source: Rank, receivers: &[Rank], members: &MemberList) {
    let is_member = |rank: &Rank| rank.0 < members.world_size;
    let world_size = members.world_size;
    assert!(is_member(&source), "{source} of {world_size}");
    assert!(
        receivers.iter().all(is_member),
        "{receivers:?} of {world_size}"
    );
    assert!(!receivers.contains(&source), "{source} for {receivers:?}");
}

pub(crate) fn worker_directive_seeds() -> Vec<Vec<u8>> {
    let attempt = Some(v1::Attempt {
        term: 3,
        counter: 2,
    });
    let from_member = v1::Prepare {
        attempt,
        members: (0..3).map(member).collect(),
        start_step: 469,
        parent_generation: 6,
        start_phase: v1::Phase::Train.into(),
        source_rank: Some(1),
        receiver_ranks: vec![0, 2],
        restore: None,
        ring_key: vec![7; 32],
        encryption: Some(v1::RingEncryption {
            local_workers: vec![0, 2],
        }),
        world_size: 0,
    };
    let from_checkpoint = v1::Prepare {
        receiver_ranks: Vec::new(),
        restore: Some(manifest(attempt)),
        world_size: 64,
        ..from_member.clone()
    };
    let next = v1::PrepareNext {
        attempt,
        parent_generation: 7,
        members: (0..3).map(member).collect(),
        source_rank: 0,
        receiver_ranks: vec![2],
        ring_key: Vec::new(),
        encryption: None,
        world_size: 5,
    };
    let write = v1::WriteManifest {
        manifest: Some(manifest(attempt)),
    };
    let directives = [
        Directive::Stop(v1::Stop { attempt }),
        Directive::Prepare(from_member),
        Directive::Prepare(from_checkpoint),
        Directive::PrepareNext(next),
        Directive::WriteManifest(write),
    ];
    directives.map(encode).to_vec()
}

fn encode(directive: Directive) -> Vec<u8> {
    let directive = Some(directive);
    v1::WorkerDirective { directive }.encode_to_vec()
}

fn member(rank: u32) -> v1::Member {
    v1::Member {
        worker: Some(v1::WorkerRef {
            job_id: "digits-1".to_owned(),
            worker_id: rank,
            incarnation: 9,
        }),
        rank,
        data_address: "127.0.0.1:7800".to_owned(),
        shards: vec![rank],
    }
}

fn manifest(attempt: Option<v1::Attempt>) -> v1::Manifest {
    v1::Manifest {
        job_id: "digits-1".to_owned(),
        step: 469,
        attempt,
        ..v1::Manifest::default()
    }
}
