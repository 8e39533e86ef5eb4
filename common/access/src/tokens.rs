//! Tokens of a cluster key: what browsers, Prometheus and scripts show instead of a proof of the cluster key, which they can't compute.
//!
//! ```text
//! convoy1.read.1800000000.<64 hexadecimal digits>      what it allows, until when in Unix seconds, and a keyed hash of both
//! ```
//!
//! Nobody keeps a list of them: a coordinator computes the hash again. So a single one can't be taken back before its time; a new
//! cluster key ends all.

use std::fmt;

use crate::key::ClusterKey;
use crate::proof::keyed;

/// The first word; another one comes with another way to make them.
const VERSION: &str = "convoy1";

/// How a token stands in the header `Authorization` (RFC 6750).
const BEARER: &str = "bearer ";

/// What who shows a token may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Look at everything.
    Read,
    /// Submit, cancel and drain as well.
    Write,
}

impl Scope {
    const ALL: [Self; 2] = [Self::Read, Self::Write];

    fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// Why somebody is not let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefusal {
    /// None came.
    #[error(
        "a token is needed: `convoy token` prints one, `convoy dashboard` a link for a browser"
    )]
    Missing,
    /// It is no token.
    #[error("the token is malformed: copy the whole of what `convoy token` printed")]
    Malformed,
    /// It was made with another key.
    #[error(
        "the token was made with another cluster key: make one with the --cluster-key FILE of this cluster"
    )]
    OtherKey,
    /// Its time is over.
    #[error("the token expired {ago_s} s ago: `convoy token` prints a new one")]
    Expired {
        /// Since then.
        ago_s: u64,
    },
    /// It is for looking only.
    #[error(
        "the token is for looking only: `convoy token` without --read-only prints one that may change things"
    )]
    ReadOnly,
}

/// Makes tokens and checks them.
#[derive(Clone, Debug)]
pub struct Tokens(ClusterKey);

impl Tokens {
    /// Those of a cluster.
    #[must_use]
    pub fn of(key: &ClusterKey) -> Self {
        Self(key.clone())
    }

    /// A token that allows so much, until this second of Unix time.
    #[must_use]
    pub fn issue(&self, scope: Scope, until_unix_s: u64) -> String {
        let hash = self.hash(scope, until_unix_s).to_hex();
        format!("{VERSION}.{scope}.{until_unix_s}.{hash}")
    }

    /// What the value of a header `Authorization` allows.
    ///
    /// # Errors
    /// Why it allows nothing.
    pub fn check(
        &self,
        authorization: Option<&str>,
        now_unix_s: u64,
    ) -> Result<Scope, TokenRefusal> {
        let value = authorization.ok_or(TokenRefusal::Missing)?;
        self.check_token(bearer(value).ok_or(TokenRefusal::Malformed)?, now_unix_s)
    }

    /// Whether it looks like one of these, and not like one of a certificate authority.
    #[must_use]
    pub fn is_of_a_key(token: &str) -> bool {
        token.starts_with(VERSION)
    }

    /// What a token allows.
    ///
    /// # Errors
    /// Why it allows nothing. Its time is only looked at, and told, once it is known to be ours.
    pub fn check_token(&self, token: &str, now_unix_s: u64) -> Result<Scope, TokenRefusal> {
        let (scope, until, given) = parse(token).ok_or(TokenRefusal::Malformed)?;
        // In constant time.
        if self.hash(scope, until) != given {
            return Err(TokenRefusal::OtherKey);
        }
        if now_unix_s > until {
            let ago_s = now_unix_s - until;
            return Err(TokenRefusal::Expired { ago_s });
        }
        Ok(scope)
    }

    fn hash(&self, scope: Scope, until_unix_s: u64) -> blake3::Hash {
        let until = until_unix_s.to_le_bytes();
        let parts: [&[u8]; 2] = [scope.word().as_bytes(), &until];
        keyed(&self.0.keys().tokens, parts.into_iter())
    }
}

/// The token in the value of a header `Authorization`.
#[must_use]
pub fn bearer(value: &str) -> Option<&str> {
    let (scheme, token) = value.split_at_checked(BEARER.len())?;
    scheme.eq_ignore_ascii_case(BEARER).then(|| token.trim())
}

fn parse(token: &str) -> Option<(Scope, u64, blake3::Hash)> {
    let mut words = token.split('.');
    let (version, scope, until, hash) =
        (words.next()?, words.next()?, words.next()?, words.next()?);
    if version != VERSION || words.next().is_some() {
        return None;
    }
    let scope = Scope::ALL.into_iter().find(|known| known.word() == scope)?;
    let hash = blake3::Hash::from_hex(hash).ok()?;
    Some((scope, until.parse().ok()?, hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn tokens(first: u8) -> Tokens {
        let secret: [u8; 32] = std::array::from_fn(|at| first.wrapping_add(at as u8));
        Tokens::of(&ClusterKey::new(&secret).unwrap())
    }

    #[test]
    fn token_allows_what_it_was_made_for_until_its_time_is_over() {
        for scope in Scope::ALL {
            let token = tokens(1).issue(scope, NOW);
            assert_eq!(tokens(1).check_token(&token, NOW), Ok(scope));
            assert_eq!(
                tokens(1).check_token(&token, NOW + 60),
                Err(TokenRefusal::Expired { ago_s: 60 })
            );
        }
    }

    #[test]
    fn token_that_was_changed_or_made_elsewhere_is_refused() {
        let token = tokens(1).issue(Scope::Read, NOW);
        for changed in [
            tokens(2).issue(Scope::Read, NOW),
            token.replace("read", "write"),
            token.replace("1800000000", "1900000000"),
        ] {
            assert_eq!(
                tokens(1).check_token(&changed, NOW),
                Err(TokenRefusal::OtherKey),
                "{changed}"
            );
        }
    }

    #[test]
    fn header_has_a_bearer_token() {
        let token = tokens(1).issue(Scope::Write, NOW);
        let check = |value: Option<&str>| tokens(1).check(value, NOW);
        for scheme in ["Bearer", "bearer", "BEARER"] {
            assert_eq!(check(Some(&format!("{scheme} {token}"))), Ok(Scope::Write));
        }
        assert_eq!(check(None), Err(TokenRefusal::Missing));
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
                Err(TokenRefusal::Malformed),
                "{malformed}"
            );
        }
    }
}
