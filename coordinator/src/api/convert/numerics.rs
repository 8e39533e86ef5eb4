//! What workers say of the bits that they hold and compute, and the machines that a job does without for it.

use convoy_common::ids::{Generation, ShardIndex, StepIndex};
use convoy_proto::v1;
use convoy_state_machine::numerics::{NodeExclusion, NumericsClass};
use tonic::Status;

use super::incoming::{dataset, state_digest};
use crate::leader::{ShardComputed, StateHeld, WorkerReport};

pub(super) fn barred(barred: &NodeExclusion) -> v1::BarredNode {
    v1::BarredNode {
        node_id: barred.node.to_string(),
        reason: barred.reason.clone(),
    }
}

pub(super) fn loaded(wire: v1::Loaded) -> Result<WorkerReport, Status> {
    Ok(WorkerReport::Loaded {
        dataset: dataset(wire.dataset)?,
        numerics: wire.numerics.map(class).transpose()?,
    })
}

fn class(wire: v1::NumericsClass) -> Result<NumericsClass, Status> {
    Ok(NumericsClass {
        declared: wire.declared,
        canary: state_digest(wire.canary_digest)?,
        on_gpu: wire.on_gpu,
    })
}

pub(super) fn state_held(wire: v1::StateHeld) -> Result<WorkerReport, Status> {
    Ok(WorkerReport::StateHeld(StateHeld {
        generation: Generation(wire.generation),
        step: StepIndex(wire.step),
        digest: state_digest(wire.state_digest)?,
        verified: StepIndex(wire.verified_step),
    }))
}

pub(super) fn shard_computed(wire: v1::ShardComputed) -> Result<WorkerReport, Status> {
    Ok(WorkerReport::ShardComputed(ShardComputed {
        generation: Generation(wire.generation),
        step: StepIndex(wire.step),
        shard: ShardIndex(wire.shard),
        digest: state_digest(wire.digest)?,
        before: wire.before.map(state_digest).transpose()?,
        verified: StepIndex(wire.verified_step),
    }))
}
