//! The events that the leader loop handles, and the directives (instructions) that it sends to
//! agents and workers. The `api` module converts these plain Rust types from and to protobuf.

mod agent_hello;
mod clients;
mod coordinators;
mod desired_worker;
mod reply;

use std::net::SocketAddr;
use std::sync::Arc;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{
    Attempt, Generation, JobId, NodeId, Position, Rank, ReplicaId, StepIndex, WorkerId, WorkerRef,
};
use convoy_common::inputs::{InputOrders, InputReport};
use convoy_common::not_finite::NotFiniteStep;
use convoy_common::owner::{JobOwner, OwnerToken};
use convoy_common::stacks::ProcessStack;
use convoy_state_machine::job::ExitReport;
use convoy_state_machine::membership::{FormationPlan, NextGeneration, WorkerState};
use convoy_state_machine::node::WithheldSlots;
use convoy_state_machine::numerics::NumericsClass;
use convoy_state_machine::records::{
    Checkpoint, CheckpointKey, ClassResult, DatasetFingerprint, Digest, Evaluation, Progress,
    SliceReport,
};
use convoy_state_machine::replica::Replica;

use super::{
    Activity, BreakReport, CheckpointQuery, CheckpointRef, CopyReport, DirectiveSender, Extremes,
    FolderRead, LeaderError, LogPart, LogQuery, RingSecurity, SessionId, ShardDigestReport,
    SliceFile, StateDigestReport, SwitchReport, WireFault,
};
use crate::command_log::LogEvent;

pub(crate) use agent_hello::{AgentHello, WorkerExit};
pub(crate) use clients::{
    ClientRequest, LiveRequest, StateChange, StateRead, Submission, WriteRequest,
};
pub(crate) use coordinators::{ClusterInfo, CoordinatorRequest, ReplaceProgress};
pub(crate) use desired_worker::DesiredWorker;
pub(crate) use reply::Reply;

/// An input to the leader loop.
#[derive(Debug)]
pub(crate) enum Event {
    /// Events of the replicated log, in order.
    Log(Vec<LogEvent>),
    Client(ClientRequest),
    /// A read that any coordinator serves from its local state, which may be stale.
    StaleRead(StateRead),
    Coordinator(CoordinatorRequest),
    /// Another coordinator has connected and described itself.
    Introduction {
        id: ReplicaId,
        replica: Replica,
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
        reason: DetachReason,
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
        reason: DetachReason,
    },
    Tick,
    /// A scheduler plan that was computed on another thread.
    Planned(Box<super::scheduler::PlanResult>),
    /// Continues an unfinished round while no other event is pending.
    Idle,
    Shutdown,
}

impl Event {
    /// A client's request of any kind, which only the leader serves.
    pub(crate) fn client(request: impl Into<ClientRequest>) -> Self {
        Self::Client(request.into())
    }

    /// Sends `error` to the caller, if the event has one.
    pub(super) fn reject(self, error: LeaderError) {
        match self {
            Self::Client(request) => request.reject(error),
            Self::StaleRead(read) => read.reject(error),
            Self::Coordinator(request) => request.reject(error),
            Self::AgentAttach(attach) => attach.reply.send(Err(error)),
            Self::WorkerAttach(attach) => attach.reply.send(Err(error)),
            Self::Log(_)
            | Self::Introduction { .. }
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

/// How a session ended on the peer's side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DetachReason {
    /// The peer closed the session, or its connection broke.
    Closed(String),
    /// The peer sent a malformed message.
    Invalid(String),
    /// This coordinator closed the connection to retire a certificate authority. The peer will
    /// reconnect.
    Rotation,
}

#[derive(Debug)]
pub(crate) struct AgentAttach {
    pub(crate) hello: AgentHello,
    pub(crate) remote_address: Option<SocketAddr>,
    pub(crate) session: SessionId,
    pub(crate) outbound: DirectiveSender<AgentDirective>,
    pub(crate) reply: Reply<()>,
}

#[derive(Clone, Debug)]
pub(crate) enum AgentReport {
    Heartbeat {
        load: Option<super::LoadReport>,
        /// The currently unusable slots: `None` if not reported, `Some(None)` if all are usable.
        withheld: Option<Option<WithheldSlots>>,
    },
    Started {
        worker: WorkerRef,
        /// The job's owner token.
        token: Option<OwnerToken>,
        pid: u32,
        log_path: String,
        /// Present for worker 0 of a command.
        master_port: Option<u16>,
    },
    Exited {
        worker: WorkerRef,
        token: Option<OwnerToken>,
        exit_report: ExitReport,
    },
    Leaving {
        reason: String,
    },
    LogRead {
        request: u64,
        part: Result<LogPart, String>,
    },
    FaultInjected {
        request: u64,
        /// A description of the injected fault, or an error.
        outcome: Result<String, String>,
    },
    Copied(CopyReport),
    /// What is wrong with each copy of the request; empty for an intact one.
    CopiesVerified(Vec<String>),
    BucketSynced(super::SyncResult),
    CheckpointFound {
        job: JobId,
        newest: Option<Box<Checkpoint>>,
    },
    /// The stacks of a watched command's worker.
    Stacks {
        worker: WorkerRef,
        stacks: Vec<ProcessStack>,
    },
    Inputs(InputReport),
    Cleaned {
        request: u64,
        /// An encoded `CleanNodeReply`, or an error.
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
        /// Workers that still hold slots but should no longer run.
        departing: Vec<WorkerRef>,
        /// Allows an agent that is shutting down to exit.
        may_leave: bool,
    },
    Shutdown {
        reason: String,
    },
    ReadLog {
        request: u64,
        query: LogQuery,
        owner: JobOwner,
    },
    ReadSlice {
        request: u64,
        file: SliceFile,
    },
    ReadFolder(Box<FolderRead>),
    InjectFault {
        request: u64,
        fault: WireFault,
    },
    KeepCopy(Box<super::KeepCopy>),
    DeleteCopy(CheckpointRef),
    DeleteAbandonedSlices(Box<super::DeleteAbandonedSlices>),
    SyncBucket(Box<super::SyncBucket>),
    CancelUpload,
    VerifyCopies(Vec<super::ExpectedCopy>),
    Inputs(InputOrders),
    Clean(super::CleanDirective),
    ClearFaults,
    ReportStacks(WorkerRef),
}

#[derive(Debug)]
pub(crate) struct WorkerAttach {
    pub(crate) hello: WorkerHello,
    pub(crate) session: SessionId,
    pub(crate) outbound: DirectiveSender<WorkerDirective>,
    pub(crate) reply: Reply<()>,
}

#[derive(Clone, Debug)]
pub(crate) struct WorkerHello {
    pub(crate) build: String,
    pub(crate) worker: WorkerRef,
    pub(crate) pid: u32,
    pub(crate) data_address: String,
    pub(crate) supports_spares: bool,
    /// The node that the worker's token was issued to. `None` if the worker used the cluster key.
    pub(crate) token_node: Option<NodeId>,
}

#[derive(Clone, Debug)]
pub(crate) enum WorkerReport {
    Heartbeat {
        /// The worker's failing writes, if they have changed.
        write_errors: Option<Vec<String>>,
    },
    /// The worker has made progress in loading its job.
    Loading,
    /// The worker is still loading, and has waited this long for a batch.
    BatchWait {
        ms: u64,
    },
    DataWait(String),
    /// The response to [`WorkerDirective::SaveState`].
    StateSaved(Option<StepIndex>),
    /// The worker has written a checkpoint alone, into a folder that all nodes share.
    WholeWritten(SliceWritten),
    Stacks(Vec<ProcessStack>),
    Recording(Arc<super::WireRecording>),
    NotFinite(Box<NotFiniteStep>),
    Stopped {
        attempt: Attempt,
        state: WorkerState,
    },
    Ready {
        attempt: Attempt,
        state_digest: Digest,
    },
    Switch(SwitchReport),
    Broken(BreakReport),
    Loaded {
        dataset: DatasetFingerprint,
        /// The properties that determine the worker's results bit for bit, if reported.
        numerics: Option<NumericsClass>,
    },
    StateHeld(StateDigestReport),
    ShardComputed(ShardDigestReport),
    RestoreFailed {
        attempt: Attempt,
        /// The checkpoint's step.
        step: StepIndex,
        reason: String,
    },
    Progress(Progress),
    Extremes(Extremes),
    Activity(Activity),
    Evaluated {
        generation: Generation,
        evaluation: Evaluation,
        /// Per-class results, reported by only one member.
        classes: Vec<ClassResult>,
    },
    SliceWritten(SliceWritten),
    /// The worker wrote a complete checkpoint instead of a slice.
    CopyWritten {
        copy: SliceWritten,
        /// The ranks that each write a complete copy.
        holders: Vec<Rank>,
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
    Failed(Diagnostic),
    /// The job's own code raised an exception or broke a rule.
    ScriptFailed(Diagnostic),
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
        security: RingSecurity,
        /// If set, the message lists only this worker's neighbours instead of all members.
        peers_of: Option<WorkerId>,
    },
    PrepareNext {
        attempt: Attempt,
        next_generation: Arc<NextGeneration>,
        security: RingSecurity,
        peers_of: Option<WorkerId>,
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
    SaveState {
        checkpoint: StepIndex,
    },
    ReportStacks,
    RecordProfile {
        profile: u64,
        steps: u32,
    },
}
