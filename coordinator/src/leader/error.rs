//! The errors that the leader loop returns to clients, agents and workers.

use convoy_common::address::CoordinatorAddress;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{JobId, NodeId, StepIndex, WorkerRef};
use convoy_consensus::ProposalError;
use convoy_state_machine::job::Job;
use convoy_state_machine::time::Seconds;
use convoy_state_machine::{Cluster, Outcome, Rejection};

use crate::replication::Directory;

/// Why a request failed or a session was closed. Sent to the client or peer concerned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaderError {
    #[error(transparent)]
    State(Rejection),
    #[error(
        "node {node} may have the only copy of {files}: start its agent and drain it, or add \
         --force to lose them"
    )]
    NodeHasLastFiles { node: NodeId, files: String },
    #[error("there is no job {job}")]
    NoSuchJob { job: JobId },
    #[error("{peer} opened a newer session, which replaces this one")]
    Replaced { peer: String },
    #[error(
        "node {node} already has an agent at {existing_address}, so the agent at {new_address} \
         was rejected; give each agent a unique node_id, for example with `convoy join --name`"
    )]
    DuplicateAgent {
        node: NodeId,
        existing_address: String,
        new_address: String,
    },
    #[error("{peer} was disconnected because it is too slow: it has {queued} unread messages")]
    Slow { peer: String, queued: usize },
    #[error("no heartbeat from {peer} for {}", Seconds { ms: *.silent_ms })]
    Silent { peer: String, silent_ms: u64 },
    #[error("{peer} was evicted while reconnecting: {reason}")]
    Evicted { peer: String, reason: String },
    #[error(
        "this client already used the request's sequence number for a different command, whose outcome was {outcome:?}; resend the request with a higher sequence number"
    )]
    SequenceReused { outcome: Outcome },
    #[error("{0}")]
    Invalid(String),
    #[error("node {node} can't be reached to read the log of {worker}: {reason}")]
    NodeUnreachable {
        node: NodeId,
        worker: WorkerRef,
        reason: String,
    },
    #[error("the log of {worker} is not available on node {node}: {reason}")]
    NoLog {
        node: NodeId,
        worker: WorkerRef,
        reason: String,
    },
    #[error(
        "the checkpoint of job {job} after step {step} can't be read from node {node}: {reason}"
    )]
    NoSlice {
        node: NodeId,
        job: JobId,
        step: StepIndex,
        reason: String,
    },
    #[error("the recorded losses of job {job} can't be read from node {node}: {reason}")]
    NoLosses {
        node: NodeId,
        job: JobId,
        reason: String,
    },
    #[error("the files of job {job} can't be read from node {node}: {reason}")]
    NoOutputs {
        node: NodeId,
        job: JobId,
        reason: String,
    },
    #[error("{0}")]
    CleanupFailed(String),
    #[error("{0}")]
    ProfileNotStarted(Box<Diagnostic>),
    #[error(
        "the leader has no profile of job {job}; it keeps only a few recent ones, and none from an \
         earlier leader; record one with `convoy profile {job}`"
    )]
    NoProfile { job: JobId },
    #[error("no fault was injected on node {node}: {reason}")]
    FaultNotInjected { node: NodeId, reason: String },
    #[error("the fault was not sent to node {node}: {reason}")]
    FaultNotSent { node: NodeId, reason: String },
    #[error("the fault may or may not have been injected on node {node}: {reason}")]
    FaultOutcomeUnknown { node: NodeId, reason: String },
    #[error("{}", not_leader_message(leader.as_ref()))]
    NotLeader { leader: Option<CoordinatorAddress> },
    #[error("{}; the request may still take effect", not_leader_message(leader.as_ref()))]
    OutcomeUnknown { leader: Option<CoordinatorAddress> },
    #[error("{0}; this may be temporary")]
    RetryLater(String),
    #[error("the cluster's state can't be changed right now: {reason}")]
    DiskFull { reason: String },
    #[error("the set of coordinators was not changed: {0}")]
    MembershipChange(String),
    #[error("the coordinator is shutting down")]
    ShuttingDown,
}

impl LeaderError {
    /// `None` if the error has no more than its text.
    pub(crate) fn diagnostic(&self) -> Option<Diagnostic> {
        if let Self::NoSuchJob { job } = self {
            return Some(Rejection::UnknownJob { job: job.clone() }.diagnostic());
        }
        if let Self::ProfileNotStarted(diagnostic) = self {
            return Some(Diagnostic::clone(diagnostic));
        }
        let Self::State(rejection) = self else {
            return None;
        };
        Some(rejection.diagnostic())
    }

    /// A `NotLeader` error with the current leader's address, if known.
    pub(crate) fn not_leader(directory: &Directory) -> Self {
        Self::NotLeader {
            leader: directory.remote_leader_address(),
        }
    }

    /// Converts the error of a failed Raft proposal or read.
    pub(super) fn from_log_error(error: ProposalError, directory: &Directory) -> Self {
        match error {
            ProposalError::NotLeader { .. } | ProposalError::Transferring { .. } => {
                Self::not_leader(directory)
            }
            ProposalError::OutcomeUnknown => Self::OutcomeUnknown {
                leader: directory.remote_leader_address(),
            },
            ProposalError::Stopped => Self::ShuttingDown,
            ProposalError::TooLarge { .. } => Self::Invalid(error.to_string()),
            ProposalError::Busy { .. }
            | ProposalError::TimedOut { .. }
            | ProposalError::LeaderNotReady => Self::RetryLater(error.to_string()),
            ProposalError::DiskFull { reason } => Self::DiskFull { reason },
            ProposalError::ChangeInProgress
            | ProposalError::InvalidChange { .. }
            | ProposalError::NotCaughtUp { .. }
            | ProposalError::RemovesLeader { .. } => Self::MembershipChange(error.to_string()),
        }
    }
}

pub(super) fn find_job<'a>(cluster: &'a Cluster, id: &JobId) -> Result<&'a Job, LeaderError> {
    let no_such_job = || LeaderError::NoSuchJob { job: id.clone() };
    cluster.job(id).ok_or_else(no_such_job)
}

fn not_leader_message(leader: Option<&CoordinatorAddress>) -> String {
    match leader {
        Some(leader) => format!("this coordinator is not the leader; the leader is {leader}"),
        None => "this coordinator is not the leader, and no leader is known yet".to_owned(),
    }
}
