//! Why a request is not let in.

use convoy_common::ids::{NodeId, UserName};
use tonic::{Code, Status};

use super::{Principal, Rule};
use crate::bearer::{InvalidToken, TokenKind};
use crate::grpc::for_now;
use crate::tokens::TokenRefusal;

const JOIN_AGAIN: &str = "run `convoy join` again, with a token from `convoy cluster token node`";

/// Why a request is not let in, with the cure.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the message of each case says what it is")]
pub enum Denied {
    #[error(
        "this cluster needs a token: run `convoy login ADDRESS` with one from your admin; then `convoy dashboard` prints a link for a browser, and `convoy token` a token for scripts"
    )]
    Missing,
    #[error(
        "this cluster no longer accepts the cluster key or its tokens: use `convoy login` for a user, `convoy join` for a host"
    )]
    KeyNotAccepted,
    #[error(transparent)]
    KeyToken(#[from] TokenRefusal),
    #[error(transparent)]
    Malformed(#[from] InvalidToken),
    #[error("the token came without TLS, so others may have read it: use https://")]
    Plaintext,
    #[error(
        "the token belongs to another cluster, or is incomplete: ask the admin of this one for a token"
    )]
    ForeignToken,
    #[error(
        "the token is not meant for this server: `convoy token` prints one that coordinators and agents accept"
    )]
    WrongAudience,
    #[error("the token is unknown or was revoked: {}", new_token(*.0))]
    UnknownToken(TokenKind),
    #[error("the token expired {ago_s} s ago: {}", new_token(*kind))]
    ExpiredToken { kind: TokenKind, ago_s: u64 },
    #[error("this coordinator has not caught up and knows no users yet; try again")]
    NotCaughtUp,
    #[error("user {0} was revoked: ask an admin for a new token")]
    RevokedUser(UserName),
    #[error("node {0} was revoked: {JOIN_AGAIN}")]
    RevokedNode(NodeId),
    #[error("the certificate was not signed by this cluster: {JOIN_AGAIN}")]
    ForeignCertificate,
    #[error("the certificate expired {ago_s} s ago: {JOIN_AGAIN}")]
    ExpiredCertificate { ago_s: u64 },
    #[error("the certificate is not valid yet: set the clocks of the coordinators (NTP)")]
    EarlyCertificate,
    #[error("{principal} may not do this: it needs {rule}")]
    Forbidden {
        principal: Box<Principal>,
        rule: Rule,
    },
}

fn new_token(kind: TokenKind) -> String {
    match kind {
        TokenKind::User => "ask an admin for a new one".to_owned(),
        TokenKind::Join(role) => format!("`convoy cluster token {role}` prints a new one"),
        TokenKind::Signed => "`convoy token` prints a new one".to_owned(),
    }
}

impl From<Denied> for Status {
    fn from(denied: Denied) -> Self {
        let code = match denied {
            Denied::NotCaughtUp => Code::Unavailable,
            // Agents that have had a session keep trying after any other error.
            Denied::Forbidden { .. } | Denied::RevokedNode(_) => Code::PermissionDenied,
            Denied::EarlyCertificate => return for_now(denied.to_string()),

            Denied::Missing
            | Denied::KeyNotAccepted
            | Denied::KeyToken(_)
            | Denied::Malformed(_)
            | Denied::Plaintext
            | Denied::ForeignToken
            | Denied::WrongAudience
            | Denied::UnknownToken(_)
            | Denied::ExpiredToken { .. }
            | Denied::RevokedUser(_)
            | Denied::ForeignCertificate
            | Denied::ExpiredCertificate { .. } => Code::Unauthenticated,
        };
        Self::new(code, denied.to_string())
    }
}
