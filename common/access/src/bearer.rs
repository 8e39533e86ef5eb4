//! Tokens of a cluster with a certificate authority.
//!
//! ```text
//! convoy2.KIND.FINGERPRINT.SECRET      KIND is user, node, coordinator or signed
//! ```
//!
//! The holder checks the server by the fingerprint before it sends the token, as in Docker Swarm.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::Arc;

use convoy_common::accounts::HostRole;
use convoy_common::inputs::Digest;
use zeroize::Zeroizing;

use crate::proof::Nonce;

const VERSION: &str = "convoy2";

/// Holds the token of a worker, and of `convoy` where nobody has logged in.
pub const TOKEN_VARIABLE: &str = "CONVOY_TOKEN";

/// 128 bits can't be guessed.
const SECRET_DIGITS: usize = 32;

/// A signed token with the longest names has less than half of it.
const MAX_TOKEN_BYTES: usize = 2_048;

/// The SHA-256 of an authority's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub(crate) Digest);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a token is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Of `convoy user add`; its hash is stored.
    User,
    /// Of `convoy cluster token`; its hash is stored.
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

    fn word(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Join(HostRole::Node) => "node",
            Self::Join(HostRole::Coordinator) => "coordinator",
            Self::Signed => "signed",
        }
    }
}

/// A token. Only [`Token::expose`] shows its secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    kind: TokenKind,
    fingerprint: Fingerprint,
    text: Arc<Zeroizing<String>>,
}

/// The text is not repeated, since it may be most of a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the token is malformed: copy all of it, from \"{VERSION}.\" to the end of the word")]
pub struct InvalidToken;

impl Token {
    /// A new token with a random secret.
    ///
    /// # Errors
    /// If the system has no randomness to give.
    pub fn generate(kind: TokenKind, fingerprint: Fingerprint) -> io::Result<Self> {
        let digits = Zeroizing::new(Digest(Nonce::fresh()?.0).to_string());
        Ok(Self::new(kind, fingerprint, &digits[..SECRET_DIGITS]))
    }

    pub(crate) fn new(kind: TokenKind, fingerprint: Fingerprint, secret: &str) -> Self {
        let text = format!("{VERSION}.{}.{fingerprint}.{secret}", kind.word());
        let text = Arc::new(Zeroizing::new(text));
        Self {
            kind,
            fingerprint,
            text,
        }
    }

    /// What it is for.
    #[must_use]
    pub fn kind(&self) -> TokenKind {
        self.kind
    }

    /// Of the authority of its cluster.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// What the cluster stores in its place.
    #[must_use]
    pub fn hash(&self) -> Digest {
        Digest(blake3::hash(self.text.as_bytes()).into())
    }

    /// The whole token; never for a log.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.text
    }

    pub(crate) fn secret(&self) -> &str {
        self.text.splitn(4, '.').last().unwrap_or_default()
    }
}

/// White space, quotes and a byte order mark around it are ignored.
impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let text = text
            .trim_matches(|letter: char| letter.is_whitespace() || "\u{feff}\"'".contains(letter));
        let words: Vec<&str> = text.splitn(4, '.').collect();
        let [VERSION, kind, fingerprint, secret] = words[..] else {
            return Err(InvalidToken);
        };
        let kind = TokenKind::ALL
            .into_iter()
            .find(|known| known.word() == kind);
        let kind = kind.ok_or(InvalidToken)?;
        let is_plain = |letter: u8| letter.is_ascii_alphanumeric() || b"-_.".contains(&letter);
        let is_whole = kind == TokenKind::Signed || secret.len() == SECRET_DIGITS;
        if !is_whole || text.len() > MAX_TOKEN_BYTES || !secret.bytes().all(is_plain) {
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
    fn token_survives_copying_and_is_in_no_message() {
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
