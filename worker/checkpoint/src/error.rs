//! Errors from writing, reading and verifying checkpoints. A checkpoint consists of slices (one
//! safetensors file per rank) and a manifest that lists them.

use std::error::Error;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_files::FileError;

use crate::digest::Digest;
use crate::tensor::Dtype;

/// A [`Diagnostic`] with the code and the hints. It is boxed to keep the error small.
type Reason = Box<dyn Error + Send + Sync>;

/// A checkpoint that can't be written, read or trusted.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// A file can't be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// A tensor's data length doesn't match its type and shape.
    #[error(
        "tensor {name:?} of type {dtype:?} and shape {shape:?} needs {expected} bytes, but its \
         data has {actual}"
    )]
    TensorSize {
        name: String,
        dtype: Dtype,
        shape: Vec<usize>,
        /// The size in bytes that the type and shape require.
        expected: usize,
        /// The actual size in bytes.
        actual: usize,
    },
    /// Two tensors of a checkpoint have the same name.
    #[error("tensor {name:?} occurs twice")]
    DuplicateTensor { name: String },
    /// No slice contains the requested tensor.
    #[error("{} has no tensor {name:?}", folder.display())]
    TensorNotFound {
        /// The checkpoint's folder, or the weights file.
        folder: PathBuf,
        name: String,
    },
    /// Another process wrote a different slice under this name.
    #[error(
        "cannot overwrite the checkpoint file {}: it already exists with different content (existing: {found_bytes} bytes, BLAKE3 {found}; new: {attempted_bytes} bytes, BLAKE3 {attempted})", path.display()
    )]
    SliceConflict {
        path: PathBuf,
        /// The digest of the existing file.
        found: Digest,
        found_bytes: u64,
        /// The digest of the data that this worker tried to write.
        attempted: Digest,
        attempted_bytes: u64,
    },
    /// A different manifest already exists, from this attempt or a newer one.
    #[error("cannot overwrite the checkpoint manifest {}: it already exists with different content, written by the job's current workers or their replacements", path.display())]
    ManifestConflict { path: PathBuf },
    /// The manifest is malformed.
    #[error("{} is not a valid checkpoint manifest: {reason}", path.display())]
    ManifestFormat {
        path: PathBuf,
        #[source]
        reason: Reason,
    },
    /// The manifest was written by another version of Convoy.
    #[error("{} has format version {found}, but this version of Convoy supports format version {supported}", path.display())]
    ManifestVersion {
        path: PathBuf,
        found: u32,
        supported: u32,
    },
    /// A slice listed in the manifest is missing.
    #[error("checkpoint file {} is missing; the manifest says it has {bytes} bytes", path.display())]
    SliceMissing {
        path: PathBuf,
        /// The size recorded in the manifest.
        bytes: u64,
        #[source]
        reason: Reason,
    },
    /// A slice's path is not a regular file.
    #[error("checkpoint file {} is {file_type}; the manifest says it is a file of {bytes} bytes", path.display())]
    SliceNotAFile {
        path: PathBuf,
        file_type: &'static str,
        /// The size recorded in the manifest.
        bytes: u64,
    },
    /// The slice is intact, but its metadata identifies a different slice than the manifest does.
    #[error("checkpoint file {} belongs to {found}; the manifest says it belongs to {expected}", path.display())]
    SliceIdentity {
        path: PathBuf,
        found: String,
        expected: String,
    },
    /// A slice's size differs from the manifest.
    #[error("checkpoint file {} has {found} bytes; the manifest says {expected}", path.display())]
    SliceSize {
        path: PathBuf,
        found: u64,
        expected: u64,
        #[source]
        reason: Reason,
    },
    /// A slice's digest differs from the manifest.
    #[error(
        "checksum mismatch: checkpoint file {} has BLAKE3 {found}; the manifest says \
         {expected}. {reason}",
        path.display()
    )]
    SliceDigest {
        path: PathBuf,
        found: Digest,
        expected: Digest,
        #[source]
        reason: Reason,
    },
    /// A slice is not a valid safetensors file.
    #[error("checkpoint file {} is not readable as safetensors: {reason}", path.display())]
    SliceFormat { path: PathBuf, reason: String },
    /// A weights file is truncated or not valid safetensors.
    #[error("{} is not a usable safetensors file: {reason}", path.display())]
    WeightsFormat {
        path: PathBuf,
        #[source]
        reason: Reason,
    },
    /// The digest of the weights in the slices differs from the manifest.
    #[error("checksum mismatch: the weights in {} have SHA-256 {found}; the manifest says {expected}", folder.display())]
    WeightsDigest {
        folder: PathBuf,
        found: Digest,
        expected: Digest,
    },
    /// The checkpoint has no model tensors to export.
    #[error("checkpoint {} has no model tensors", folder.display())]
    NoModel { folder: PathBuf },
    /// The output file exists and may not be overwritten.
    #[error("{0}")]
    OutputExists(#[source] Reason),
    /// The path is neither a manifest nor a folder that contains one.
    #[error("no checkpoint found at {}: {reason}", path.display())]
    NoCheckpoint {
        path: PathBuf,
        #[source]
        reason: Reason,
    },
}

impl CheckpointError {
    /// The error for an output file that may not be overwritten.
    #[must_use]
    pub fn output_exists(path: &Path) -> Self {
        let headline = format!("{} already exists", path.display());
        let reason = Diagnostic::error(Code::FILE_EXISTS, headline);
        Self::OutputExists(reason.hint("choose another file or pass --force").into())
    }
}

pub(crate) fn invalid_checkpoint(reason: impl Display) -> Reason {
    Diagnostic::error(Code::INVALID_CHECKPOINT, reason).into()
}

pub(crate) fn invalid_weights(reason: impl Display) -> Diagnostic {
    Diagnostic::error(Code::INVALID_MODEL, reason)
}

pub(crate) fn no_checkpoint_at(path: PathBuf) -> CheckpointError {
    let reason = invalid_checkpoint(
        "expected a manifest file, a checkpoint folder (with manifest.json) or a job folder (with \
         step-... folders)",
    );
    CheckpointError::NoCheckpoint { path, reason }
}
