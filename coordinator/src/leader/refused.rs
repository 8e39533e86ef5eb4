//! Why a peer or client is not served.

use convoy_common::address::CoordinatorAddress;
use convoy_common::ids::{JobId, NodeId, StepIndex, WorkerRef};
use convoy_consensus::ProposalError;
use convoy_state_machine::time::Seconds;
use convoy_state_machine::{Outcome, Rejection};

use crate::replication::Directory;

/// Why a peer or client is not served; it is told so.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    #[error(transparent)]
    State(Rejection),
    #[error("there is no job {job}")]
    NoSuchJob { job: JobId },
    #[error(
        "{peer} (build {build}) speaks protocol {theirs}, this coordinator speaks {ours}: use the same version of Convoy on both ends"
    )]
    Protocol {
        peer: String,
        build: String,
        theirs: u32,
        ours: u32,
    },
    #[error("{peer} opened a newer session, which replaces this one")]
    Replaced { peer: String },
    #[error(
        "node {node} has an agent already, which answers at {holder}: the one at {newcomer} is turned away; \
         give each agent a node_id of its own (--name of `convoy join`)"
    )]
    SameNode {
        node: NodeId,
        holder: String,
        newcomer: String,
    },
    #[error("{peer} has left {queued} directives unread: it is too slow, and is dropped")]
    Slow { peer: String, queued: usize },
    #[error("no heartbeat from {peer} for {}", Seconds { ms: *.silent_ms })]
    Silent { peer: String, silent_ms: u64 },
    #[error("{peer} was evicted while it came back: {reason}")]
    GivenUp { peer: String, reason: String },
    #[error(
        "this client used this sequence number before, for another command, which had the outcome {outcome:?}: count up"
    )]
    SequenceReused { outcome: Outcome },
    #[error("{0}")]
    Invalid(String),
    #[error("node {node} can't be reached, which has the log of {worker}: {why}")]
    NodeAway {
        node: NodeId,
        worker: WorkerRef,
        why: String,
    },
    #[error("node {node} has no log of {worker} to show: {why}")]
    NoLog {
        node: NodeId,
        worker: WorkerRef,
        why: String,
    },
    #[error("the checkpoint of job {job} after step {step} can't be read from node {node}: {why}")]
    NoSlice {
        node: NodeId,
        job: JobId,
        step: StepIndex,
        why: String,
    },
    #[error("{0}")]
    NotCleaned(String),
    #[error("node {node} was not disturbed: {why}")]
    Undisturbed { node: NodeId, why: String },
    #[error("node {node} was not told to disturb anything: {why}")]
    Untold { node: NodeId, why: String },
    #[error("nobody knows whether node {node} was disturbed: {why}")]
    PerhapsDisturbed { node: NodeId, why: String },
    #[error("{}", not_leader(leader.as_ref()))]
    NotLeader { leader: Option<CoordinatorAddress> },
    #[error("{}; what was asked for may be done all the same", not_leader(leader.as_ref()))]
    Undecided { leader: Option<CoordinatorAddress> },
    #[error("{0}; try again")]
    NotNow(String),
    #[error("nothing is written down at the moment: {reason}")]
    DiskFull { reason: String },
    #[error("the coordinators stay as they are: {0}")]
    Change(String),
    #[error("the coordinator shuts down")]
    ShuttingDown,
}

impl Refused {
    /// Another leads, or nobody.
    pub(super) fn not_leader(directory: &Directory) -> Self {
        Self::NotLeader {
            leader: directory.other_leader(),
        }
    }

    /// What the log did not take.
    pub(super) fn by_log(why: ProposalError, directory: &Directory) -> Self {
        match why {
            ProposalError::NotLeader { .. } | ProposalError::Transferring { .. } => {
                Self::not_leader(directory)
            }
            ProposalError::OutcomeUnknown => Self::Undecided {
                leader: directory.other_leader(),
            },
            ProposalError::Stopped => Self::ShuttingDown,
            ProposalError::TooLarge { .. } => Self::Invalid(why.to_string()),
            ProposalError::Busy { .. }
            | ProposalError::TimedOut { .. }
            | ProposalError::LeaderNotReady => Self::NotNow(why.to_string()),
            ProposalError::DiskFull { reason } => Self::DiskFull { reason },
            ProposalError::ChangeInProgress
            | ProposalError::InvalidChange { .. }
            | ProposalError::NotCaughtUp { .. }
            | ProposalError::RemovesLeader { .. } => Self::Change(why.to_string()),
        }
    }
}

fn not_leader(leader: Option<&CoordinatorAddress>) -> String {
    match leader {
        Some(leader) => format!("this coordinator does not lead, {leader} does"),
        None => "this coordinator does not lead, and who does is not known yet".to_owned(),
    }
}
