//! Bearer tokens for a cluster with a certificate authority (CA).
//!
//! ```text
//! convoy2.KIND.FINGERPRINT.SECRET      KIND is user, node, coordinator or signed
//! ```
//!
//! A client verifies the server against the CA fingerprint before sending the token, as in Docker
//! Swarm.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::Arc;

use convoy_common::accounts::HostRole;
use convoy_common::inputs::Digest;
use zeroize::Zeroizing;

use crate::proof::Nonce;

const VERSION: &str = "convoy2";

/// Environment variable with the token of a worker, or of a CLI that has not logged in.
pub const TOKEN_VARIABLE: &str = "CONVOY_TOKEN";

/// 128 bits in hexadecimal, too many to guess.
const SECRET_DIGITS: usize = 32;

/// More than twice the size of the largest signed token.
const MAX_TOKEN_BYTES: usize = 2_048;

/// The SHA-256 of a CA certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub Digest);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a token is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Issued by `convoy user add`. The cluster stores its hash.
    User,
    /// Issued by `convoy cluster token`. The cluster stores its hash.
    Join(HostRole),
    /// For a browser, a script or a worker; nothing is stored.
    Signed,
}

impl TokenKind {
    const ALL: [Self; 4] = [
        Self::User,
        Self::Join(HostRole::Node),
        Self::Join(HostRole::Coordinator),
        Self::Signed,
    ];

    fn as_str(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Join(HostRole::Node) => "node",
            Self::Join(HostRole::Coordinator) => "coordinator",
            Self::Signed => "signed",
        }
    }
}

/// A bearer token. Only [`Token::expose`] reveals its secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    kind: TokenKind,
    fingerprint: Fingerprint,
    text: Arc<Zeroizing<String>>,
}

/// A malformed token. The message omits the input, which may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the token is malformed: copy the whole token, including the prefix \"{VERSION}.\"")]
pub struct InvalidToken;

impl Token {
    /// A new token with a random secret.
    ///
    /// # Errors
    /// If the OS random number generator fails.
    pub fn generate(kind: TokenKind, fingerprint: Fingerprint) -> io::Result<Self> {
        let digits = Zeroizing::new(Digest(Nonce::fresh()?.0).to_string());
        Ok(Self::new(kind, fingerprint, &digits[..SECRET_DIGITS]))
    }

    pub(crate) fn new(kind: TokenKind, fingerprint: Fingerprint, secret: &str) -> Self {
        let text = format!("{VERSION}.{}.{fingerprint}.{secret}", kind.as_str());
        let text = Arc::new(Zeroizing::new(text));
        Self {
            kind,
            fingerprint,
            text,
        }
    }

    #[must_use]
    pub fn kind(&self) -> TokenKind {
        self.kind
    }

    /// The fingerprint of the cluster's CA.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// The hash that the cluster stores instead of the token.
    #[must_use]
    pub fn hash(&self) -> Digest {
        Digest(blake3::hash(self.text.as_bytes()).into())
    }

    /// The full token, including its secret. Never log it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// Returns a token with the same secret but another CA fingerprint, for use when the cluster's
    /// CA has been replaced.
    pub(crate) fn with_fingerprint(&self, fingerprint: Fingerprint) -> Self {
        Self::new(self.kind, fingerprint, self.secret())
    }

    pub(crate) fn secret(&self) -> &str {
        self.text.splitn(4, '.').last().unwrap_or_default()
    }
}

/// Ignores surrounding whitespace, quotes and a byte-order mark.
impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let text = text.trim_matches(|character: char| {
            character.is_whitespace() || "\u{feff}\"'".contains(character)
        });
        let parts: Vec<&str> = text.splitn(4, '.').collect();
        let [VERSION, kind, fingerprint, secret] = parts[..] else {
            return Err(InvalidToken);
        };
        let kind = TokenKind::ALL
            .into_iter()
            .find(|known| known.as_str() == kind);
        let kind = kind.ok_or(InvalidToken)?;
        let is_allowed =
            |character: u8| character.is_ascii_alphanumeric() || b"-_.".contains(&character);
        let has_valid_length = kind == TokenKind::Signed || secret.len() == SECRET_DIGITS;
        if !has_valid_length || text.len() > MAX_TOKEN_BYTES || !secret.bytes().all(is_allowed) {
            return Err(InvalidToken);
        }
        let fingerprint = fingerprint.parse().map_err(|_| InvalidToken)?;
        Ok(Self::new(kind, Fingerprint(fingerprint), secret))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({:?}, ..)", self.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_token_parses_and_debug_hides_the_secret() {
        let token = Token::generate(TokenKind::User, Fingerprint(Digest([7; 32]))).unwrap();
        let text = token.expose();
        for copied in [format!("\u{feff}{text}\r\n"), format!(" \"{text}\"")] {
            assert_eq!(copied.parse(), Ok(token.clone()));
        }
        for damaged in [
            &text[..text.len() - 1],
            &text[1..],
            "",
            &text.replace("user", "root"),
        ] {
            assert_eq!(damaged.parse::<Token>(), Err(InvalidToken));
        }
        assert!(!format!("{token:?}").contains(token.secret()));
    }
}
