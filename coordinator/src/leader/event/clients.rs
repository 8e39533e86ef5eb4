//! What clients ask.

use convoy_common::accounts::AccountChange;
use convoy_common::ids::{JobId, NodeId, UserName};
use convoy_common::scheduling::{JobRequest, Priority, WorkerRange};
use convoy_state_machine::Cluster;
use convoy_state_machine::command::Origin;
use convoy_state_machine::curve::CurvePoint;
use convoy_state_machine::history::JobLedger;
use convoy_state_machine::spec::StoredSpec;
use convoy_state_machine::view::JobSummary;
use tokio::sync::watch;

use super::super::{
    CleanWanted, EventPage, EventsWanted, JobsWanted, ListedNode, LogPart, LogWanted, NumberedView,
    Page, Refused, SliceWanted, SubmittedSpec, WireFault,
};
use super::Reply;

/// What a client asks.
#[derive(Debug)]
pub(crate) enum ClientRequest {
    Submit {
        submission: Box<Submission>,
        reply: Reply<JobId>,
    },
    Order {
        job: JobId,
        order: JobOrder,
        origin: Option<Origin>,
        reply: Reply<()>,
    },
    Annotate {
        note: Box<Note>,
        reply: Reply<()>,
    },
    Drain {
        node: NodeId,
        /// None: it takes workers again.
        reason: Option<String>,
        origin: Option<Origin>,
        reply: Reply<()>,
    },
    RemoveNode {
        node: NodeId,
        force: bool,
        origin: Option<Origin>,
        reply: Reply<()>,
    },
    ChangeAccounts {
        change: Box<AccountChange>,
        origin: Option<Origin>,
        reply: Reply<()>,
    },
    SetQuota {
        user: UserName,
        slots: u32,
        origin: Option<Origin>,
        reply: Reply<()>,
    },
    Describe {
        job: JobId,
        reply: Reply<NumberedView>,
    },
    Watch {
        job: JobId,
        reply: Reply<watch::Receiver<NumberedView>>,
    },
    Spec {
        job: JobId,
        reply: Reply<SubmittedSpec>,
    },
    Ledger {
        job: JobId,
        reply: Reply<JobLedger>,
    },
    Node {
        node: NodeId,
        reply: Reply<ListedNode>,
    },
    Events {
        wanted: EventsWanted,
        reply: Reply<EventPage>,
    },
    Curve {
        job: JobId,
        reply: Reply<Vec<CurvePoint>>,
    },
    ReadLog {
        wanted: LogWanted,
        reply: Reply<LogPart>,
    },
    ReadSlice {
        wanted: SliceWanted,
        reply: Reply<LogPart>,
    },
    /// Causes a fault on a node; answered with what was done.
    Disturb {
        node: NodeId,
        fault: WireFault,
        reply: Reply<String>,
    },
    /// All of it; a clone is cheap.
    State {
        reply: Reply<Cluster>,
    },
    /// Has an agent delete files of removed jobs; answered with an encoded `CleanNodeReply`.
    Clean {
        wanted: CleanWanted,
        reply: Reply<Vec<u8>>,
    },
    ListJobs {
        wanted: JobsWanted,
        reply: Reply<Page<JobSummary>>,
    },
    ListNodes {
        after: Option<NodeId>,
        /// So many at most, if not as many as fit.
        most: Option<usize>,
        reply: Reply<Page<ListedNode>>,
    },
}

impl ClientRequest {
    pub(in crate::leader) fn refuse(self, why: Refused) {
        match self {
            Self::Submit { reply, .. } => reply.give(Err(why)),
            Self::Order { reply, .. }
            | Self::Annotate { reply, .. }
            | Self::Drain { reply, .. }
            | Self::SetQuota { reply, .. }
            | Self::ChangeAccounts { reply, .. }
            | Self::RemoveNode { reply, .. } => reply.give(Err(why)),
            Self::Describe { reply, .. } => reply.give(Err(why)),
            Self::Watch { reply, .. } => reply.give(Err(why)),
            Self::Spec { reply, .. } => reply.give(Err(why)),
            Self::Ledger { reply, .. } => reply.give(Err(why)),
            Self::Node { reply, .. } => reply.give(Err(why)),
            Self::Events { reply, .. } => reply.give(Err(why)),
            Self::Curve { reply, .. } => reply.give(Err(why)),
            Self::ReadLog { reply, .. } | Self::ReadSlice { reply, .. } => reply.give(Err(why)),
            Self::Disturb { reply, .. } => reply.give(Err(why)),
            Self::State { reply } => reply.give(Err(why)),
            Self::Clean { reply, .. } => reply.give(Err(why)),
            Self::ListJobs { reply, .. } => reply.give(Err(why)),
            Self::ListNodes { reply, .. } => reply.give(Err(why)),
        }
    }
}

/// What is to become of a job.
#[derive(Debug)]
pub(crate) enum JobOrder {
    Cancel {
        reason: String,
    },
    Remove {
        models: bool,
    },
    Pause {
        reason: String,
    },
    Resume {
        from_start: bool,
    },
    Change {
        workers: Option<WorkerRange>,
        priority: Option<Priority>,
    },
}

#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) origin: Origin,
    pub(crate) spec: StoredSpec,
    pub(crate) workers: u32,
    pub(crate) request: JobRequest,
}

#[derive(Debug)]
pub(crate) struct Note {
    pub(crate) job: JobId,
    pub(crate) key: String,
    pub(crate) value: Option<String>,
    pub(crate) origin: Option<Origin>,
}
