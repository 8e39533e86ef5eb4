//! Parses the coordinator's protobuf description of a committed checkpoint into a `Manifest`, which
//! lists its files (*slices*) and the nodes that hold copies. Workers and agents both use this.

use convoy_checkpoint::{Digest, FORMAT_VERSION, Holder, Manifest, SliceRecord};
use convoy_common::ids::{EpochIndex, Generation, NodeId, Rank, StepIndex};
use convoy_proto::v1;
use convoy_wire::{parse_attempt, parse_job_id};

/// Converts the message to the manifest that is stored next to the checkpoint's slices.
///
/// # Errors
/// If an id or a digest is malformed.
pub fn parse_manifest(wire: v1::Manifest) -> anyhow::Result<Manifest> {
    Ok(Manifest {
        format_version: FORMAT_VERSION,
        job: parse_job_id(&wire.job_id)?,
        step: StepIndex(wire.step),
        epoch: EpochIndex(wire.epoch),
        generation: Generation(wire.generation),
        attempt: parse_attempt(wire.attempt.as_ref())?,
        slices: wire
            .slices
            .into_iter()
            .map(parse_slice)
            .collect::<anyhow::Result<_>>()?,
        weights_sha256: Digest::try_from(wire.weights_sha256.as_slice())?,
        is_final: wire.r#final,
        holders: wire
            .holders
            .into_iter()
            .map(parse_holder)
            .collect::<anyhow::Result<_>>()?,
    })
}

fn parse_holder(wire: v1::Holder) -> anyhow::Result<Holder> {
    Ok(Holder {
        node: NodeId::try_from(wire.node_id)?,
        folder: wire.folder.into(),
    })
}

fn parse_slice(wire: v1::Slice) -> anyhow::Result<SliceRecord> {
    Ok(SliceRecord {
        rank: Rank(wire.rank),
        file: wire.file,
        bytes: wire.bytes,
        blake3: Digest::try_from(wire.blake3.as_slice())?,
    })
}
