//! The status API type for the counts of broken samples that a job skipped.

use convoy_common::skipped;
use convoy_proto::v1;
use convoy_wire::metrics::parse_skipped_samples;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Broken samples skipped per epoch, with `data.on_broken = "skip"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SkippedSamples {
    /// Skipped training samples.
    pub train: u64,
    /// All training samples.
    pub train_samples: u64,
    /// Skipped test samples.
    pub test: u64,
    /// All test samples.
    pub test_samples: u64,
    /// Skipped validation samples.
    pub validation: u64,
    /// All validation samples; 0 without that split.
    pub validation_samples: u64,
    /// Whether `train` covers only part of an epoch, as after restoring a mid-epoch checkpoint.
    pub is_lower_bound: bool,
}

impl SkippedSamples {
    pub(crate) fn from_evaluations(evaluations: &[v1::Evaluation]) -> Option<Self> {
        let epochs = evaluations
            .iter()
            .filter_map(|evaluation| evaluation.skipped_samples);
        let job = skipped::SkippedSamples::from_epochs(epochs.map(parse_skipped_samples))?;
        Some(Self {
            train: job.train,
            train_samples: job.train_samples,
            test: job.test,
            test_samples: job.test_samples,
            validation: job.validation,
            validation_samples: job.validation_samples,
            is_lower_bound: job.is_lower_bound,
        })
    }
}

impl From<SkippedSamples> for skipped::SkippedSamples {
    fn from(counts: SkippedSamples) -> Self {
        Self {
            train: counts.train,
            train_samples: counts.train_samples,
            test: counts.test,
            test_samples: counts.test_samples,
            validation: counts.validation,
            validation_samples: counts.validation_samples,
            is_lower_bound: counts.is_lower_bound,
        }
    }
}
