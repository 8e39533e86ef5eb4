//! What is said in most stories.

use std::collections::BTreeMap;

use convoy_common::ids::{
    Attempt, EpochIndex, Generation, JobId, NodeId, Phase, Position, StepIndex, WorkerRef,
};
use convoy_proto::PROTOCOL_VERSION;
use convoy_state_machine::command::{AgentRef, Origin};
use convoy_state_machine::job::ExitReport;
use convoy_state_machine::node::NodeOffer;
use convoy_state_machine::records::{CheckpointKey, DatasetFingerprint, Digest, Progress};
use futures::FutureExt;

use crate::leader::{AgentHello, Next, Outgoing, Refused, WorkerHello};

/// What an agent of the usual build says first.
pub(in crate::leader::tests) fn agent_hello(name: &str, slots: u32) -> AgentHello {
    AgentHello {
        agent: AgentRef {
            node: node(name),
            incarnation: 1,
        },
        offer: NodeOffer {
            has_certificate: false,
            slots,
            advertised_host: "127.0.0.1".to_owned(),
            labels: BTreeMap::new(),
            build: "test".to_owned(),
            protocol_version: PROTOCOL_VERSION,
            worker_memory_bytes: None,
            copies_address: String::new(),
            withheld: None,
        },
        epoch: None,
        allows_chaos: true,
        cleans: true,
        verifies_copies: true,
    }
}

/// What a worker of the usual build says first.
pub(in crate::leader::tests) fn worker_hello(worker: &WorkerRef) -> WorkerHello {
    WorkerHello {
        token_node: None,
        protocol_version: PROTOCOL_VERSION,
        build: "test".to_owned(),
        worker: worker.clone(),
        pid: 1,
        data_address: format!("127.0.0.1:{}", 5_000 + worker.worker.0),
    }
}

/// 16 training samples and 4 for tests, with an index hash of this byte.
pub(in crate::leader::tests) fn dataset(hash: u8) -> DatasetFingerprint {
    DatasetFingerprint {
        train_samples: 16,
        test_samples: 4,
        index_hash: digest(hash),
    }
}

pub(in crate::leader::tests) fn read<D>(outgoing: &mut Outgoing<D>) -> Vec<D> {
    let mut told = Vec::new();
    while let Some(Next::Directive(directive)) = outgoing.next().now_or_never() {
        told.push(directive);
    }
    told
}

pub(in crate::leader::tests) fn closed<D>(outgoing: &mut Outgoing<D>) -> Option<Refused> {
    match outgoing.next().now_or_never() {
        Some(Next::Closed(why)) => Some(why),
        Some(Next::Directive(_) | Next::End) | None => None,
    }
}

/// A checkpoint of this generation.
pub(in crate::leader::tests) fn checkpoint(
    (generation, attempt): (Generation, Attempt),
    step: u64,
    last: bool,
) -> CheckpointKey {
    CheckpointKey {
        generation,
        attempt,
        step: StepIndex(step),
        epoch: EpochIndex(0),
        folder: format!("/checkpoints/talk-1/step-{step:08}"),
        last,
    }
}

/// The client `cli`, and how often it wanted something.
pub(in crate::leader::tests) fn origin(sequence: u64) -> Origin {
    Origin {
        actor: None,
        client_id: "cli".to_owned(),
        sequence,
    }
}

pub(in crate::leader::tests) fn job_id(name: &str) -> JobId {
    JobId::try_from(name.to_owned()).unwrap()
}

pub(in crate::leader::tests) fn node(name: &str) -> NodeId {
    NodeId::try_from(name.to_owned()).unwrap()
}

pub(in crate::leader::tests) fn digest(byte: u8) -> Digest {
    Digest(vec![byte; 32])
}

pub(in crate::leader::tests) fn position(generation: u64, step: u64, phase: Phase) -> Position {
    Position {
        generation: Generation(generation),
        step: StepIndex(step),
        phase,
    }
}

pub(in crate::leader::tests) fn killed() -> ExitReport {
    ExitReport {
        pid: 42,
        description: "killed by signal 9 (SIGKILL)".to_owned(),
        clean: false,
        last_lines: Vec::new(),
        log_path: "/logs/worker.log".to_owned(),
        cause: None,
    }
}

pub(in crate::leader::tests) fn progress(step: u64) -> Progress {
    Progress {
        position: position(1, step, Phase::Train),
        epoch: EpochIndex(0),
        epochs: 1,
        steps: 100,
        loss: 0.5,
        accuracy: 0.75,
        images_per_second: 1000.0,
        samples: step * 8,
        step_seconds: 1.0,
        other_seconds: 0.5,
        skipped_steps: Vec::new(),
        skipped: 0,
        coordinator_waits: 0,
        time: None,
    }
}
