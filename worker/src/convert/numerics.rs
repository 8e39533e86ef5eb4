//! Builds the reports with which the coordinator compares workers: the dataset fingerprint, and
//! digests of the training state and of computed shards.

use convoy_data::Fingerprint;
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report;

use crate::replica::{NumericsClass, ShardComputed, StateHeld};

pub(crate) fn loaded(dataset: v1::DatasetFingerprint, numerics: NumericsClass) -> Report {
    Report::Loaded(v1::Loaded {
        dataset: Some(dataset),
        numerics: Some(v1::NumericsClass {
            declared: numerics.description,
            canary_digest: numerics.canary.0.to_vec(),
            on_gpu: Some(numerics.on_gpu),
        }),
    })
}

pub(crate) fn state_held(held: &StateHeld) -> Report {
    Report::StateHeld(v1::StateHeld {
        generation: held.generation.0,
        step: held.step.0,
        state_digest: held.state_digest.0.to_vec(),
        verified_step: held.verified_step.0,
    })
}

pub(crate) fn shard_computed(computed: &ShardComputed) -> Report {
    Report::ShardComputed(v1::ShardComputed {
        generation: computed.generation.0,
        step: computed.step.0,
        shard: computed.shard.0,
        digest: computed.digest.0.to_vec(),
        before: computed.first_digest.map(|before| before.0.to_vec()),
        verified_step: computed.verified_step.0,
    })
}

pub(crate) fn fingerprint(dataset: &Fingerprint) -> v1::DatasetFingerprint {
    v1::DatasetFingerprint {
        train_samples: dataset.train_samples,
        test_samples: dataset.test_samples,
        index_hash: dataset.index_hash.to_vec(),
    }
}
