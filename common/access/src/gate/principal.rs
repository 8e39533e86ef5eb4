//! The authenticated identity behind a request, and the claims of a signed token.

use std::fmt;

use convoy_common::accounts::{Actor, HostRole, Revocations, Role};
use convoy_common::ids::{JobId, NodeId, UserName};
use serde::{Deserialize, Serialize};

use super::AccessDenied;
use crate::bearer::TokenKind;

/// An authenticated caller, stored in the extensions of each accepted request.
///
/// `epoch` is the user's or node's revocation counter when the credential was issued. The
/// credential is invalid once [`Revocations`] has a higher one.
///
/// **Boundary:** field and variant names are serialized in signed tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Principal {
    /// Holds the cluster key, or the cluster requires no credentials.
    Unrestricted,
    /// Holds the cluster's certificate authority.
    Coordinator,
    /// An agent with a certificate.
    Node { node: NodeId, epoch: u32 },
    /// A worker of this job on this node.
    Worker {
        job: JobId,
        node: NodeId,
        epoch: u32,
    },
    /// Tokens issued to a user expire no later than the user's own token.
    User {
        actor: Actor,
        epoch: u32,
        expires_unix_s: Option<u64>,
    },
    /// Holds a token derived from the cluster key.
    Anonymous(Role),
    /// Holds a join token.
    Joining(HostRole),
}

/// The payload of a signed token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    pub principal: Principal,
    pub expires_unix_s: Option<u64>,
    pub audience: Audience,
}

/// Which servers accept a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audience {
    All,
    Agents,
}

impl Principal {
    /// `None` for nodes, workers and joining hosts.
    #[must_use]
    pub fn role(&self) -> Option<Role> {
        match self {
            Self::Unrestricted | Self::Coordinator => Some(Role::Admin),
            Self::User { actor, .. } => Some(actor.role),
            Self::Anonymous(role) => Some(*role),
            Self::Node { .. } | Self::Worker { .. } | Self::Joining(_) => None,
        }
    }

    /// The user to record in jobs and events, if any.
    #[must_use]
    pub fn actor(&self) -> Option<&Actor> {
        if let Self::User { actor, .. } = self {
            Some(actor)
        } else {
            None
        }
    }

    /// Whether this principal may change a job of `owner` and see its secrets.
    #[must_use]
    pub fn manages(&self, owner: Option<&UserName>) -> bool {
        self.role() == Some(Role::Admin) || self.actor().is_some_and(|actor| actor.manages(owner))
    }

    pub(super) fn is_revocable(&self) -> bool {
        matches!(
            self,
            Self::User { .. } | Self::Node { .. } | Self::Worker { .. }
        )
    }

    pub(super) fn check_not_revoked(&self, revocations: &Revocations) -> Result<(), AccessDenied> {
        match self {
            Self::User { actor, epoch, .. } if *epoch < revocations.user_epoch(&actor.name) => {
                Err(AccessDenied::RevokedUser(actor.name.clone()))
            }
            Self::Node { node, epoch } | Self::Worker { node, epoch, .. }
                if *epoch < revocations.node_epoch(node) =>
            {
                Err(AccessDenied::RevokedNode(node.clone()))
            }
            Self::Unrestricted
            | Self::Coordinator
            | Self::Node { .. }
            | Self::Worker { .. }
            | Self::User { .. }
            | Self::Anonymous(_)
            | Self::Joining(_) => Ok(()),
        }
    }
}

impl Claims {
    pub(super) fn check(
        &self,
        is_coordinator: bool,
        kind: TokenKind,
        now_unix_s: u64,
    ) -> Result<(), AccessDenied> {
        if is_coordinator && self.audience == Audience::Agents {
            return Err(AccessDenied::WrongAudience);
        }
        match self.expires_unix_s {
            Some(expiry) if now_unix_s > expiry => Err(AccessDenied::ExpiredToken {
                kind,
                ago_s: now_unix_s - expiry,
            }),
            Some(_) | None => Ok(()),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unrestricted => f.write_str(
                "a caller admitted with no token check (by the cluster key, or because the \
                 cluster requires no credentials)",
            ),
            Self::Coordinator => write!(f, "a coordinator"),
            Self::Node { node, .. } => write!(f, "node {node}"),
            Self::Worker { job, .. } => write!(f, "a worker of job {job}"),
            Self::User { actor, .. } => {
                write!(f, "user {} with the role {}", actor.name, actor.role)
            }
            Self::Anonymous(role) => write!(f, "a token with the role {role}"),
            Self::Joining(role) => write!(f, "a join token for {role}s"),
        }
    }
}
