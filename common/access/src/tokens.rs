//! Bearer tokens derived from the cluster key, for browsers, Prometheus and scripts, which can't
//! compute a proof of the key.
//!
//! A token has the form `convoy1.read.1800000000.<64 hex digits>`: version, scope, expiry in Unix
//! seconds, and a keyed hash of scope and expiry.
//!
//! Tokens are not stored: a coordinator recomputes the hash. A single token therefore can't be
//! revoked, but a new cluster key invalidates all of them.

use std::fmt;

use crate::key::ClusterKey;
use crate::proof::keyed_hash;

/// The first part of a token. A new token format needs a new version.
const VERSION: &str = "convoy1";

/// The scheme prefix in the `Authorization` header (RFC 6750).
const BEARER: &str = "bearer ";

/// What the bearer of a token may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Read everything.
    Read,
    /// Submit, cancel and drain as well.
    Write,
}

impl Scope {
    const ALL: [Self; 2] = [Self::Read, Self::Write];

    fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Why a token was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyTokenError {
    #[error(
        "a token is needed: `convoy token` prints one, and `convoy dashboard` prints a link for a \
         browser"
    )]
    Missing,
    #[error("the token is malformed: copy the entire output of `convoy token`")]
    Malformed,
    #[error(
        "the token was made with another cluster key; run `convoy token --cluster-key FILE` with \
         this cluster's key"
    )]
    WrongKey,
    #[error("the token expired {ago_s} s ago: `convoy token` prints a new one")]
    Expired { ago_s: u64 },
    #[error(
        "the token is read-only: `convoy token` without --read-only prints one that allows changes"
    )]
    ReadOnly,
}

/// Issues and verifies the tokens of one cluster key.
#[derive(Clone, Debug)]
pub struct KeyTokens(ClusterKey);

impl KeyTokens {
    #[must_use]
    pub fn new(key: &ClusterKey) -> Self {
        Self(key.clone())
    }

    /// Issues a token for `scope` that is valid up to and including `expiry_unix_s`.
    #[must_use]
    pub fn issue(&self, scope: Scope, expiry_unix_s: u64) -> String {
        let hash = self.hash(scope, expiry_unix_s).to_hex();
        format!("{VERSION}.{scope}.{expiry_unix_s}.{hash}")
    }

    /// Verifies the value of an `Authorization` header and returns the token's scope.
    ///
    /// # Errors
    /// If the token is missing, invalid or expired.
    pub fn check(
        &self,
        authorization: Option<&str>,
        now_unix_s: u64,
    ) -> Result<Scope, KeyTokenError> {
        let value = authorization.ok_or(KeyTokenError::Missing)?;
        self.check_token(bearer(value).ok_or(KeyTokenError::Malformed)?, now_unix_s)
    }

    /// Whether `token` has this module's format, rather than that of the certificate authority's
    /// tokens.
    #[must_use]
    pub fn is_key_token(token: &str) -> bool {
        token.starts_with(VERSION)
    }

    /// Verifies a token and returns its scope.
    ///
    /// # Errors
    /// If the token is invalid or expired. Expiry is only checked and reported for authentic
    /// tokens.
    pub fn check_token(&self, token: &str, now_unix_s: u64) -> Result<Scope, KeyTokenError> {
        let (scope, expiry, hash) = parse(token).ok_or(KeyTokenError::Malformed)?;
        // `blake3::Hash` compares in constant time.
        if self.hash(scope, expiry) != hash {
            return Err(KeyTokenError::WrongKey);
        }
        if now_unix_s > expiry {
            let ago_s = now_unix_s - expiry;
            return Err(KeyTokenError::Expired { ago_s });
        }
        Ok(scope)
    }

    fn hash(&self, scope: Scope, expiry_unix_s: u64) -> blake3::Hash {
        let expiry = expiry_unix_s.to_le_bytes();
        let parts: [&[u8]; 2] = [scope.as_str().as_bytes(), &expiry];
        keyed_hash(&self.0.keys().tokens, parts.into_iter())
    }
}

/// Extracts the token from the value of an `Authorization` header.
#[must_use]
pub fn bearer(value: &str) -> Option<&str> {
    let (scheme, token) = value.split_at_checked(BEARER.len())?;
    scheme.eq_ignore_ascii_case(BEARER).then(|| token.trim())
}

fn parse(token: &str) -> Option<(Scope, u64, blake3::Hash)> {
    let mut parts = token.split('.');
    let (version, scope, expiry, hash) =
        (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    if version != VERSION || parts.next().is_some() {
        return None;
    }
    let scope = Scope::ALL
        .into_iter()
        .find(|candidate| candidate.as_str() == scope)?;
    let hash = blake3::Hash::from_hex(hash).ok()?;
    Some((scope, expiry.parse().ok()?, hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn tokens(first: u8) -> KeyTokens {
        let secret: [u8; 32] = std::array::from_fn(|index| first.wrapping_add(index as u8));
        KeyTokens::new(&ClusterKey::new(&secret).unwrap())
    }

    #[test]
    fn token_grants_its_scope_until_it_expires() {
        for scope in Scope::ALL {
            let token = tokens(1).issue(scope, NOW);
            assert_eq!(tokens(1).check_token(&token, NOW), Ok(scope));
            assert_eq!(
                tokens(1).check_token(&token, NOW + 60),
                Err(KeyTokenError::Expired { ago_s: 60 })
            );
        }
    }

    #[test]
    fn tampered_or_foreign_token_is_rejected() {
        let token = tokens(1).issue(Scope::Read, NOW);
        for changed in [
            tokens(2).issue(Scope::Read, NOW),
            token.replace("read", "write"),
            token.replace("1800000000", "1900000000"),
        ] {
            assert_eq!(
                tokens(1).check_token(&changed, NOW),
                Err(KeyTokenError::WrongKey),
                "{changed}"
            );
        }
    }

    #[test]
    fn authorization_header_must_hold_a_bearer_token() {
        let token = tokens(1).issue(Scope::Write, NOW);
        let check = |value: Option<&str>| tokens(1).check(value, NOW);
        for scheme in ["Bearer", "bearer", "BEARER"] {
            assert_eq!(check(Some(&format!("{scheme} {token}"))), Ok(Scope::Write));
        }
        assert_eq!(check(None), Err(KeyTokenError::Missing));
        for malformed in [
            "",
            "Bearer",
            &token,
            &format!("Basic {token}"),
            "Bearér x",
            "Bearer a.b.c",
        ] {
            assert_eq!(
                check(Some(malformed)),
                Err(KeyTokenError::Malformed),
                "{malformed}"
            );
        }
    }
}
