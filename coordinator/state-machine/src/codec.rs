//! Serializes commands, their results and state snapshots as MessagePack with named fields.
//!
//! Unknown fields are skipped and missing ones get their default, so adding a field needs no new
//! format. Enum variants can't be skipped: an unknown command stops the replica, so new commands
//! are gated on a cluster version ([`crate::version`]).
//!
//! Equal states have identical bytes. A header gives the kind and format ("answer" is a
//! [`CommandResult`]):
//!
//! ```text
//! command, answer   kind (1 byte), format (1 byte), body
//! state             "CVYSTATE", format (u16, little endian), committed cluster version (u32, little endian), body
//! ```

mod decoder;
mod stream;

use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::Cluster;
use crate::command::{CommandResult, Envelope};
use crate::job::JobRecord;
use crate::limits::{MAX_COMMAND_BYTES, MAX_SNAPSHOT_BYTES};
use crate::version::{BuildTooOld, ClusterVersion};

use stream::{LimitedReader, LimitedWriter};

/// The format version of commands and results. Increase it when the encoding of existing data
/// changes; the golden files detect that.
pub const COMMAND_FORMAT: u8 = 1;

/// The format version of snapshots; see [`COMMAND_FORMAT`].
pub const SNAPSHOT_FORMAT: u16 = 1;

const COMMAND_TAG: u8 = b'C';
const RESULT_TAG: u8 = b'A';
const RECORD_TAG: u8 = b'J';
const SNAPSHOT_MAGIC: &[u8; 8] = b"CVYSTATE";

/// An encoding or decoding error. `subject` names the value, e.g. "a command".
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("{subject} exceeds the limit of {max_bytes} bytes")]
    TooLarge {
        subject: &'static str,
        max_bytes: u64,
    },
    /// The leading bytes identify another kind of value.
    #[error(
        "cannot decode {subject}: the data begins with {found:02x?} instead of {expected:02x?}"
    )]
    WrongKind {
        subject: &'static str,
        found: Vec<u8>,
        expected: Vec<u8>,
    },
    /// The value was written by another build.
    #[error(
        "{subject} has format {found}, but this build reads format {supported}: use the build of \
         Convoy that wrote it"
    )]
    UnsupportedFormat {
        subject: &'static str,
        found: u16,
        supported: u16,
    },
    /// The state needs a newer build.
    #[error(transparent)]
    BuildTooOld(#[from] BuildTooOld),
    #[error(
        "{subject} can't be read: {source}; the data is damaged, or was written by a newer build of Convoy"
    )]
    Malformed {
        subject: &'static str,
        source: rmp_serde::decode::Error,
    },
    #[error("{subject} is damaged: it is followed by unexpected bytes")]
    TrailingBytes { subject: &'static str },
    /// Serialization failed, which is a bug.
    #[error("{subject} can't be encoded: {source}")]
    Unencodable {
        subject: &'static str,
        source: rmp_serde::encode::Error,
    },
    /// The underlying reader or writer failed.
    #[error("{subject} can't be read or written: {source}")]
    Io {
        subject: &'static str,
        source: io::Error,
    },
}

/// Encodes a command for the Raft log.
///
/// # Errors
/// If it exceeds [`MAX_COMMAND_BYTES`].
pub fn encode_command(envelope: &Envelope) -> Result<Vec<u8>, CodecError> {
    encode("a command", COMMAND_TAG, envelope)
}

/// # Errors
/// If the bytes are not a command that this build knows. If they were committed, the process must
/// stop: skipping them would make this replica diverge.
pub fn decode_command(bytes: &[u8]) -> Result<Envelope, CodecError> {
    decode("command", COMMAND_TAG, bytes)
}

/// Encodes a command's result for the waiting proposer.
///
/// # Errors
/// If it exceeds [`MAX_COMMAND_BYTES`].
pub fn encode_result(result: &CommandResult) -> Result<Vec<u8>, CodecError> {
    encode("an answer", RESULT_TAG, result)
}

/// # Errors
/// If the bytes are not a result that this build knows.
pub fn decode_result(bytes: &[u8]) -> Result<CommandResult, CodecError> {
    decode("answer", RESULT_TAG, bytes)
}

/// # Errors
/// If the record is larger than a command may be.
pub fn encode_record(record: &JobRecord) -> Result<Vec<u8>, CodecError> {
    encode("the job's record", RECORD_TAG, record)
}

/// # Errors
/// If the bytes are not a consistent record that this build knows.
pub fn decode_record(bytes: &[u8]) -> Result<JobRecord, String> {
    match decode::<JobRecord>("record", RECORD_TAG, bytes) {
        Ok(record)
            if record.is_valid() && bytes.len() <= convoy_common::bucket::MAX_RECORD_BYTES =>
        {
            Ok(record)
        }
        Ok(_) => Err("the job's metadata is inconsistent or too large".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Streams the whole state, at most [`MAX_SNAPSHOT_BYTES`]. A clone of the state can be written on
/// another thread.
///
/// # Errors
/// If the writer fails, or the state is too large.
pub fn write_snapshot(cluster: &Cluster, mut output: impl Write) -> Result<(), CodecError> {
    write_state(cluster, &mut output)
}

fn write_state(cluster: &Cluster, output: &mut dyn Write) -> Result<(), CodecError> {
    let subject = "the state";
    let mut output = LimitedWriter::new(subject, output, MAX_SNAPSHOT_BYTES);
    let version = cluster.version().0;
    let header = [
        &SNAPSHOT_MAGIC[..],
        &SNAPSHOT_FORMAT.to_le_bytes(),
        &version.to_le_bytes(),
    ];
    let written = output.write_all(&header.concat());
    let written = written
        .map_err(|source| CodecError::Io { subject, source })
        .and_then(|()| write_body(subject, &mut output, cluster));
    output.finish(written)
}

/// Reads a whole state, to the end of the input.
///
/// # Errors
/// If the reader fails, or the bytes are not a snapshot that this build knows.
pub fn read_snapshot(mut input: impl Read) -> Result<Cluster, CodecError> {
    read_state(&mut input)
}

fn read_state(input: &mut dyn Read) -> Result<Cluster, CodecError> {
    let subject = "state";
    let mut input = LimitedReader::new(subject, input, MAX_SNAPSHOT_BYTES);
    let read = read_snapshot_from(subject, &mut input);
    input.finish(read)
}

fn read_snapshot_from(
    subject: &'static str,
    input: &mut LimitedReader,
) -> Result<Cluster, CodecError> {
    let io_error = |source| CodecError::Io { subject, source };
    let mut kind = [0; SNAPSHOT_MAGIC.len()];
    let (mut format, mut version) = ([0; 2], [0; 4]);
    input.read_exact(&mut kind).map_err(io_error)?;
    check_kind(subject, &kind, SNAPSHOT_MAGIC)?;
    input.read_exact(&mut format).map_err(io_error)?;
    check_format(subject, u16::from_le_bytes(format), SNAPSHOT_FORMAT)?;
    input.read_exact(&mut version).map_err(io_error)?;
    ClusterVersion(u32::from_le_bytes(version)).check_known()?;
    let cluster: Cluster = read_body(subject, input)?;
    // A malformed state may have another version than its header.
    cluster.version().check_known()?;
    // Reading to the end also lets a checksumming reader verify all its checksums.
    match input.read(&mut [0]).map_err(io_error)? {
        0 => Ok(cluster),
        _more => Err(CodecError::TrailingBytes { subject }),
    }
}

fn encode<T: Serialize>(subject: &'static str, kind: u8, value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = vec![kind, COMMAND_FORMAT];
    let mut output = LimitedWriter::new(subject, &mut bytes, MAX_COMMAND_BYTES as u64);
    let written = write_body(subject, &mut output, value);
    output.finish(written)?;
    Ok(bytes)
}

fn decode<T: DeserializeOwned>(
    subject: &'static str,
    kind: u8,
    bytes: &[u8],
) -> Result<T, CodecError> {
    let (header, mut body) = bytes.split_at(bytes.len().min(2));
    check_kind(subject, header.get(..1).unwrap_or_default(), &[kind])?;
    let found = header.get(1).map_or(0, |format| u16::from(*format));
    check_format(subject, found, COMMAND_FORMAT.into())?;
    if body.len() > MAX_COMMAND_BYTES {
        let max_bytes = MAX_COMMAND_BYTES as u64;
        return Err(CodecError::TooLarge { subject, max_bytes });
    }
    let value = read_body(subject, &mut body)?;
    if !body.is_empty() {
        return Err(CodecError::TrailingBytes { subject });
    }
    Ok(value)
}

/// The size of `value` in a snapshot or a command.
pub(crate) fn encoded_bytes<T: Serialize>(value: &T) -> u64 {
    let (subject, mut sink) = ("a value", io::sink());
    let mut output = LimitedWriter::new(subject, &mut sink, u64::MAX);
    // The sink can't fail, and the snapshot reports a value that can't be encoded.
    let _ = write_body(subject, &mut output, value);
    output.written_bytes()
}

/// For `skip_serializing_if`: omits a field while it has its default value, so that the encoding
/// stays the same as in older builds that lack the field.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn check_format(subject: &'static str, found: u16, supported: u16) -> Result<(), CodecError> {
    if found != supported {
        return Err(CodecError::UnsupportedFormat {
            subject,
            found,
            supported,
        });
    }
    Ok(())
}

fn check_kind(subject: &'static str, found: &[u8], expected: &[u8]) -> Result<(), CodecError> {
    if found != expected {
        let (found, expected) = (found.to_vec(), expected.to_vec());
        return Err(CodecError::WrongKind {
            subject,
            found,
            expected,
        });
    }
    Ok(())
}

/// Takes a concrete writer type, so that hundreds of serializers are compiled only once.
fn write_body<T: Serialize>(
    subject: &'static str,
    output: &mut LimitedWriter,
    value: &T,
) -> Result<(), CodecError> {
    let mut serializer = rmp_serde::Serializer::new(&mut *output).with_struct_map();
    value
        .serialize(&mut serializer)
        .map_err(|source| CodecError::Unencodable { subject, source })?;
    output
        .flush()
        .map_err(|source| CodecError::Io { subject, source })
}

fn read_body<T: DeserializeOwned>(
    subject: &'static str,
    input: &mut dyn Read,
) -> Result<T, CodecError> {
    decoder::decode(input).map_err(|source| CodecError::Malformed { subject, source })
}
