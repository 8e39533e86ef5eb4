//! The secret key shared by all processes of a cluster, and the subkeys derived from it.

use std::fmt;
use std::sync::Arc;

use zeroize::Zeroizing;

use crate::proof::Nonce;

/// Shorter secrets can be guessed.
pub(crate) const MIN_SECRET_BYTES: usize = 32;

/// Only one in 10^15 random keys has fewer distinct bytes, but zeroes or a repeated word always do.
const MIN_DISTINCT_BYTES: usize = 16;

/// BLAKE3 key-derivation contexts must be hard-coded, globally unique and specific to their
/// purpose.
#[cfg(feature = "grpc")]
const CALLS_CONTEXT: &str = "convoy 2026-11-24 cluster key: gRPC calls v1";
const CONNECTIONS_CONTEXT: &str = "convoy 2026-11-24 cluster key: connections v1";
const TOKENS_CONTEXT: &str = "convoy 2026-12-18 cluster key: tokens v1";

/// The key shared by all processes of a cluster. Clones share one copy, which is zeroed when the
/// last is dropped.
#[derive(Clone)]
pub struct ClusterKey {
    keys: Arc<Subkeys>,
}

/// One subkey per purpose, so that a proof can't be reused in another context.
pub(crate) struct Subkeys {
    #[cfg(feature = "grpc")]
    pub(crate) calls: Zeroizing<[u8; 32]>,
    pub(crate) connections: Zeroizing<[u8; 32]>,
    pub(crate) tokens: Zeroizing<[u8; 32]>,
}

/// Why a secret is too weak for a cluster key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WeakKey {
    #[error("it has {bytes} bytes, but needs at least {MIN_SECRET_BYTES} random bytes")]
    Short { bytes: usize },
    #[error("it is not random (distinct byte values: {distinct} in {bytes} bytes)")]
    NotRandom {
        /// The number of distinct byte values.
        distinct: usize,
        bytes: usize,
    },
}

impl ClusterKey {
    /// A key from at least 32 random bytes.
    ///
    /// # Errors
    /// If the secret is too short or obviously not random.
    pub fn new(secret: &[u8]) -> Result<Self, WeakKey> {
        let bytes = secret.len();
        if bytes < MIN_SECRET_BYTES {
            return Err(WeakKey::Short { bytes });
        }
        let mut seen = [false; 256];
        secret
            .iter()
            .for_each(|byte| seen[usize::from(*byte)] = true);
        let distinct = seen.iter().filter(|seen| **seen).count();
        if distinct < MIN_DISTINCT_BYTES {
            return Err(WeakKey::NotRandom { distinct, bytes });
        }
        Ok(Self::derive(secret))
    }

    /// Generates a random key.
    ///
    /// # Errors
    /// As [`Nonce::fresh`].
    pub fn generate() -> std::io::Result<Self> {
        Ok(Self::derive(&Nonce::fresh()?.0))
    }

    /// Creates a key from a machine-generated secret, without strength checks.
    #[must_use]
    pub fn derive(secret: &[u8]) -> Self {
        Self {
            keys: Arc::new(Subkeys {
                #[cfg(feature = "grpc")]
                calls: Zeroizing::new(blake3::derive_key(CALLS_CONTEXT, secret)),
                connections: Zeroizing::new(blake3::derive_key(CONNECTIONS_CONTEXT, secret)),
                tokens: Zeroizing::new(blake3::derive_key(TOKENS_CONTEXT, secret)),
            }),
        }
    }

    pub(crate) fn keys(&self) -> &Subkeys {
        &self.keys
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_that_can_be_guessed_are_refused() {
        let error_for = |secret: &[u8]| ClusterKey::new(secret).unwrap_err();
        assert_eq!(error_for(&[7; 31]), WeakKey::Short { bytes: 31 });
        let zeroes = WeakKey::NotRandom {
            distinct: 1,
            bytes: 64,
        };
        assert_eq!(error_for(&[0; 64]), zeroes);
        let repeated = b"password".repeat(8);
        assert!(matches!(error_for(&repeated), WeakKey::NotRandom { .. }));
    }

    #[test]
    fn debug_hides_the_key() {
        let key = ClusterKey::new(&std::array::from_fn::<u8, 32, _>(|index| index as u8)).unwrap();
        assert_eq!(format!("{key:?} {key:#?}"), "ClusterKey(..) ClusterKey(..)");
    }
}
