//! Reads safetensors headers, and writes safetensors files deterministically: equal tensors and
//! metadata give equal bytes.
//!
//! The writer of the `safetensors` crate can't sync or stream to our writers, and emits metadata in
//! hash-map order. The crate is used only to parse and validate headers.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::Path;

use convoy_files::FileError;
use safetensors::tensor::Metadata;
use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};

use crate::error::CheckpointError;
use crate::tensor::{Dtype, TensorView};

/// ResNet-152 needs 130 kB, so a header above this limit is corrupt.
const MAX_HEADER_BYTES: u64 = 100 << 20;

/// A tensor's description. `begin..end` is its byte range, relative to the end of the header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) dtype: Dtype,
    pub(crate) shape: Vec<usize>,
    pub(crate) begin: u64,
    pub(crate) end: u64,
}

/// A parsed safetensors header.
pub(crate) struct Header {
    /// The file offset of the first tensor.
    pub(crate) length: u64,
    pub(crate) entries: Vec<Entry>,
    /// The free-form `__metadata__` map.
    pub(crate) metadata: BTreeMap<String, String>,
}

/// Writes a whole file of `tensors`, in their order. Returns its length in bytes.
pub(crate) fn write_tensors(
    writer: &mut impl Write,
    metadata: &BTreeMap<String, String>,
    tensors: &[TensorView<'_>],
) -> io::Result<u64> {
    let mut json = serde_json::to_vec(&HeaderJson { metadata, tensors })?;
    // Tensors begin at a multiple of 8 bytes.
    json.resize(json.len().next_multiple_of(8), b' ');
    let json_bytes = (json.len() as u64).to_le_bytes();
    let data = tensors.iter().map(|tensor| tensor.bytes);
    let mut written = 0;
    for part in [json_bytes.as_slice(), &json].into_iter().chain(data) {
        writer.write_all(part)?;
        written += part.len() as u64;
    }
    Ok(written)
}

/// Reads and validates the header of `file`, which is `file_bytes` long. `path` is for error
/// messages.
pub(crate) fn read_header(
    file: &mut impl Read,
    file_bytes: u64,
    path: &Path,
) -> Result<Header, CheckpointError> {
    let read_error = |source: io::Error| FileError::new("read", path, source);
    let invalid = |reason: String| CheckpointError::SliceFormat {
        path: path.to_path_buf(),
        reason,
    };
    // A file has the length of its JSON header (8 bytes), that header, and the tensors' data.
    let mut length = [0; 8];
    file.read_exact(&mut length).map_err(read_error)?;
    let json_bytes = u64::from_le_bytes(length);
    if json_bytes > MAX_HEADER_BYTES.min(file_bytes) {
        return Err(invalid(format!(
            "the header length ({json_bytes} bytes) is invalid for a file of {file_bytes} bytes"
        )));
    }
    let mut json = vec![0; usize::try_from(json_bytes).unwrap_or(0)];
    file.read_exact(&mut json).map_err(read_error)?;
    let metadata: Metadata =
        serde_json::from_slice(&json).map_err(|error| invalid(error.to_string()))?;
    let length = 8 + json_bytes;
    let expected = length + metadata.data_len() as u64;
    if expected != file_bytes {
        return Err(invalid(format!(
            "file size mismatch: its header describes {expected} bytes, but the file has {file_bytes} bytes"
        )));
    }
    let entries = metadata
        .offset_keys()
        .into_iter()
        .map(|name| parse_entry(name, &metadata))
        .collect::<Result<_, _>>();
    let pairs = metadata.metadata().iter().flatten();
    Ok(Header {
        length,
        entries: entries.map_err(invalid)?,
        metadata: pairs
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect(),
    })
}

fn parse_entry(name: String, metadata: &Metadata) -> Result<Entry, String> {
    let info = metadata
        .info(&name)
        .ok_or_else(|| format!("tensor {name:?} has no entry in the header"))?;
    let dtype_name = info.dtype.to_string();
    let dtype = Dtype::from_name(&dtype_name)
        .ok_or_else(|| format!("tensor {name:?} has the unsupported type {dtype_name}"))?;
    let (begin, end) = info.data_offsets;
    Ok(Entry {
        name,
        dtype,
        shape: info.shape.clone(),
        begin: begin as u64,
        end: end as u64,
    })
}

struct HeaderJson<'a> {
    metadata: &'a BTreeMap<String, String>,
    tensors: &'a [TensorView<'a>],
}

#[derive(Serialize)]
struct EntryJson<'a> {
    dtype: &'a str,
    shape: &'a [usize],
    data_offsets: (u64, u64),
}

impl Serialize for HeaderJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.tensors.len() + 1))?;
        map.serialize_entry("__metadata__", self.metadata)?;
        let mut begin = 0;
        for tensor in self.tensors {
            let end = begin + tensor.bytes.len() as u64;
            let entry = EntryJson {
                dtype: tensor.dtype.name(),
                shape: tensor.shape,
                data_offsets: (begin, end),
            };
            map.serialize_entry(tensor.name, &entry)?;
            begin = end;
        }
        map.end()
    }
}
