//! Protobuf conversions for users, join tokens and revocations.

use std::fmt::Display;
use std::str::FromStr;

use convoy_common::accounts::{AccountChange, Accounts, JoinToken, Revocations, User};
use convoy_common::ids::UserName;
use convoy_common::limits::MAX_LIFETIME_S;
use convoy_proto::v1;
use convoy_proto::v1::account_change::Change;
use tonic::Status;

use super::incoming::node_id;

pub(in crate::api) fn account_change(
    change: Option<Change>,
    now_unix_s: u64,
) -> Result<AccountChange, Status> {
    let expiry = |token: &v1::NewToken| Some(now_unix_s + token.lifetime_s?.min(MAX_LIFETIME_S));
    Ok(
        match change.ok_or_else(|| invalid("change", "missing, or unknown to this version"))? {
            Change::AddUser(token) => AccountChange::AddUser {
                user: User {
                    role: parse("role", &token.role)?,
                    token_hash: parse("token_hash", &token.token_hash)?,
                    expires_unix_s: expiry(&token),
                    is_revoked: false,
                },
                name: user_name(token.name)?,
            },
            Change::RevokeUser(name) => AccountChange::RevokeUser {
                name: user_name(name)?,
            },
            Change::AddJoinToken(token) => AccountChange::AddJoinToken(JoinToken {
                role: parse("role", &token.role)?,
                token_hash: parse("token_hash", &token.token_hash)?,
                expires_unix_s: expiry(&token)
                    .ok_or_else(|| invalid("lifetime_s", "required for a join token"))?,
            }),
            Change::RevokeJoinTokens(_) => AccountChange::RevokeJoinTokens,
            Change::RevokeNode(node) => AccountChange::RevokeNode {
                node: node_id(node)?,
            },
        },
    )
}

pub(in crate::api) fn users(accounts: &Accounts) -> v1::ListUsersReply {
    let users = accounts.users().map(|(name, user)| v1::UserView {
        name: name.to_string(),
        role: user.role.to_string(),
        expires_unix_s: user.expires_unix_s,
        is_revoked: user.is_revoked,
    });
    v1::ListUsersReply {
        users: users.collect(),
    }
}

/// Builds the directive that tells an agent how often each user and node has been revoked.
/// `trust_stamp` identifies the coordinator's current certificate authority keys.
pub(in crate::api) fn revocations(revoked: &Revocations, trust_stamp: u64) -> v1::AgentDirective {
    let revocations = v1::Revocations {
        trust_stamp: Some(trust_stamp),
        users: revoked
            .users
            .iter()
            .map(|(name, count)| (name.to_string(), *count))
            .collect(),
        nodes: revoked
            .nodes
            .iter()
            .map(|(node, count)| (node.to_string(), *count))
            .collect(),
    };
    v1::AgentDirective {
        directive: Some(v1::agent_directive::Directive::Revocations(revocations)),
    }
}

/// The user's name, or an empty string for `None`.
pub(super) fn user(name: Option<&UserName>) -> String {
    name.map(UserName::to_string).unwrap_or_default()
}

fn user_name(name: String) -> Result<UserName, Status> {
    UserName::try_from(name).map_err(|error| invalid("name", error))
}

fn parse<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<T, Status> {
    text.parse().map_err(|error| invalid(field, error))
}

fn invalid(field: &str, reason: impl Display) -> Status {
    Status::invalid_argument(format!("{field}: {reason}"))
}
