//! The backup file: the replicated state at one moment, with a checksum.
//!
//! ```text
//! "CVBACKUP", format (u32), Unix time in milliseconds (u64), length of the content (u64),
//! the content, BLAKE3 of everything before it (32 bytes)
//! ```
//!
//! In format 1 the content is the state, encoded as in a snapshot. In format 2 it is preceded by
//! the certificate authority: its length (u32) and its PEM. Numbers are little-endian. A backup
//! holds no data, networks or checkpoints, which are stored on nodes.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use convoy_access::tls::Authority;
use convoy_common::spec::{JobSpec, SpecErrors};
use convoy_state_machine::Cluster;
use convoy_state_machine::codec::{self, CodecError};
use convoy_state_machine::limits::MAX_SNAPSHOT_BYTES;
use convoy_state_machine::spec::StoredSpec;

const MAGIC: &[u8; 8] = b"CVBACKUP";
const FORMAT: u32 = 2;
const FORMAT_WITHOUT_AUTHORITY: u32 = 1;
/// An authority's key and certificate take less than 1 KiB.
const MAX_AUTHORITY_BYTES: u64 = 16 << 10;
const LENGTH_OFFSET: usize = 20;
const HEADER_BYTES: usize = 28;
/// The bytes around the content: the header and the checksum.
const FRAME_BYTES: u64 = (HEADER_BYTES + blake3::OUT_LEN) as u64;

/// The maximum size of a backup file, which follows from the size limit of the state.
pub const MAX_BACKUP_BYTES: u64 = MAX_SNAPSHOT_BYTES + MAX_AUTHORITY_BYTES + FRAME_BYTES;

/// Why a backup file can't be decoded.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The magic bytes don't match.
    #[error("the file is not a backup: it does not begin with \"CVBACKUP\"")]
    NotABackup,
    /// A newer build wrote the file.
    #[error(
        "the backup has format {found}, but this build of Convoy only reads up to format \
         {FORMAT}; use a newer build"
    )]
    UnsupportedFormat { found: u32 },
    #[error(
        "the backup is truncated: it has {found} bytes, but its header alone needs {HEADER_BYTES}"
    )]
    TruncatedHeader { found: usize },
    /// The file was truncated, or something was appended.
    #[error("the backup is damaged: expected {expected} bytes, got {found}")]
    Length { found: u64, expected: u64 },
    #[error("the backup is damaged: checksum mismatch")]
    Checksum,
    /// The checksum matches, but the certificate authority can't be parsed.
    #[error("the backup's certificate authority is malformed")]
    Authority,
    /// The checksum matches, but this build can't decode the state.
    #[error(transparent)]
    State(#[from] CodecError),
}

/// The content of a backup file.
#[derive(Clone, Debug)]
pub struct Backup {
    /// When it was taken, by the coordinator's clock.
    pub unix_ms: u64,
    /// The state at that moment.
    pub cluster: Cluster,
    /// Includes the private key. `None` if the cluster has no authority, or the backup was taken
    /// with the cluster key.
    pub authority: Option<Authority>,
}

impl Backup {
    /// Builds a backup whose state contains only the job of `record`, for the archive of ended
    /// runs.
    ///
    /// # Errors
    /// If the spec can't be serialized.
    pub fn from_record(record: crate::JobRecord, spec: &JobSpec) -> Result<Self, SpecErrors> {
        Ok(Self {
            unix_ms: 0,
            cluster: Cluster::from_record(record, StoredSpec::new(spec)?),
            authority: None,
        })
    }

    /// The bytes of the file.
    ///
    /// # Errors
    /// If the state is larger than a snapshot may be.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let format = self
            .authority
            .as_ref()
            .map_or(FORMAT_WITHOUT_AUTHORITY, |_| FORMAT);
        let (format, unix_ms) = (format.to_le_bytes(), self.unix_ms.to_le_bytes());
        // The zeros are a placeholder for the length, which is filled in below.
        let mut bytes = [MAGIC.as_slice(), &format, &unix_ms, &[0; 8]].concat();
        if let Some(pem) = self.authority.as_ref().map(Authority::to_pem) {
            bytes.extend((pem.len() as u32).to_le_bytes());
            bytes.extend(pem.as_bytes());
        }
        codec::write_snapshot(&self.cluster, &mut bytes)?;
        let length = (bytes.len() - HEADER_BYTES) as u64;
        bytes[LENGTH_OFFSET..HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
        let checksum = blake3::hash(&bytes);
        bytes.extend_from_slice(checksum.as_bytes());
        Ok(bytes)
    }

    /// Verifies and reads the bytes of a file.
    ///
    /// # Errors
    /// If the bytes are corrupt, come from a newer build, or aren't a backup.
    pub fn decode(bytes: &[u8]) -> Result<Self, BackupError> {
        // A file that ends within the magic bytes passes, and is reported as truncated.
        if !MAGIC.starts_with(&bytes[..bytes.len().min(MAGIC.len())]) {
            return Err(BackupError::NotABackup);
        }
        let found = bytes.len();
        let (format, unix_ms, length) =
            parse_header(bytes).ok_or(BackupError::TruncatedHeader { found })?;
        if !(FORMAT_WITHOUT_AUTHORITY..=FORMAT).contains(&format) {
            return Err(BackupError::UnsupportedFormat { found: format });
        }
        let (found, expected) = (found as u64, length.saturating_add(FRAME_BYTES));
        if found != expected {
            return Err(BackupError::Length { found, expected });
        }
        // Here `content` is everything before the checksum, including the header.
        let (content, checksum) = bytes.split_at(bytes.len() - blake3::OUT_LEN);
        if blake3::hash(content) != *checksum {
            return Err(BackupError::Checksum);
        }
        let (authority, state) = match format {
            FORMAT_WITHOUT_AUTHORITY => (None, &content[HEADER_BYTES..]),
            _ => split_authority(&content[HEADER_BYTES..]).ok_or(BackupError::Authority)?,
        };
        let cluster = codec::read_snapshot(state)?;
        Ok(Self {
            unix_ms,
            cluster,
            authority,
        })
    }

    /// Reads and decodes a file.
    ///
    /// # Errors
    /// If the file can't be read or isn't a valid backup.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        anyhow::ensure!(
            length <= MAX_BACKUP_BYTES,
            "the file is too large to be a backup: {length} bytes (the limit is {MAX_BACKUP_BYTES})"
        );
        let mut bytes = Vec::new();
        file.take(MAX_BACKUP_BYTES).read_to_end(&mut bytes)?;
        Ok(Self::decode(&bytes)?)
    }
}

/// Splits the content of a format 2 backup into the authority and the encoded state. Returns `None`
/// if the authority is malformed. The inner `Option` is always `Some`.
fn split_authority(content: &[u8]) -> Option<(Option<Authority>, &[u8])> {
    let (length, rest) = content.split_first_chunk()?;
    let (pem, state) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some((
        Some(Authority::from_pem(str::from_utf8(pem).ok()?).ok()?),
        state,
    ))
}

/// Returns the format, the Unix time in milliseconds and the content length.
fn parse_header(bytes: &[u8]) -> Option<(u32, u64, u64)> {
    let (format, rest) = bytes.get(MAGIC.len()..)?.split_first_chunk()?;
    let (unix_ms, rest) = rest.split_first_chunk()?;
    let length = rest.first_chunk()?;
    Some((
        u32::from_le_bytes(*format),
        u64::from_le_bytes(*unix_ms),
        u64::from_le_bytes(*length),
    ))
}

/// Summarizes the state in a few words, such as "3 jobs (1 unfinished) and 2 nodes".
#[must_use]
pub fn summarize_state(cluster: &Cluster) -> String {
    let count = |count: usize, noun: &str| match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    };
    format!(
        "{} ({} unfinished) and {}",
        count(cluster.job_count(), "job"),
        cluster.open_jobs().count(),
        count(cluster.nodes().count(), "node")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_round_trips_and_any_changed_missing_or_added_byte_is_rejected() {
        let backup = Backup {
            authority: Some(Authority::generate().unwrap()),
            unix_ms: 1_800_000_000_000,
            cluster: Cluster::for_single_run(7),
        };
        let bytes = backup.encode().unwrap();
        assert_eq!(Backup::decode(&bytes).unwrap().encode().unwrap(), bytes);
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert!(Backup::decode(&changed).is_err(), "byte {index}");
            assert!(Backup::decode(&bytes[..index]).is_err(), "{index} bytes");
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        let error = Backup::decode(&longer).unwrap_err();
        assert!(matches!(error, BackupError::Length { .. }), "{error}");
    }
}
