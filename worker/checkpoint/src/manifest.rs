//! A checkpoint's `manifest.json`, which lists its slices (one file per rank) with their digests. A
//! folder of slices counts as a checkpoint only once it has a manifest. A *generation* is a fixed
//! set of workers that train together; an *attempt* is one try to form a generation.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use convoy_common::ids::{Attempt, EpochIndex, Generation, JobId, NodeId, StepIndex};
use convoy_files::{CreateOutcome, FileError};
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::error::{CheckpointError, invalid_checkpoint};
use crate::layout::{MANIFEST_FILE, find_manifest};
use crate::slice::SliceRecord;

/// Format version of slices and manifests. Readers reject any other version.
pub const FORMAT_VERSION: u32 = 1;

/// Far above any real manifest: one of 4096 slices is under 1 MiB.
pub(crate) const MAX_MANIFEST_BYTES: u64 = 16 << 20;

/// The size limit of a checkpoint. With AdamW state and averaged weights, a checkpoint is four
/// times the size of the model.
const MAX_CHECKPOINT_BYTES: u64 = 4 * convoy_common::limits::MAX_MODEL_BYTES;

/// Describes a committed checkpoint. Written next to the slices after the coordinator's commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// See [`FORMAT_VERSION`].
    pub format_version: u32,
    pub job: JobId,
    /// Number of optimizer updates applied.
    pub step: StepIndex,
    /// Completed epochs.
    pub epoch: EpochIndex,
    /// The generation that ran the last step before the checkpoint.
    pub generation: Generation,
    /// The attempt that formed the generation.
    pub attempt: Attempt,
    /// One slice per rank, in rank order.
    pub slices: Vec<SliceRecord>,
    /// Digest of parameters and buffers, see [`crate::weights_sha256`].
    pub weights_sha256: Digest,
    /// Whether this is the job's final checkpoint.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// The nodes that each store a full copy. Empty if the checkpoint is in a shared folder.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<Holder>,
}

/// A node that keeps a whole copy of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Holder {
    pub node: NodeId,
    /// Path of the copy on that node.
    pub folder: PathBuf,
}

impl Manifest {
    /// Compares two manifests, ignoring `holders`, which changes as copies are made and lost.
    #[must_use]
    pub fn is_same_checkpoint(&self, other: Self) -> bool {
        // Give `other` the same holders, so that only the remaining fields can differ.
        let holders = self.holders.clone();
        *self == Self { holders, ..other }
    }

    /// Like [`Manifest::check`], with an error that names the manifest file of `folder`.
    pub(crate) fn check_in(&self, folder: &Path) -> Result<(), CheckpointError> {
        let path = folder.join(MANIFEST_FILE);
        self.check()
            .map_err(|reason| CheckpointError::ManifestFormat {
                path,
                reason: invalid_checkpoint(reason),
            })
    }

    /// Validates the slice list. Does not check the format version.
    pub fn check(&self) -> Result<(), String> {
        if self.slices.is_empty() {
            return Err("it lists no checkpoint files".to_owned());
        }
        let bytes = self.slices.iter().map(|slice| slice.bytes);
        let bytes = bytes.fold(0u64, u64::saturating_add);
        if bytes > MAX_CHECKPOINT_BYTES {
            return Err(format!(
                "the files that it lists total {bytes} bytes, which exceeds the limit of \
                 {MAX_CHECKPOINT_BYTES}"
            ));
        }
        for (index, slice) in self.slices.iter().enumerate() {
            if slice.rank.0 as usize != index {
                return Err(format!(
                    "the `slices` list must be sorted by rank, but entry {index} has rank {}",
                    slice.rank
                ));
            }
            // A name with a path separator could escape the folder.
            if Path::new(&slice.file).file_name() != Some(slice.file.as_ref()) {
                return Err(format!(
                    "entry {index} of `slices` has the file name {:?}, which must be a name \
                     without folders",
                    slice.file
                ));
            }
        }
        Ok(())
    }
}

/// Writes `manifest` into `folder`, which already has the slices, and returns its path. Idempotent.
/// Replaces an unparsable manifest, or one from an older generation or attempt (the job rolled back
/// and reached this step again).
///
/// # Errors
/// If the write fails, the manifest is invalid, or one from a newer generation or attempt exists.
pub fn write_manifest(folder: &Path, manifest: &Manifest) -> Result<PathBuf, CheckpointError> {
    let path = folder.join(MANIFEST_FILE);
    manifest.check_in(folder)?;
    let mut json =
        serde_json::to_vec_pretty(manifest).map_err(|error| CheckpointError::ManifestFormat {
            path: path.clone(),
            reason: invalid_checkpoint(error),
        })?;
    json.push(b'\n');
    match convoy_files::create_new(&path, |writer| writer.write_all(&json))? {
        CreateOutcome::New => Ok(path),
        CreateOutcome::AlreadyExists => {
            let existing = read(&path)?;
            if serde_json::from_slice(&existing)
                .is_ok_and(|existing| manifest.is_same_checkpoint(existing))
            {
                return Ok(path);
            }
            if !may_replace(&existing, manifest) {
                return Err(CheckpointError::ManifestConflict { path });
            }
            convoy_files::replace(&path, |writer| writer.write_all(&json))?;
            Ok(path)
        }
    }
}

/// Whether the `existing` file is unparsable or older than `manifest`.
fn may_replace(existing: &[u8], manifest: &Manifest) -> bool {
    let existing = serde_json::from_slice::<Manifest>(existing).ok();
    existing.is_none_or(|existing| {
        // Compare attempts first: after a cluster is recovered from a backup, its attempts are
        // always higher than before, but its generations may not be.
        (existing.attempt, existing.generation) < (manifest.attempt, manifest.generation)
    })
}

/// Reads and validates a manifest. `path` may be anything that [`find_manifest`] accepts.
///
/// # Errors
/// If the manifest is missing, unreadable or invalid, or has another format version.
pub fn read_manifest(path: &Path) -> Result<Manifest, CheckpointError> {
    /// Parsed first, since another version may have different fields.
    #[derive(Deserialize)]
    struct Version {
        format_version: u32,
    }
    let path = find_manifest(path)?;
    let json = read(&path)?;
    let invalid = |reason: String| CheckpointError::ManifestFormat {
        path: path.clone(),
        reason: invalid_checkpoint(reason),
    };
    let version: Version =
        serde_json::from_slice(&json).map_err(|error| invalid(error.to_string()))?;
    if version.format_version != FORMAT_VERSION {
        let found = version.format_version;
        return Err(CheckpointError::ManifestVersion {
            path,
            found,
            supported: FORMAT_VERSION,
        });
    }
    let manifest: Manifest =
        serde_json::from_slice(&json).map_err(|error| invalid(error.to_string()))?;
    manifest.check().map_err(invalid)?;
    Ok(manifest)
}

fn read(path: &Path) -> Result<Vec<u8>, CheckpointError> {
    let read_error = |source| FileError::new("read", path, source);
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(read_error)?;
    file.take(MAX_MANIFEST_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(read_error)?;
    if bytes.len() as u64 > MAX_MANIFEST_BYTES {
        let reason = format!("the file exceeds the limit of {MAX_MANIFEST_BYTES} bytes");
        return Err(CheckpointError::ManifestFormat {
            path: path.to_path_buf(),
            reason: invalid_checkpoint(reason),
        });
    }
    Ok(bytes)
}
