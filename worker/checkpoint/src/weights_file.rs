//! Reads and writes standalone safetensors weight files. Their contents are untrusted and validated
//! before use.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use convoy_common::diagnostic::Diagnostic;
use convoy_common::limits::MAX_MODEL_BYTES;
use convoy_common::placeholder::{PlaceholderFile, SNIFF_BYTES};
use convoy_common::trained::TrainedModel;
use convoy_files::FileError;

use crate::container::{self, Entry};
use crate::description;
use crate::error::{CheckpointError, invalid_weights};
use crate::tensor::{Dtype, TensorView};

/// The size limit of a header. A header takes about 100 bytes per tensor, and about the same per
/// operation of an embedded user-defined network. The deepest networks have 6,000 operations.
const MAX_HEADER_BYTES: u64 = 16 << 20;

/// `torch.save` writes a zip archive or, before PyTorch 1.6, starts with a pickled magic number.
const TORCH_SAVE_MAGICS: [&[u8]; 2] = [b"PK\x03\x04", b"\x80\x02\x8a\x0al\xfc\x9c"];

const GZIP_MAGIC: [u8; 3] = [0x1f, 0x8b, 8];

/// Name, type and shape of a tensor of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TensorDescription<'a> {
    pub name: &'a str,
    pub dtype: Dtype,
    /// Length of each dimension; empty for a scalar.
    pub shape: &'a [usize],
}

/// A tensor read from a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedTensor {
    pub name: String,
    pub dtype: Dtype,
    /// Length of each dimension; empty for a scalar.
    pub shape: Vec<usize>,
    /// The elements, row-major, little endian.
    pub bytes: Vec<u8>,
}

/// An open weights file whose header matches its length, so every listed tensor is complete.
#[derive(Debug)]
pub struct WeightsFile {
    path: PathBuf,
    file: File,
    /// File offset at which the tensor data starts.
    header_bytes: u64,
    /// In ascending order of names.
    entries: Vec<Entry>,
    metadata: BTreeMap<String, String>,
}

impl WeightsFile {
    /// Opens the file and checks its header.
    ///
    /// # Errors
    /// If the file is unreadable, is not a safetensors file, is shorter or longer than its header
    /// declares, or exceeds the limits.
    pub fn open(path: &Path) -> Result<Self, CheckpointError> {
        let read_error = |source| FileError::new("read weights", path, source);
        let invalid = |reason: Diagnostic| CheckpointError::WeightsFormat {
            path: path.to_path_buf(),
            reason: reason.into(),
        };
        // Check the file type first: opening a FIFO would block.
        let metadata = std::fs::metadata(path).map_err(read_error)?;
        if !metadata.is_file() {
            return Err(invalid(invalid_weights("it is not a regular file")));
        }
        let bytes = metadata.len();
        if bytes > MAX_MODEL_BYTES {
            return Err(invalid(invalid_weights(format!(
                "it has {bytes} bytes, more than the limit of {MAX_MODEL_BYTES}"
            ))));
        }
        let mut file = File::open(path).map_err(read_error)?;
        let mut prefix = Vec::new();
        file.by_ref()
            .take(SNIFF_BYTES as u64)
            .read_to_end(&mut prefix)
            .map_err(read_error)?;
        check_prefix(&prefix).map_err(invalid)?;
        file.seek(SeekFrom::Start(0)).map_err(read_error)?;
        let header = container::read_header(&mut file, bytes, path).map_err(|error| {
            if let CheckpointError::SliceFormat { reason, .. } = error {
                invalid(invalid_weights(reason))
            } else {
                error
            }
        })?;
        let mut entries = header.entries;
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Self {
            path: path.to_path_buf(),
            file,
            header_bytes: header.length,
            entries,
            metadata: header.metadata,
        })
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The description of how to use the model, which Convoy stores in the metadata.
    ///
    /// # Errors
    /// If the file has no valid description.
    pub fn trained_model(&self) -> Result<TrainedModel, CheckpointError> {
        description::read(&self.metadata).map_err(|reason| CheckpointError::WeightsFormat {
            path: self.path.clone(),
            reason: invalid_weights(reason).into(),
        })
    }

    /// Looks up `key` in the header's metadata.
    #[must_use]
    pub fn metadata(&self, key: &str) -> Option<&str> {
        self.metadata.get(key).map(String::as_str)
    }

    /// All tensors, in ascending order of names.
    pub fn tensors(&self) -> impl Iterator<Item = TensorDescription<'_>> {
        self.entries.iter().map(Entry::describe)
    }

    /// The tensor of that name, if there is one.
    #[must_use]
    pub fn tensor(&self, name: &str) -> Option<TensorDescription<'_>> {
        self.entry(name).map(Entry::describe)
    }

    /// Reads one tensor.
    ///
    /// # Errors
    /// If there is none of that name, or if the file can't be read.
    pub fn read(&mut self, name: &str) -> Result<OwnedTensor, CheckpointError> {
        let entry = self
            .entry(name)
            .ok_or_else(|| CheckpointError::TensorNotFound {
                folder: self.path.clone(),
                name: name.to_owned(),
            })?
            .clone();
        let read_error = |source| FileError::new("read weights", &self.path, source);
        // Bounded by the limit on the file's size.
        let mut bytes = vec![0; (entry.end - entry.begin) as usize];
        self.file
            .seek(SeekFrom::Start(self.header_bytes + entry.begin))
            .map_err(read_error)?;
        self.file.read_exact(&mut bytes).map_err(read_error)?;
        Ok(OwnedTensor {
            name: entry.name,
            dtype: entry.dtype,
            shape: entry.shape,
            bytes,
        })
    }

    fn entry(&self, name: &str) -> Option<&Entry> {
        let found = self
            .entries
            .binary_search_by(|entry| entry.name.as_str().cmp(name));
        found.ok().map(|index| &self.entries[index])
    }
}

impl Entry {
    fn describe(&self) -> TensorDescription<'_> {
        TensorDescription {
            name: &self.name,
            dtype: self.dtype,
            shape: &self.shape,
        }
    }
}

/// Writes a file that [`WeightsFile`] can read, replacing any existing file.
///
/// # Errors
/// If the write fails.
pub fn write_weights(
    path: &Path,
    metadata: &BTreeMap<String, String>,
    tensors: &[TensorView<'_>],
) -> Result<(), CheckpointError> {
    convoy_files::replace(path, |mut writer| {
        container::write_tensors(&mut writer, metadata, tensors).map(drop)
    })?;
    Ok(())
}

/// Rejects other file formats and oversized headers from the first bytes, before the header is
/// allocated.
fn check_prefix(prefix: &[u8]) -> Result<(), Diagnostic> {
    if TORCH_SAVE_MAGICS
        .iter()
        .any(|magic| prefix.starts_with(magic))
    {
        return Err(invalid_weights("it was written by torch.save")
            .hint("save the model's state_dict() with safetensors.torch.save_file"));
    }
    // A valid file starts with its header's length, which may happen to equal the gzip magic. Such
    // a file has the `{` of its JSON header at byte 8.
    if prefix.starts_with(&GZIP_MAGIC) && prefix.get(8) != Some(&b'{') {
        return Err(invalid_weights("it is compressed").hint("unpack it with gunzip"));
    }
    if let Some(wrong_format) = PlaceholderFile::detect(prefix) {
        return Err(invalid_weights(wrong_format));
    }
    let Some(length) = prefix.first_chunk() else {
        return Err(invalid_weights(format!(
            "the file is too short to contain a header (size in bytes: {})",
            prefix.len()
        )));
    };
    let header_bytes = u64::from_le_bytes(*length);
    if header_bytes > MAX_HEADER_BYTES {
        return Err(invalid_weights(format!(
            "it claims a header of {header_bytes} bytes, which exceeds the limit of {MAX_HEADER_BYTES}"
        )));
    }
    Ok(())
}
