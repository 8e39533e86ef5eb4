//! Protobuf conversions for numerics checks, which verify that the workers of a job compute
//! identical results. Covers the digests that workers report of their state and results, and the
//! nodes that are excluded from a job after a mismatch.

use convoy_common::ids::{Generation, JobId, ShardIndex, StepIndex};
use convoy_common::not_finite::NotFiniteStep;
use convoy_common::script::{
    FileFingerprint, MAX_FINGERPRINT_FILES, MAX_FINGERPRINT_NAME_BYTES, MAX_FINGERPRINT_VERSIONS,
    ScriptFingerprint,
};
use convoy_proto::v1;
use convoy_state_machine::numerics::{NodeExclusion, NumericsClass};
use convoy_state_machine::view::JobView;
use convoy_wire::not_finite::not_finite_step;
use tonic::Status;

use super::incoming::{dataset, state_digest};
use crate::leader::{ShardDigestReport, StateDigestReport, WorkerReport};

pub(super) fn excluded_nodes(view: &JobView) -> Vec<v1::BarredNode> {
    let convert = |exclusion: &NodeExclusion| v1::BarredNode {
        node_id: exclusion.node.to_string(),
        reason: exclusion.reason.clone(),
        has_changed_code: exclusion.has_changed_code,
    };
    view.excluded_nodes.iter().map(convert).collect()
}

pub(super) fn not_finite_steps(job: &JobId, steps: &[NotFiniteStep]) -> Vec<v1::NotFiniteStep> {
    Vec::from_iter(steps.iter().map(|step| not_finite_step(step, Some(job))))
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
        script: wire.script.map(script_fingerprint).transpose()?,
    })
}

fn script_fingerprint(wire: v1::ScriptFingerprint) -> Result<ScriptFingerprint, Status> {
    let file_names = wire.files.iter().map(|file| &file.name);
    let mut names = file_names
        .chain(wire.versions.keys())
        .chain(wire.versions.values());
    if wire.files.len() > MAX_FINGERPRINT_FILES
        || wire.versions.len() > MAX_FINGERPRINT_VERSIONS
        || names.any(|name| name.len() > MAX_FINGERPRINT_NAME_BYTES)
    {
        return Err(Status::invalid_argument(format!(
            "a worker's list of script dependencies is limited to {MAX_FINGERPRINT_FILES} files and {MAX_FINGERPRINT_VERSIONS} versions, with names of at most {MAX_FINGERPRINT_NAME_BYTES} bytes"
        )));
    }
    let files = wire.files.into_iter().map(|file| {
        let fingerprint = FileFingerprint {
            digest: file.digest,
            is_used: file.is_used,
        };
        // File names come from the worker and are shown to users, so remove control characters.
        (file.name.replace(char::is_control, "?"), fingerprint)
    });
    Ok(ScriptFingerprint {
        files: files.collect(),
        kernels: wire.kernels,
        cpu_model: wire.cpu_model,
        versions: wire.versions.into_iter().collect(),
        results: wire.results,
        max_shards: std::num::NonZeroU32::new(wire.max_shards),
    })
}

pub(super) fn state_held(wire: v1::StateHeld) -> Result<WorkerReport, Status> {
    Ok(WorkerReport::StateHeld(StateDigestReport {
        generation: Generation(wire.generation),
        step: StepIndex(wire.step),
        digest: state_digest(wire.state_digest)?,
        verified: StepIndex(wire.verified_step),
    }))
}

pub(super) fn shard_computed(wire: v1::ShardComputed) -> Result<WorkerReport, Status> {
    Ok(WorkerReport::ShardComputed(ShardDigestReport {
        generation: Generation(wire.generation),
        step: StepIndex(wire.step),
        shard: ShardIndex(wire.shard),
        digest: state_digest(wire.digest)?,
        original: wire.before.map(state_digest).transpose()?,
        verified: StepIndex(wire.verified_step),
    }))
}
