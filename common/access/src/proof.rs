//! Challenge-response primitives with which each end of a connection proves that it knows the
//! cluster key.

use std::fmt;
use std::io;

use rustix::rand::{GetRandomFlags, getrandom};

use crate::key::ClusterKey;

/// Bytes of a [`Nonce`].
pub const NONCE_BYTES: usize = 32;

/// Bytes of a [`Proof`].
pub const PROOF_BYTES: usize = 32;

/// A random value for one connection, which prevents replaying earlier proofs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nonce(pub [u8; NONCE_BYTES]);

impl Nonce {
    /// Generates a nonce from OS randomness.
    ///
    /// # Errors
    /// If none is available, which happens only during early boot.
    pub fn fresh() -> io::Result<Self> {
        let mut bytes = [0; NONCE_BYTES];
        let filled = getrandom(&mut bytes[..], GetRandomFlags::empty())?;
        if filled != NONCE_BYTES {
            return Err(io::Error::other("the system returned too few random bytes"));
        }
        Ok(Self(bytes))
    }
}

/// Which end of a connection creates a proof. Including it in the proof prevents reflection
/// attacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The end that connected.
    Dialer,
    /// The end that accepted.
    Listener,
}

/// A MAC under the cluster key. Compared in constant time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Proof(blake3::Hash);

impl Proof {
    #[must_use]
    pub fn from_bytes(bytes: [u8; PROOF_BYTES]) -> Self {
        Self(blake3::Hash::from_bytes(bytes))
    }

    #[must_use]
    pub fn as_bytes(&self) -> &[u8; PROOF_BYTES] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proof(..)")
    }
}

impl ClusterKey {
    /// Computes the proof for `role` over the handshake so far. `transcript` must include a
    /// [`Nonce`] from each end, so that each knows the other's proof is fresh.
    #[must_use]
    pub fn prove(&self, role: Role, transcript: &[&[u8]]) -> Proof {
        let role: &[u8] = match role {
            Role::Dialer => b"dialer",
            Role::Listener => b"listener",
        };
        let parts = std::iter::once(role).chain(transcript.iter().copied());
        Proof(keyed_hash(&self.keys().connections, parts))
    }
}

/// Each part is length-prefixed, so that different lists never have the same encoding.
pub(crate) fn keyed_hash<'a>(
    key: &[u8; 32],
    parts: impl Iterator<Item = &'a [u8]>,
) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new_keyed(key);
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(first: u8) -> ClusterKey {
        let secret: [u8; 32] = std::array::from_fn(|index| first.wrapping_add(index as u8));
        ClusterKey::new(&secret).unwrap()
    }

    #[test]
    fn proof_depends_on_key_role_and_transcript() {
        let transcript: [&[u8]; 2] = [b"hello", b"nonce"];
        let proof = key(1).prove(Role::Dialer, &transcript);
        assert_eq!(proof, key(1).prove(Role::Dialer, &transcript));
        assert_ne!(proof, key(2).prove(Role::Dialer, &transcript));
        assert_ne!(proof, key(1).prove(Role::Listener, &transcript));
        assert_ne!(proof, key(1).prove(Role::Dialer, &[b"hello", b"other"]));
        assert_ne!(
            proof,
            key(1).prove(Role::Dialer, &[b"hellon", b"once"]),
            "the same bytes, cut elsewhere"
        );
        assert_ne!(
            proof,
            key(1).prove(Role::Dialer, &[b"hello", b"nonce", b""])
        );
    }

    #[test]
    fn proof_round_trips_through_bytes() {
        let proof = key(1).prove(Role::Dialer, &[b"x"]);
        assert_eq!(Proof::from_bytes(*proof.as_bytes()), proof);
    }

    #[test]
    fn nonces_differ() {
        assert_ne!(Nonce::fresh().unwrap(), Nonce::fresh().unwrap());
    }
}
