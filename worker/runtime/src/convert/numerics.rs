//! Builds the protobuf reports that let the coordinator check that workers agree: the dataset
//! fingerprint, the numerics class (equal on workers that compute bit-identical results), and
//! hashes of the training state and of computed data shards.

use convoy_common::script::ScriptFingerprint;
use convoy_data::Fingerprint;
use convoy_engine::numerics::NumericsClass;
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report;

use crate::training_thread::{ShardDigestReport, StateDigestReport};

pub(crate) fn loaded(dataset: v1::DatasetFingerprint, numerics: NumericsClass) -> Report {
    Report::Loaded(v1::Loaded {
        dataset: Some(dataset),
        numerics: Some(v1::NumericsClass {
            declared: numerics.description,
            canary_digest: numerics.canary.0.to_vec(),
            on_gpu: Some(numerics.on_gpu),
            script: numerics.script.map(script_fingerprint),
        }),
    })
}

fn script_fingerprint(script: ScriptFingerprint) -> v1::ScriptFingerprint {
    let files = script.files.into_iter();
    let files = files.map(|(name, file)| v1::FileFingerprint {
        name,
        digest: file.digest,
        is_used: file.is_used,
    });
    v1::ScriptFingerprint {
        files: files.collect(),
        kernels: script.kernels,
        cpu_model: script.cpu_model,
        versions: script.versions.into_iter().collect(),
        results: script.results,
        max_shards: script.max_shards.map_or(0, u32::from),
    }
}

pub(crate) fn state_digest(report: &StateDigestReport) -> Report {
    Report::StateHeld(v1::StateHeld {
        generation: report.generation.0,
        step: report.step.0,
        state_digest: report.state_digest.0.to_vec(),
        verified_step: report.verified_step.0,
    })
}

pub(crate) fn shard_digest(report: &ShardDigestReport) -> Report {
    Report::ShardComputed(v1::ShardComputed {
        generation: report.generation.0,
        step: report.step.0,
        shard: report.shard.0,
        digest: report.digest.0.to_vec(),
        before: report.first_digest.map(|before| before.0.to_vec()),
        verified_step: report.verified_step.0,
    })
}

pub(crate) fn fingerprint(dataset: &Fingerprint) -> v1::DatasetFingerprint {
    v1::DatasetFingerprint {
        train_samples: dataset.train_samples,
        test_samples: dataset.test_samples,
        index_hash: dataset.index_hash.to_vec(),
    }
}
