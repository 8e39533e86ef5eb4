//! Users, join tokens and revocations: the part of the replicated state used for authentication.
//! It also tracks a *rotation*, which replaces the cluster's certificate authority.
//!
//! **Invariant:** only hashes of tokens are stored. Expiry is recorded here but checked by callers,
//! which have a clock.
//!
//! **Boundary:** field and variant names are stored in the Raft log, so they must not change.

mod rotation;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ids::{NodeId, ReplicaId, UserName};
use crate::inputs::Digest;

pub use rotation::{Rotation, RotationStep};

/// The user limit, which includes revoked users. It exists because every user request scans the
/// list.
pub const MAX_USERS: usize = 4_096;

/// The limit on join tokens. When it is reached, the token that expires first is dropped.
pub const MAX_JOIN_TOKENS: usize = 256;

/// The limit on revoked nodes. It exists because agents receive the whole list in one message.
pub const MAX_REVOKED_NODES: usize = 10_000;

/// What a user may do. Each role includes the ones before it.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
)]
#[strum(serialize_all = "lowercase")]
pub enum Role {
    /// Reads everything but secrets.
    Viewer,
    /// Submits jobs and manages their own.
    Member,
    /// Manages all jobs, nodes, coordinators and users.
    Admin,
}

/// The role in which a host joins the cluster.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::EnumString,
)]
#[strum(serialize_all = "lowercase")]
pub enum HostRole {
    Node,
    Coordinator,
}

/// The user who issued a command, with their role at the time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor {
    pub name: UserName,
    pub role: Role,
}

impl Actor {
    /// Whether this user may change a job of `owner` and see its secrets.
    #[must_use]
    pub fn manages(&self, owner: Option<&UserName>) -> bool {
        self.role == Role::Admin || (self.role == Role::Member && owner == Some(&self.name))
    }
}

/// A person or a service with a token of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub role: Role,
    pub token_hash: Digest,
    pub expires_unix_s: Option<u64>,
    /// A revoked user's record is kept, so that using the token gives a clear error.
    pub is_revoked: bool,
}

/// A token with which any number of hosts can join the cluster until it expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    pub role: HostRole,
    pub token_hash: Digest,
    pub expires_unix_s: u64,
}

/// How often each name was revoked. A certificate or signed token records the count at issue time
/// as its *epoch*, and becomes invalid once the count is higher. This lets a revoked name be
/// reused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocations {
    pub users: BTreeMap<UserName, u32>,
    pub nodes: BTreeMap<NodeId, u32>,
}

impl Revocations {
    /// The epoch of credentials that are issued to this user now.
    #[must_use]
    pub fn user_epoch(&self, name: &UserName) -> u32 {
        self.users.get(name).copied().unwrap_or_default()
    }

    /// The epoch of credentials that are issued to this node now.
    #[must_use]
    pub fn node_epoch(&self, node: &NodeId) -> u32 {
        self.nodes.get(node).copied().unwrap_or_default()
    }
}

/// A change requested by an admin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountChange {
    /// Adds a user. A revoked name can be added again, and then owns its old jobs.
    AddUser {
        name: UserName,
        user: User,
    },
    RevokeUser {
        name: UserName,
    },
    AddJoinToken(JoinToken),
    RevokeJoinTokens,
    /// Revokes a node's credentials. Also revokes all join tokens, since the host may know one.
    RevokeNode {
        node: NodeId,
    },
    /// Reserves an id for a joining coordinator, so that no two hosts get the same id.
    ReserveCoordinator {
        id: ReplicaId,
    },
    /// Starts a rotation from the authority `old` to `new`, both given as fingerprints. It replaces
    /// a rotation that is still in its first step, when the new authority has signed nothing yet.
    BeginRotation {
        old: Digest,
        new: Digest,
    },
    /// Ends the given step, which all hosts have completed.
    CompleteRotationStep(Rotation),
}

/// Why a change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccountError {
    #[error(
        "user {name} already exists: to issue a new token or change the role, run `convoy user \
         revoke {name}` first"
    )]
    UserExists { name: UserName },
    #[error("there is no user {name}: `convoy user ls` lists the users")]
    UnknownUser { name: UserName },
    #[error(
        "the cluster has reached its limit of {MAX_USERS} users: reuse the name of a revoked user"
    )]
    TooManyUsers,
    #[error("the cluster has reached its limit of {MAX_REVOKED_NODES} revoked nodes")]
    TooManyRevokedNodes,
    #[error("coordinator id {id} is taken")]
    IdTaken { id: ReplicaId },
    #[error("another command is also rotating the certificate authority: run this command again")]
    RotationChanged,
}

/// The cluster's users, join tokens and revocations. Clones are copy-on-write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accounts(Arc<Tables>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Tables {
    users: BTreeMap<UserName, User>,
    join_tokens: Vec<JoinToken>,
    revocations: Revocations,
    newest_coordinator: ReplicaId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rotation: Option<Rotation>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former_authorities: Vec<Digest>,
}

impl Accounts {
    /// Applies the change atomically.
    ///
    /// # Errors
    /// If the change conflicts with the current accounts or exceeds a limit.
    pub fn apply(&mut self, change: AccountChange) -> Result<(), AccountError> {
        let tables = Arc::make_mut(&mut self.0);
        match change {
            AccountChange::AddUser { name, user } => tables.add_user(name, user)?,
            AccountChange::RevokeUser { name } => tables.revoke_user(name)?,
            AccountChange::AddJoinToken(token) => {
                let tokens = &mut tables.join_tokens;
                // Make room by dropping the token that expires first.
                tokens.sort_by_key(|token| std::cmp::Reverse(token.expires_unix_s));
                tokens.truncate(MAX_JOIN_TOKENS - 1);
                tokens.push(token);
            }
            AccountChange::RevokeJoinTokens => tables.join_tokens.clear(),
            AccountChange::RevokeNode { node } => tables.revoke_node(node)?,
            AccountChange::ReserveCoordinator { id } if id <= tables.newest_coordinator => {
                return Err(AccountError::IdTaken { id });
            }
            AccountChange::ReserveCoordinator { id } => tables.newest_coordinator = id,
            AccountChange::BeginRotation { old, new } => tables.begin_rotation(old, new)?,
            AccountChange::CompleteRotationStep(rotation) => tables.complete_step(rotation)?,
        }
        Ok(())
    }

    /// Whether no account change has ever been applied.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        *self.0 == Tables::default()
    }

    /// All users, including revoked ones, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = (&UserName, &User)> {
        self.0.users.iter()
    }

    /// All join tokens, including expired ones.
    #[must_use]
    pub fn join_tokens(&self) -> &[JoinToken] {
        &self.0.join_tokens
    }

    /// The only part of the accounts that agents need.
    #[must_use]
    pub fn revocations(&self) -> &Revocations {
        &self.0.revocations
    }

    /// The highest id that was reserved.
    #[must_use]
    pub fn newest_coordinator(&self) -> ReplicaId {
        self.0.newest_coordinator
    }

    /// The rotation of the certificate authority that is under way.
    #[must_use]
    pub fn rotation(&self) -> Option<Rotation> {
        self.0.rotation
    }

    /// The fingerprints of replaced certificate authorities. They are needed to verify older user
    /// tokens, because a token's hash includes the fingerprint that was current when it was issued.
    #[must_use]
    pub fn former_authorities(&self) -> &[Digest] {
        &self.0.former_authorities
    }
}

impl Tables {
    fn add_user(&mut self, name: UserName, user: User) -> Result<(), AccountError> {
        match self.users.get(&name) {
            Some(existing) if !existing.is_revoked => Err(AccountError::UserExists { name }),
            None if self.users.len() >= MAX_USERS => Err(AccountError::TooManyUsers),
            Some(_) | None => {
                self.users.insert(name, user);
                Ok(())
            }
        }
    }

    fn revoke_user(&mut self, name: UserName) -> Result<(), AccountError> {
        let Some(user) = self.users.get_mut(&name) else {
            return Err(AccountError::UnknownUser { name });
        };
        user.is_revoked = true;
        *self.revocations.users.entry(name).or_default() += 1;
        Ok(())
    }

    fn revoke_node(&mut self, node: NodeId) -> Result<(), AccountError> {
        let nodes = &mut self.revocations.nodes;
        if nodes.len() >= MAX_REVOKED_NODES && !nodes.contains_key(&node) {
            return Err(AccountError::TooManyRevokedNodes);
        }
        *nodes.entry(node).or_default() += 1;
        self.join_tokens.clear();
        Ok(())
    }

    fn begin_rotation(&mut self, old: Digest, new: Digest) -> Result<(), AccountError> {
        let step = RotationStep::Trust;
        let is_past_first_step = self.rotation.is_some_and(|current| current.step != step);
        // Reject a stale request: a rotation is too far along to be replaced, or `old` has been
        // replaced already.
        if is_past_first_step || self.former_authorities.contains(&old) {
            return Err(AccountError::RotationChanged);
        }
        self.rotation = Some(Rotation { old, new, step });
        Ok(())
    }

    fn complete_step(&mut self, rotation: Rotation) -> Result<(), AccountError> {
        if self.rotation != Some(rotation) {
            return Err(AccountError::RotationChanged);
        }
        match rotation.step {
            // From the next step on, the new authority signs.
            RotationStep::Trust => self.former_authorities.push(rotation.old),
            // Whoever had the old key may have made or intercepted join tokens.
            RotationStep::Sign => self.join_tokens.clear(),
            RotationStep::Retire => {}
        }
        self.rotation = rotation.next();
        Ok(())
    }
}

/// Builds an agent's view of the accounts, which has only revocations.
impl From<Revocations> for Accounts {
    fn from(revocations: Revocations) -> Self {
        Self(Arc::new(Tables {
            revocations,
            ..Tables::default()
        }))
    }
}

impl Serialize for Accounts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Tables::serialize(&self.0, serializer)
    }
}

impl<'de> Deserialize<'de> for Accounts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Tables::deserialize(deserializer).map(|tables| Self(Arc::new(tables)))
    }
}
