//! The authorization and routing table for all gRPC methods of coordinators and agents. A method
//! without a rule is rejected. Handlers do request-specific checks, such as job ownership.

use std::fmt;

use convoy_common::accounts::Role;

use super::{AccessDenied, Principal};

/// Who may call a method. The cluster key satisfies every rule except `Joining`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// This role or a higher one.
    User(Role),
    /// Like `User`, or any node.
    UserOrNode(Role),
    /// An agent.
    Node,
    Worker,
    /// Another coordinator.
    Coordinator,
    /// A host with a join token.
    Joining,
}

/// Which server handles a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The leader. Followers forward the call for clients that can't reach it.
    Leader,
    /// The coordinator that is called.
    Coordinator,
    /// The agent that is called.
    Agent,
}

/// Who may call a gRPC method, and which server handles it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MethodPolicy {
    pub rule: Rule,
    pub route: Route,
}

const VIEWER: Rule = Rule::User(Role::Viewer);
const MEMBER: Rule = Rule::User(Role::Member);
const ADMIN: Rule = Rule::User(Role::Admin);

/// Looks up a method by its gRPC path.
#[must_use]
pub fn method_policy(path: &str) -> Option<MethodPolicy> {
    let name = path
        .strip_prefix("/convoy.v1.")
        .or_else(|| path.strip_prefix("/convoy.raft.v1."))?;
    let (rule, route) = match name.split_once('/')? {
        ("Jobs", "Describe" | "Watch" | "ListJobs" | "ListNodes" | "JobSpec" | "ReadLog")
        | ("Jobs", "ReadSlice" | "ReadLosses" | "Ledger" | "Events" | "Curve" | "Stacks")
        | ("Nodes", "DescribeNode")
        | ("Outputs", "FindOutputs" | "ReadOutputs")
        | ("Profiles", "StartProfile" | "ReadProfile")
        | ("Queue", "Usage" | "Limits" | "UsageHistory")
        | ("Coordinators", "Status") => (VIEWER, Route::Leader),
        ("Jobs", "Submit" | "Cancel" | "Pause" | "Resume" | "Annotate")
        | ("Queue", "ChangeJob")
        | ("Removals", "RemoveJob" | "CleanNode") => (MEMBER, Route::Leader),
        ("Jobs", "DrainNode")
        | ("Nodes", "RemoveNode")
        | ("Queue", "SetQuota" | "SetLimits")
        | ("Coordinators", "Add" | "Remove" | "Replace" | "TransferLeader")
        | ("Coordinators", "TestWebhooks")
        | ("Accounts", "ListUsers" | "Change" | "ReserveCoordinator" | "RotateAuthority")
        | ("Backups", "Save")
        | ("Chaos", "DisturbNode") => (ADMIN, Route::Leader),
        ("Accounts", "Identify" | "IssueToken") => (VIEWER, Route::Coordinator),
        ("Tunnels", "Open") => (MEMBER, Route::Coordinator),
        ("Migrations", "ReadNetwork") => (Rule::UserOrNode(Role::Member), Route::Coordinator),
        ("Chaos", "DisturbCoordinator") => (ADMIN, Route::Coordinator),
        ("Agents", "Session") | ("Accounts", "Renew") => (Rule::Node, Route::Coordinator),
        ("Workers", "Session") => (Rule::Worker, Route::Coordinator),
        ("Raft", "Deliver" | "Install") | ("Accounts", "InstallAuthority") => {
            (Rule::Coordinator, Route::Coordinator)
        }
        ("Accounts", "Join") => (Rule::Joining, Route::Coordinator),
        ("Probes", "Clock") => (VIEWER, Route::Agent),
        ("Inputs", "Reserve" | "Write" | "Fetch") | ("Probes", "Measure") => (MEMBER, Route::Agent),
        ("Inputs", "Look" | "Find" | "Survey" | "ReadList" | "ReadStamps") => {
            (Rule::UserOrNode(Role::Member), Route::Agent)
        }
        ("Inputs", "Read" | "Index")
        | ("Copies", "Read" | "ListJobFiles" | "ReadJobFile")
        | ("Probes", "Fill") => (Rule::UserOrNode(Role::Admin), Route::Agent),
        _ => return None,
    };
    Some(MethodPolicy { rule, route })
}

impl Rule {
    /// # Errors
    /// If the rule does not allow this principal.
    pub fn check(self, principal: &Principal) -> Result<(), AccessDenied> {
        let has_key = *principal == Principal::Unrestricted;
        let is_node = matches!(principal, Principal::Node { .. });
        // Roles are ordered by privilege, and `None` (no role) is below all of them.
        let is_allowed = match self {
            Self::User(role) => principal.role() >= Some(role),
            Self::UserOrNode(role) => principal.role() >= Some(role) || is_node,
            Self::Node => has_key || is_node,
            Self::Worker => has_key || matches!(principal, Principal::Worker { .. }),
            Self::Coordinator => has_key || *principal == Principal::Coordinator,
            Self::Joining => matches!(principal, Principal::Joining(_)),
        };
        match is_allowed {
            true => Ok(()),
            false => Err(self.denied(principal)),
        }
    }

    /// The error for a principal that a handler does not accept.
    #[must_use]
    pub fn denied(self, principal: &Principal) -> AccessDenied {
        AccessDenied::Forbidden {
            principal: Box::new(principal.clone()),
            rule: self,
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(role) | Self::UserOrNode(role) => write!(f, "the role {role}"),
            Self::Node => write!(f, "the certificate of the node concerned"),
            Self::Worker => write!(f, "a worker token for the job concerned"),
            Self::Coordinator => write!(f, "the certificate of a coordinator"),
            Self::Joining => write!(f, "a join token from `convoy cluster token`"),
        }
    }
}
