//! Writes slices. A slice is the safetensors file with one rank's part of a checkpoint. Its name
//! includes the *generation* (a fixed set of workers) and the *attempt* that formed that set.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use convoy_common::ids::{Attempt, EpochIndex, Generation, JobId, Rank, StepIndex};
use convoy_files::{CreateOutcome, FileError};
use serde::{Deserialize, Serialize};

use crate::container;
use crate::digest::Digest;
use crate::error::CheckpointError;
use crate::manifest::FORMAT_VERSION;
use crate::tensor::{TensorView, validate_and_sort};

/// Identifies a slice's checkpoint and writer. Determines the file's name and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SliceIdentity {
    pub job: JobId,
    /// Number of optimizer updates applied.
    pub step: StepIndex,
    /// Completed epochs.
    pub epoch: EpochIndex,
    /// The generation that ran the last step before the checkpoint.
    pub generation: Generation,
    /// The attempt that formed the generation.
    pub attempt: Attempt,
    pub rank: Rank,
    /// Number of ranks that write a slice.
    pub world: u32,
}

/// A slice's entry in the manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SliceRecord {
    pub rank: Rank,
    /// Name of the file in the checkpoint's folder.
    pub file: String,
    /// Length of the file.
    pub bytes: u64,
    /// BLAKE3 of the file.
    pub blake3: Digest,
}

/// Common file name prefix of the slices written by this generation and attempt.
pub(crate) fn file_prefix(generation: Generation, attempt: Attempt) -> String {
    format!("slice-g{generation:06}-a{attempt}-r")
}

/// The attempt in the [file name](SliceIdentity::file_name) of a slice. `None` for other names.
pub(crate) fn parse_attempt(name: &str) -> Option<Attempt> {
    let name = name.strip_prefix("slice-g")?.strip_suffix(".safetensors")?;
    let (attempt, _) = name.split_once("-a")?.1.split_once("-r")?;
    let (term, counter) = attempt.split_once('.')?;
    Some(Attempt {
        term: term.parse().ok()?,
        counter: counter.parse().ok()?,
    })
}

impl SliceIdentity {
    /// The slice's file name. Generation, attempt and rank make it unique to one writer.
    #[must_use]
    pub fn file_name(&self) -> String {
        let prefix = file_prefix(self.generation, self.attempt);
        format!("{prefix}{:04}-of-{:04}.safetensors", self.rank, self.world)
    }

    /// The number of slices in the checkpoint, according to the [name](Self::file_name) of one.
    #[must_use]
    pub fn world_from_file_name(name: &str) -> Option<u32> {
        let (_, world) = name.strip_suffix(".safetensors")?.rsplit_once("-of-")?;
        world.parse().ok()
    }

    /// Formats the identity stored in a slice's metadata, the same way as [`fmt::Display`].
    pub(crate) fn describe_metadata(metadata: &BTreeMap<String, String>) -> String {
        let get = |key| metadata.get(key).map_or("none", String::as_str);
        format!(
            "rank {} of {} of job {}, step {}, epoch {}, generation {}, attempt {}",
            get("rank"),
            get("world"),
            get("job"),
            get("step"),
            get("epoch"),
            get("generation"),
            get("attempt"),
        )
    }

    fn metadata(&self, extra: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let mut metadata = extra.clone();
        let fields = [
            ("format_version", FORMAT_VERSION.to_string()),
            ("job", self.job.to_string()),
            ("step", self.step.to_string()),
            ("epoch", self.epoch.to_string()),
            ("generation", self.generation.to_string()),
            ("attempt", self.attempt.to_string()),
            ("rank", self.rank.to_string()),
            ("world", self.world.to_string()),
        ];
        metadata.extend(fields.map(|(key, value)| (key.to_owned(), value)));
        metadata
    }
}

impl fmt::Display for SliceIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Self::describe_metadata(&self.metadata(&BTreeMap::new())))
    }
}

/// Durably writes `tensors` (possibly none) as a slice in `folder`, creating the folder if needed.
/// The header stores both `identity` and `metadata`. Idempotent.
///
/// # Errors
/// If a tensor has the wrong size or a duplicate name, a different slice has this file name, or the
/// write fails (no partial file remains).
pub fn write_slice(
    folder: &Path,
    identity: &SliceIdentity,
    tensors: &[TensorView<'_>],
    metadata: &BTreeMap<String, String>,
) -> Result<SliceRecord, CheckpointError> {
    let tensors = validate_and_sort(tensors)?;
    let metadata = identity.metadata(metadata);
    convoy_files::ensure_folder(folder)?;
    let file = identity.file_name();
    let path = folder.join(&file);
    // The length and digest of the bytes that the callback wrote.
    let mut written = None;
    let create_outcome = convoy_files::create_new(&path, |writer| {
        let mut hashing = HashingWriter::new(writer);
        container::write_tensors(&mut hashing, &metadata, &tensors)?;
        written = Some(hashing.finish());
        Ok(())
    })?;
    let (bytes, blake3) = match (create_outcome, written) {
        (CreateOutcome::New, Some(written)) => written,
        // The file exists already. That is fine only if it has the bytes that we would write.
        (CreateOutcome::New | CreateOutcome::AlreadyExists, _) => {
            let mut hashing = HashingWriter::new(io::sink());
            container::write_tensors(&mut hashing, &metadata, &tensors)
                .map_err(|source| FileError::new("write", &path, source))?;
            let (len, digest) = hashing.finish();
            let (found_bytes, found) = digest_of_file(&path)?;
            if (found_bytes, found) != (len, digest) {
                return Err(CheckpointError::SliceConflict {
                    path,
                    found,
                    found_bytes,
                    attempted: digest,
                    attempted_bytes: len,
                });
            }
            (len, digest)
        }
    };
    Ok(SliceRecord {
        rank: identity.rank,
        file,
        bytes,
        blake3,
    })
}

/// Length and BLAKE3 of a file.
fn digest_of_file(path: &Path) -> Result<(u64, Digest), FileError> {
    let file = File::open(path).map_err(|source| FileError::new("open", path, source))?;
    let mut hashing = HashingWriter::new(io::sink());
    let hashed = hashing.hasher.update_reader(file);
    hashed.map_err(|source| FileError::new("read", path, source))?;
    Ok(hashing.finish())
}

/// Hashes and counts the bytes written through it.
struct HashingWriter<W> {
    inner: W,
    hasher: blake3::Hasher,
}

impl<W: Write> HashingWriter<W> {
    fn new(inner: W) -> Self {
        Self {
            inner,
            hasher: blake3::Hasher::new(),
        }
    }

    fn finish(self) -> (u64, Digest) {
        (self.hasher.count(), Digest(self.hasher.finalize().into()))
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
