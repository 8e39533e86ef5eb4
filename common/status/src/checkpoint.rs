//! The status API type for a checkpoint of a job.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::copy::Copy;

/// A checkpoint of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Checkpoint {
    /// The number of completed steps.
    pub step: u64,
    /// The number of completed epochs.
    pub epoch: u32,
    /// The generation (set of workers) that wrote it.
    pub generation: u64,
    /// Its size on disk.
    pub bytes: u64,
    /// The accuracy of the evaluation at the same step, from 0 to 1; null if there is none.
    pub test_accuracy: Option<f64>,
    /// SHA-256 of its weights, hexadecimal.
    pub weights_sha256: String,
    /// The folder that it was written to.
    pub folder: String,
    /// The complete copies in node-local folders; empty if `folder` is shared by all nodes.
    pub copies: Vec<Copy>,
    /// Whether this is the job's final checkpoint.
    pub is_final: bool,
    /// Whether this is the best retained checkpoint by `training.best_by`. The job's
    /// `best_not_kept` reports whether a better model was not kept.
    pub is_best: bool,
}

impl From<v1::Manifest> for Checkpoint {
    fn from(manifest: v1::Manifest) -> Self {
        let holders = manifest.holders.into_iter();
        let copies = holders
            .filter(|holder| !holder.is_shared)
            .map(|holder| Copy {
                node: holder.node_id,
                folder: holder.folder,
            });
        let weights = manifest.weights_sha256.iter();
        Self {
            step: manifest.step,
            epoch: manifest.epoch,
            generation: manifest.generation,
            bytes: manifest.slices.iter().map(|slice| slice.bytes).sum(),
            test_accuracy: None,
            weights_sha256: weights.map(|byte| format!("{byte:02x}")).collect(),
            folder: manifest.folder,
            copies: copies.collect(),
            is_final: manifest.r#final,
            is_best: manifest.best,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_sums_slice_sizes_and_has_a_hex_hash() {
        let slice = |bytes| v1::Slice {
            bytes,
            ..Default::default()
        };
        let checkpoint = Checkpoint::from(v1::Manifest {
            slices: vec![slice(100), slice(20)],
            weights_sha256: vec![0x0a, 0xff],
            ..Default::default()
        });
        assert_eq!(checkpoint.bytes, 120);
        assert_eq!(checkpoint.weights_sha256, "0aff");
    }
}
