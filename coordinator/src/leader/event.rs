//! Everything that can happen to the leader, in its own words.

mod clients;
mod coordinators;

use std::net::SocketAddr;
use std::sync::Arc;

use convoy_common::ids::{
    Attempt, ClusterEpoch, Generation, JobId, NodeId, Position, Rank, ReplicaId, SlotIndex,
    StepIndex, WorkerRef,
};
use convoy_common::inputs::{InputOrders, InputReport};
use convoy_common::owner::{JobOwner, OwnerToken};
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::job::ExitReport;
use convoy_state_machine::membership::{FormationPlan, NextGeneration, WorkerState};
use convoy_state_machine::node::{NodeOffer, WithheldSlots};
use convoy_state_machine::numerics::NumericsClass;
use convoy_state_machine::records::{
    Checkpoint, CheckpointKey, ClassResult, DatasetFingerprint, Digest, Evaluation, Progress,
    SliceReport,
};
use convoy_state_machine::replica::Replica;
use tokio::sync::oneshot;

use super::{
    Activity, CheckpointQuery, Copied, CopySource, KeptCheckpoint, LogPart, LogWanted, Outbound,
    Refused, SessionId, ShardComputed, SliceFile, StateHeld, SwitchReport, WireFault,
};
use crate::command_log::LogEvent;

pub(crate) use clients::{ClientRequest, JobOrder, Note, Submission};
pub(crate) use coordinators::{CoordinatorRequest, KnownCoordinators, ReplaceProgress};

/// Everything that can happen.
#[derive(Debug)]
pub(crate) enum Event {
    /// The log has something to say, in this order.
    Log(Vec<LogEvent>),
    Client(ClientRequest),
    /// A read that any coordinator answers from its own copy of the state, which may be behind.
    StaleRead(ClientRequest),
    Coordinator(CoordinatorRequest),
    /// Another coordinator says who it is; one that is too old for the cluster is refused.
    Introduced {
        id: ReplicaId,
        replica: Replica,
        reply: Reply<()>,
    },
    AgentAttach(AgentAttach),
    AgentReport {
        node: NodeId,
        session: SessionId,
        report: AgentReport,
    },
    AgentDetached {
        node: NodeId,
        session: SessionId,
        why: Detached,
    },
    WorkerAttach(WorkerAttach),
    WorkerReport {
        worker: WorkerRef,
        session: SessionId,
        report: WorkerReport,
    },
    WorkerDetached {
        worker: WorkerRef,
        session: SessionId,
        why: Detached,
    },
    Tick,
    /// A plan that was made on another thread.
    Planned(Box<super::queue::Planned>),
    /// Nothing else has happened, and a round is unfinished.
    Idle,
    Shutdown,
}

/// Where an answer goes. Whoever asked may have gone away meanwhile.
#[derive(Debug)]
pub(crate) struct Reply<T>(pub(crate) oneshot::Sender<Result<T, Refused>>);

impl Event {
    /// Tells whoever waits for an answer that there is none here.
    pub(super) fn refuse(self, why: Refused) {
        match self {
            Self::Client(request) | Self::StaleRead(request) => request.refuse(why),
            Self::Coordinator(request) => request.refuse(why),
            Self::AgentAttach(attach) => attach.reply.give(Err(why)),
            Self::WorkerAttach(attach) => attach.reply.give(Err(why)),
            Self::Introduced { reply, .. } => reply.give(Err(why)),
            Self::Log(_)
            | Self::AgentReport { .. }
            | Self::AgentDetached { .. }
            | Self::WorkerReport { .. }
            | Self::WorkerDetached { .. }
            | Self::Tick
            | Self::Planned(_)
            | Self::Idle
            | Self::Shutdown => {}
        }
    }
}

impl<T> Reply<T> {
    /// Whether whoever asked still waits.
    pub(super) fn is_awaited(&self) -> bool {
        !self.0.is_closed()
    }

    pub(super) fn give(self, answer: Result<T, Refused>) {
        let _ = self.0.send(answer);
    }
}

/// How a session ended on the peer's side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Detached {
    /// It closed, or its connection did.
    Ended(String),
    /// It said something that can't be understood.
    Invalid(String),
}

#[derive(Debug)]
pub(crate) struct AgentAttach {
    pub(crate) hello: AgentHello,
    /// The other end of its connection, where that is known.
    pub(crate) from: Option<SocketAddr>,
    pub(crate) session: SessionId,
    pub(crate) outbound: Outbound<AgentDirective>,
    pub(crate) reply: Reply<()>,
}

#[derive(Clone, Debug)]
pub(crate) struct AgentHello {
    pub(crate) agent: AgentRef,
    pub(crate) offer: NodeOffer,
    /// Whether it knows and obeys [`AgentDirective::Disturb`].
    pub(crate) allows_chaos: bool,
    /// The highest that it has met; none from an older build.
    pub(crate) epoch: Option<ClusterEpoch>,
    /// Whether it knows [`AgentDirective::Clean`].
    pub(crate) cleans: bool,
    /// Whether it knows [`AgentDirective::VerifyCopies`].
    pub(crate) verifies_copies: bool,
}

/// How busy a node is, as it came over the wire: only shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WireLoad(pub(crate) Vec<u8>);

#[derive(Clone, Debug)]
pub(crate) enum AgentReport {
    Heartbeat {
        /// How busy its node is, if it says so.
        load: Option<WireLoad>,
        /// Which slots can't be used now, if it says so; none where all can.
        withheld: Option<Option<WithheldSlots>>,
    },
    Started {
        worker: WorkerRef,
        /// Of its job; none from older agents.
        token: Option<OwnerToken>,
        pid: u32,
        log_path: String,
    },
    Exited {
        worker: WorkerRef,
        token: Option<OwnerToken>,
        obituary: ExitReport,
    },
    Leaving {
        reason: String,
    },
    LogRead {
        request: u64,
        /// Or why there is nothing.
        part: Result<LogPart, String>,
    },
    Disturbed {
        request: u64,
        /// What was done, or why nothing was.
        done: Result<String, String>,
    },
    Copied(Copied),
    /// What is wrong with each copy of the request; empty for an intact one.
    CopiesVerified(Vec<String>),
    CheckpointFound {
        job: JobId,
        newest: Option<Box<Checkpoint>>,
    },
    Inputs(InputReport),
    Cleaned {
        request: u64,
        /// An encoded `CleanNodeReply`, or why there is none.
        reply: Result<Vec<u8>, String>,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum AgentDirective {
    Welcome {
        term: u64,
        /// The addresses of all coordinators.
        members: Arc<[String]>,
        /// See [`v1::Welcome::slowdown`](convoy_proto::v1::Welcome::slowdown).
        slowdown: u32,
    },
    FindCheckpoint(CheckpointQuery),
    Desired {
        workers: Vec<DesiredWorker>,
        /// Those that hold slots, and should not run any more.
        departing: Vec<WorkerRef>,
        /// An agent that is to leave may do so.
        may_go: bool,
    },
    Shutdown {
        reason: String,
    },
    ReadLog {
        request: u64,
        wanted: LogWanted,
        owner: JobOwner,
    },
    ReadSlice {
        request: u64,
        file: SliceFile,
    },
    Disturb {
        request: u64,
        fault: WireFault,
    },
    /// Keep this checkpoint, read from whoever of these has it.
    KeepCopy {
        which: KeptCheckpoint,
        from: Vec<CopySource>,
    },
    DeleteCopy(KeptCheckpoint),
    VerifyCopies(Vec<super::ExpectedCopy>),
    Inputs(InputOrders),
    Clean(super::Clean),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DesiredWorker {
    pub(crate) worker: WorkerRef,
    pub(crate) slot: SlotIndex,
    pub(crate) spec_json: Arc<str>,
    pub(crate) owner: JobOwner,
    pub(crate) is_confined: bool,
}

#[derive(Debug)]
pub(crate) struct WorkerAttach {
    pub(crate) hello: WorkerHello,
    pub(crate) session: SessionId,
    pub(crate) outbound: Outbound<WorkerDirective>,
    pub(crate) reply: Reply<()>,
}

#[derive(Clone, Debug)]
pub(crate) struct WorkerHello {
    pub(crate) protocol_version: u32,
    pub(crate) build: String,
    pub(crate) worker: WorkerRef,
    pub(crate) pid: u32,
    pub(crate) data_address: String,
    /// The node that was given its token; none if it came with the cluster key.
    pub(crate) token_node: Option<NodeId>,
}

#[derive(Clone, Debug)]
pub(crate) enum WorkerReport {
    Heartbeat {
        /// What it can't write at the moment, if that changed.
        unwritten: Option<Vec<String>>,
    },
    /// It got on with loading its job.
    Loading,
    Stopped {
        attempt: Attempt,
        state: WorkerState,
    },
    Ready {
        attempt: Attempt,
        state_digest: Digest,
    },
    Switch(SwitchReport),
    Broken {
        attempt: Attempt,
        generation: Generation,
        reason: String,
        /// Neighbours that it could not reach.
        unreachable: Vec<Rank>,
    },
    Loaded {
        dataset: DatasetFingerprint,
        /// What its bits depend on, if it says so.
        numerics: Option<NumericsClass>,
    },
    StateHeld(StateHeld),
    ShardComputed(ShardComputed),
    RestoreFailed {
        attempt: Attempt,
        /// Of the checkpoint.
        step: StepIndex,
        reason: String,
    },
    Progress(Progress),
    Activity(Activity),
    Evaluated {
        generation: Generation,
        evaluation: Evaluation,
        /// By one member.
        classes: Vec<ClassResult>,
    },
    SliceWritten(SliceWritten),
    /// All of a checkpoint.
    CopyWritten {
        copy: SliceWritten,
        /// The ranks that each write one.
        keepers: Vec<Rank>,
    },
    ManifestWritten {
        generation: Generation,
        step: StepIndex,
    },
    CheckpointDeleted {
        generation: Generation,
        step: StepIndex,
    },
    Trained {
        generation: Generation,
        position: Position,
    },
    Failed {
        reason: String,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct SliceWritten {
    pub(crate) key: CheckpointKey,
    pub(crate) report: SliceReport,
}

#[derive(Clone, Debug)]
pub(crate) enum WorkerDirective {
    Welcome {
        term: u64,
        /// The addresses of all coordinators.
        members: Arc<[String]>,
    },
    Stop {
        attempt: Attempt,
    },
    Prepare {
        job: JobId,
        attempt: Attempt,
        plan: Arc<FormationPlan>,
        /// Whether all members can be sent the ring key of their job.
        uses_job_key: bool,
    },
    PrepareNext {
        attempt: Attempt,
        succession: Arc<NextGeneration>,
        uses_job_key: bool,
    },
    Go {
        attempt: Attempt,
        generation: Generation,
    },
    WriteManifest {
        job: JobId,
        checkpoint: Checkpoint,
    },
    DeleteCheckpoint {
        job: JobId,
        checkpoint: Checkpoint,
    },
    Finish {
        reason: String,
    },
}
