//! Folder ownership: a token distinguishes the files of two jobs that have the same id.
//!
//! A job's folders are named after its id, but the id is unique only within one cluster. Another
//! cluster, `convoy run`, or a cluster that was recovered from a backup can give out the same id
//! again.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::JobId;

/// Identifies one job among all that have its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OwnerToken(pub u64);

impl OwnerToken {
    /// The 64-bit FNV-1a hash of `parts`, each preceded by its length. Tokens are stored in the
    /// replicated state and on disks, so this function must never change.
    #[must_use]
    pub fn from_parts(parts: &[&[u8]]) -> Self {
        let bytes = parts.iter().flat_map(|part| {
            let length = (part.len() as u64).to_le_bytes();
            length.into_iter().chain(part.iter().copied())
        });
        Self(bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        }))
    }

    /// The token of a job that was submitted before cluster version 5 and so was given none.
    #[must_use]
    pub fn from_spec(job: &JobId, spec_json: &str) -> Self {
        Self::from_parts(&[job.as_str().as_bytes(), spec_json.as_bytes()])
    }
}

impl fmt::Display for OwnerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Whether a job may take over a non-empty folder that has its name but no recorded owner. Older
/// Convoy versions leave such folders, which may belong to this job or to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// The job has written nothing there, so the files are another job's.
    Never,
    /// Adopt the folder unless it holds a final checkpoint, which must be another job's.
    Unfinished,
    /// Adopt the folder regardless of its contents.
    Always,
}

/// What a node needs to find the folders of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobOwner {
    /// Written into each folder that the job claims.
    pub token: OwnerToken,
    /// Applies to the folder of its checkpoints.
    pub checkpoints: Adoption,
    /// Applies to the folders of the spec, logs and TensorBoard files.
    pub logs: Adoption,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_stable_and_depend_on_part_boundaries() {
        let token = OwnerToken::from_parts(&[b"ab", b"c"]);
        assert_eq!(token.to_string(), "7e60470bf599cad6");
        assert_ne!(token, OwnerToken::from_parts(&[b"a", b"bc"]));
    }
}
