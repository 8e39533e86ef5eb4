//! Checkpoint slices, manifests, verification and export; no libtorch.
//!
//! A checkpoint is a folder `ROOT/JOB/step-00001170` with one safetensors file per rank, its *slice*, and `manifest.json`,
//! which names every slice with its length and BLAKE3. Each tensor is in exactly one slice. Its name says what it is:
//! `model.<name>` for parameters and buffers, `optimizer.<what>.<name>`, `state.<what>`. If the job keeps an average of the
//! weights, `model.<name>` is the average, which evaluation uses, and `trained.<name>` is what training goes on with.
//!
//! **Invariant:** no file of a checkpoint is ever replaced. Names of slices carry generation, attempt and rank and are
//! created only if absent, so that a worker that was evicted and doesn't know it can't change what others wrote.
//! A folder without a manifest is no checkpoint: the manifest is written after the coordinator has committed it.

mod container;
mod deletion;
mod description;
mod digest;
mod error;
mod export;
mod folder;
mod layout;
mod manifest;
mod owner;
mod part;
mod placement;
pub mod probe;
mod slice;
mod spool;
mod stored;
mod tensor;
mod verified;
mod weights;
mod weights_file;

#[cfg(test)]
mod tests;

pub use deletion::{Deleted, delete, delete_slices};
pub use description::{NETWORK_KEY, describe};
pub use digest::Digest;
pub use error::CheckpointError;
pub use export::{ExportReport, Overwrite, export, export_stored};
pub use layout::{MANIFEST_FILE, checkpoint_folder, find_manifest, latest};
pub use manifest::{FORMAT_VERSION, Holder, Manifest, read_manifest, write_manifest};
pub use owner::{FolderClaim, OWNER_FILE, owner_of, repeated_name, repeated_token, usual_root};
pub use part::read_part;
pub use placement::assign_to_ranks;
pub use slice::{SliceIdentity, SliceRecord, write_slice};
pub use spool::Spool;
pub use stored::StoredCheckpoint;
pub use tensor::{Dtype, TensorView};
pub use verified::{check_slice, receive_slice, verify, verify_slice};
pub use weights::{WeightsHasher, weights_sha256};
pub use weights_file::{OwnedTensor, TensorDescription, WeightsFile, write_weights};

/// Prefix of the names of parameters and buffers inside slices.
pub const MODEL_PREFIX: &str = "model.";
