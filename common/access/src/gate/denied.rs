//! Authentication and authorization errors, and their gRPC status codes.

use convoy_common::ids::{NodeId, UserName};
use tonic::{Code, Status};

use super::{Principal, Rule};
use crate::NotOwner;
use crate::bearer::{InvalidToken, TokenKind};
use crate::grpc::{clock_skew_status, with_advice};
use crate::tokens::KeyTokenError;

const JOIN_AGAIN: &str = "run `convoy join` again, with a token from `convoy cluster token node`";

/// Why a request was denied. Most messages include a hint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
    #[error("this cluster needs a token: {}", self.advice())]
    Missing,
    #[error("this cluster no longer accepts the cluster key or its tokens; {}", self.advice())]
    KeyNotAccepted,
    #[error(transparent)]
    KeyToken(#[from] KeyTokenError),
    #[error(transparent)]
    Malformed(#[from] InvalidToken),
    #[error(transparent)]
    NotOwner(#[from] NotOwner),
    #[error("the token was sent without TLS, so others may have read it: {}", self.advice())]
    Plaintext,
    #[error("the token belongs to another cluster, or is incomplete: {}", self.advice())]
    ForeignToken,
    #[error("the token is not meant for this server: {}", self.advice())]
    WrongAudience,
    #[error("the token is unknown or was revoked: {}", self.advice())]
    UnknownToken(TokenKind),
    #[error("the token expired {ago_s} s ago: {}", self.advice())]
    ExpiredToken { kind: TokenKind, ago_s: u64 },
    #[error(
        "this coordinator has not caught up with the leader and has no user list yet; try again"
    )]
    NotCaughtUp,
    #[error("user {0} was revoked: {advice}", advice = self.advice())]
    RevokedUser(UserName),
    #[error("node {0} was revoked: {JOIN_AGAIN}")]
    RevokedNode(NodeId),
    #[error(
        "the certificate was not signed by this cluster, or the cluster's certificate authority \
         has since been rotated: {JOIN_AGAIN}"
    )]
    ForeignCertificate,
    #[error("the certificate expired {ago_s} s ago: {JOIN_AGAIN}")]
    ExpiredCertificate { ago_s: u64 },
    #[error("the certificate is not valid yet: synchronize the clocks of the coordinators (NTP)")]
    CertificateNotYetValid,
    #[error("{principal} may not do this: the request needs {rule}")]
    Forbidden {
        principal: Box<Principal>,
        rule: Rule,
    },
}

impl AccessDenied {
    /// What the caller can do, or an empty string.
    fn advice(&self) -> String {
        match self {
            Self::Missing => {
                "get one from your admin and run `convoy login ADDRESS`. After that, `convoy \
                 dashboard` prints a link for a browser, and `convoy token` prints a token for \
                 scripts"
                    .into()
            }
            Self::KeyNotAccepted => {
                "log in with `convoy login`, or add a host with `convoy join`".into()
            }
            Self::Plaintext => "use https://".into(),
            Self::ForeignToken => {
                "ask this cluster's admin for a token. If the certificate authority was rotated, \
                 `convoy token` prints a new one"
                    .into()
            }
            Self::WrongAudience => {
                "`convoy token` prints one that coordinators and agents accept".into()
            }
            Self::UnknownToken(kind) | Self::ExpiredToken { kind, .. } => new_token_hint(*kind),
            Self::RevokedUser(_) => "ask an admin for a new token".into(),
            Self::RevokedNode(_) | Self::ForeignCertificate | Self::ExpiredCertificate { .. } => {
                JOIN_AGAIN.into()
            }
            Self::Forbidden { .. } => {
                "ask an admin to do this, or for a token with more rights".into()
            }
            Self::KeyToken(_)
            | Self::Malformed(_)
            | Self::NotOwner(_)
            | Self::NotCaughtUp
            | Self::CertificateNotYetValid => String::new(),
        }
    }
}

fn new_token_hint(kind: TokenKind) -> String {
    match kind {
        TokenKind::User => "ask an admin for a new one".to_owned(),
        TokenKind::Join(role) => format!("`convoy cluster token {role}` prints a new one"),
        TokenKind::Signed => "`convoy token` prints a new one".to_owned(),
    }
}

impl From<AccessDenied> for Status {
    fn from(denied: AccessDenied) -> Self {
        let code = match denied {
            AccessDenied::NotCaughtUp => Code::Unavailable,
            // An agent that has connected before keeps retrying after `Unauthenticated`, so a
            // permanent denial needs a different code.
            AccessDenied::Forbidden { .. }
            | AccessDenied::NotOwner(_)
            | AccessDenied::RevokedNode(_) => Code::PermissionDenied,
            AccessDenied::CertificateNotYetValid => return clock_skew_status(denied.to_string()),

            AccessDenied::Missing
            | AccessDenied::KeyNotAccepted
            | AccessDenied::KeyToken(_)
            | AccessDenied::Malformed(_)
            | AccessDenied::Plaintext
            | AccessDenied::ForeignToken
            | AccessDenied::WrongAudience
            | AccessDenied::UnknownToken(_)
            | AccessDenied::ExpiredToken { .. }
            | AccessDenied::RevokedUser(_)
            | AccessDenied::ForeignCertificate
            | AccessDenied::ExpiredCertificate { .. } => Code::Unauthenticated,
        };
        with_advice(Self::new(code, denied.to_string()), &denied.advice())
    }
}
