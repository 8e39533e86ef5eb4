//! Writes, reads, verifies and exports checkpoints. This crate does not depend on libtorch.
//!
//! A checkpoint is a folder such as `ROOT/JOB/step-00001170`. It has one safetensors file per rank,
//! called a *slice*, and a `manifest.json` that lists each slice's length and BLAKE3. Each tensor
//! is in exactly one slice, named `model.<name>` (parameters and buffers),
//! `optimizer.<kind>.<name>` or `state.<kind>`. If the job averages its weights, `model.<name>` is
//! the average, used for evaluation, and training resumes from `trained.<name>`.
//!
//! **Invariant:** no file of a checkpoint is ever replaced. A slice's name includes the writer's
//! rank, its *generation* (a fixed set of workers) and the *attempt* that formed that set. Slices
//! are created only if absent, so a worker that has not yet noticed its removal from the job can't
//! overwrite another's files. A folder is a checkpoint only once it has a manifest, which is
//! written after the coordinator has committed the checkpoint.

mod abandoned;
mod container;
mod deletion;
mod description;
mod digest;
mod error;
mod export;
mod folder;
mod layout;
mod manifest;
mod migrations;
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

pub use abandoned::{CommittedCheckpoints, delete_abandoned_slices};
pub use deletion::{DeleteOutcome, delete, delete_slices};
pub use description::{NETWORK_KEY, SCRIPT_KEY, describe};
pub use digest::Digest;
pub use error::CheckpointError;
pub use export::{ExportReport, Overwrite, export, export_stored};
pub use layout::{MANIFEST_FILE, checkpoint_folder, find_manifest, latest};
pub use manifest::{FORMAT_VERSION, Holder, Manifest, read_manifest, write_manifest};
pub use owner::{
    FolderClaim, OWNER_FILE, configured_root, fallback_root_name, owner_of,
    parse_fallback_root_name,
};
pub use part::read_part;
pub use placement::assign_to_ranks;
pub use slice::{SliceIdentity, SliceRecord, write_slice};
pub use spool::Spool;
pub use stored::{INHERITABLE_KEY, SAMPLE_ORDER_KEY, StoredCheckpoint};
pub use tensor::{Dtype, TensorView};
pub use verified::{SliceReader, check_slice, receive_slice, verify, verify_slice};
pub use weights::weights_sha256;
pub use weights_file::{OwnedTensor, TensorDescription, WeightsFile, write_weights};

/// Prefix of the names of parameters and buffers inside slices.
pub const MODEL_PREFIX: &str = "model.";
