//! Who makes a request.

use std::fmt;

use convoy_common::accounts::{Actor, HostRole, Revocations, Role};
use convoy_common::ids::{JobId, NodeId, UserName};
use serde::{Deserialize, Serialize};

use super::Denied;
use crate::bearer::TokenKind;

/// Who makes a request; in the extensions of each one that was let in. `epoch` is explained at
/// [`Revocations`].
///
/// **Boundary:** names of fields and variants are in signed tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each field is what its name says")]
pub enum Principal {
    /// Holds the cluster key, or the cluster asks for no credentials.
    Unrestricted,
    /// Holds the authority.
    Coordinator,
    /// An agent with a certificate.
    Node { node: NodeId, epoch: u32 },
    /// A worker of this job on this node.
    Worker {
        job: JobId,
        node: NodeId,
        epoch: u32,
    },
    /// Tokens that are issued to a user expire no later than the user's own.
    User {
        actor: Actor,
        epoch: u32,
        expires_unix_s: Option<u64>,
    },
    /// Holds a token that was made with the cluster key.
    Anonymous(Role),
    /// Holds a join token.
    Joining(HostRole),
}

/// What a signed token says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each is what its name says")]
pub struct Claims {
    pub principal: Principal,
    pub expires_unix_s: Option<u64>,
    pub audience: Audience,
}

/// Which servers accept a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each is what its name says")]
pub enum Audience {
    All,
    Agents,
}

impl Principal {
    /// None for hosts and workers, which are no users.
    #[must_use]
    pub fn role(&self) -> Option<Role> {
        match self {
            Self::Unrestricted | Self::Coordinator => Some(Role::Admin),
            Self::User { actor, .. } => Some(actor.role),
            Self::Anonymous(role) => Some(*role),
            Self::Node { .. } | Self::Worker { .. } | Self::Joining(_) => None,
        }
    }

    /// The user that jobs and events name.
    #[must_use]
    pub fn actor(&self) -> Option<&Actor> {
        if let Self::User { actor, .. } = self {
            Some(actor)
        } else {
            None
        }
    }

    /// Whether they may change a job of this owner and see its secrets.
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

    pub(super) fn check_current(&self, revocations: &Revocations) -> Result<(), Denied> {
        match self {
            Self::User { actor, epoch, .. } if *epoch < revocations.user_epoch(&actor.name) => {
                Err(Denied::RevokedUser(actor.name.clone()))
            }
            Self::Node { node, epoch } | Self::Worker { node, epoch, .. }
                if *epoch < revocations.node_epoch(node) =>
            {
                Err(Denied::RevokedNode(node.clone()))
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
    ) -> Result<(), Denied> {
        if is_coordinator && self.audience == Audience::Agents {
            return Err(Denied::WrongAudience);
        }
        match self.expires_unix_s {
            Some(end) if now_unix_s > end => Err(Denied::ExpiredToken {
                kind,
                ago_s: now_unix_s - end,
            }),
            Some(_) | None => Ok(()),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unrestricted => write!(f, "a caller without a certificate or token"),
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
