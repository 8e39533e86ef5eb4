//! The commands that change the coordinators' replicated state, and their results. In the reports
//! of workers and agents, the field `by` or `agent` identifies the sender, so that stale reports
//! can be rejected.
//!
//! A *generation* is a fixed set of workers that train a job together, and an *attempt* is one try
//! to form a generation. To *fence* an attempt is to reject all later reports from it. A worker's
//! *numerics class* identifies the hardware and software that determine its exact results.

mod envelope;
mod failure;
mod fence;
mod formation;
mod found_checkpoint;
mod impact;
mod node_faults;
mod resize;
mod run_change;
mod subject;

use convoy_common::accounts::AccountChange;
use convoy_common::bucket::UploadNote;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{
    Attempt, Generation, JobId, NodeId, ReplicaId, SlotIndex, StepIndex, UserName, WorkerId,
    WorkerRef,
};
use convoy_common::inputs::Pins;
use convoy_common::not_finite::NotFiniteStep;
use convoy_common::scheduling::{JobRequest, Priority, WorkerRange};
use convoy_common::user_limits::UserLimits;
use serde::{Deserialize, Serialize};

use crate::curve::JobCurves;
use crate::job::{ExitReport, FileCopy, HangCount};
use crate::node::NodeOffer;
use crate::numerics::NumericsClass;
use crate::records::{CheckpointKey, ClassResults, CopyReport, Evaluation, Progress, SliceReport};
use crate::replica::Replica;
use crate::spec::StoredSpec;
use crate::usage_history::GpuSamples;
use crate::version::ClusterVersion;

pub use envelope::{CommandResult, Envelope, Origin, Outcome};
pub use fence::{AgentRef, Fence};
pub use formation::{Formation, PlannedFormation};
pub use found_checkpoint::FoundCheckpoint;
pub use impact::CommandImpact;
pub use node_faults::{CopyLoss, NodeRemoval, Requeue, SlowWorker, Slowness};
pub use resize::Resize;
pub use run_change::RunChange;

/// A change that is proposed to the replicated state.
///
/// **Boundary:** commands are stored in the Raft log, so their serialized names and meaning are
/// frozen. A new field needs a default, and a new variant needs a new cluster version
/// ([`Command::since`]). Golden files check this.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    SubmitJob {
        spec: StoredSpec,
        /// The maximum number of workers.
        workers: u32,
        /// Unless this sets a minimum, the job gets exactly `workers` workers.
        #[serde(default, skip_serializing_if = "JobRequest::is_default")]
        request: JobRequest,
    },
    /// Changes an open job's scheduling request. `None` leaves a value unchanged.
    ChangeJob {
        job: JobId,
        workers: Option<WorkerRange>,
        priority: Option<Priority>,
    },
    /// The scheduler changes the size of a job.
    ResizeJob { job: JobId, resize: Resize },
    /// Guarantees a user this many slots; 0 removes the quota.
    SetQuota { user: UserName, slots: u32 },
    /// Ends an open job.
    CancelJob { job: JobId, reason: String },
    /// A job's workers save its state and leave, until it is resumed.
    PauseJob { job: JobId, reason: String },
    /// Continues a paused, cancelled or failed job.
    ResumeJob {
        job: JobId,
        /// If set, restart from step 0. The attempt fences all earlier generations.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "anew")]
        from_start: Option<Attempt>,
        /// Lets a stalled job move to other hardware as soon as it finds no node of its own kind.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        may_move: bool,
    },
    /// Marks the files of an ended job for deletion by agents.
    RemoveJob {
        job: JobId,
        /// Whether to delete the final models too.
        models: bool,
    },
    /// Sets an annotation on a job, even an ended one.
    AnnotateJob {
        job: JobId,
        /// An existing annotation with this key is replaced.
        key: String,
        /// `None` removes the annotation.
        value: Option<String>,
    },
    /// Fixes the job's inputs (such as its data) to the file lists that a node found. Only the
    /// first list for each kind of input is kept.
    PinInputs { job: JobId, pins: Pins },
    /// An agent registers its node, or reconnects.
    RegisterNode { agent: AgentRef, offer: NodeOffer },
    /// A node's agent is gone, so nothing new is placed there. Its workers time out separately.
    NodeLost { agent: AgentRef, reason: String },
    /// An agent is shutting down. Its node drains until the next agent incarnation registers.
    AgentLeaves { agent: AgentRef, reason: String },
    /// Starts or ends a drain. A draining node takes no new workers, and its workers leave their
    /// jobs.
    DrainNode {
        node: NodeId,
        /// `None` ends the drain.
        reason: Option<String>,
    },
    /// Removes a lost node until an agent registers it again.
    RemoveNode { node: NodeId },
    /// Like `RemoveNode`, but needs `force` if the node has the last copy of a checkpoint, and
    /// records the loss of its copies.
    ForgetNode(NodeRemoval),
    /// Returns a job that could not start on its nodes to the queue.
    RequeueJob(Requeue),
    /// A worker has been slowing its group for some time. Counts against its node.
    WorkerSlow(SlowWorker),
    /// Gives a waiting job its slots, one per worker, in the order of worker ids.
    PlaceWorkers {
        job: JobId,
        slots: Vec<(NodeId, SlotIndex)>,
    },
    /// An agent started a worker.
    WorkerStarted {
        agent: AgentRef,
        worker: WorkerRef,
        pid: u32,
        log_path: String,
    },
    /// A worker's process is gone; its slot becomes free.
    WorkerEnded {
        agent: AgentRef,
        worker: WorkerRef,
        #[serde(rename = "obituary")]
        exit_report: ExitReport,
    },
    /// Commits a generation, by compare-and-set on the current one.
    FormGeneration(Formation),
    /// An attempt to form a generation failed although all workers are connected to the leader.
    AttemptFailed {
        job: JobId,
        attempt: Attempt,
        /// The workers that a peer could not reach.
        #[serde(rename = "accused")]
        suspected: Vec<WorkerId>,
    },
    /// Commits the successor of the running generation, after its collective was built in the
    /// background. The members switch to it by themselves.
    PlanGeneration(PlannedFormation),
    /// A member reported work in the newest generation.
    GenerationStarted {
        by: Fence,
        /// The start step of a planned generation, which is unknown until this report.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        start: Option<StepIndex>,
    },
    /// Records training progress. It is proposed every few seconds, never per step.
    RecordProgress { by: Fence, progress: Progress },
    /// Replaces a job's curves with the leader's, which has seen many more steps than
    /// [`Self::RecordProgress`] records. It is also accepted after the job has ended.
    RecordCurves { job: JobId, curves: JobCurves },
    /// Records what the job's bucket has. It is also accepted after the job has ended.
    RecordUpload { job: JobId, note: UploadNote },
    /// The first evaluation recorded for a job and step wins.
    RecordEvaluation { by: Fence, evaluation: Evaluation },
    /// The per-class results of the newest evaluation.
    RecordClasses { by: Fence, results: ClassResults },
    /// Records why a step had a NaN or infinite result. Only the first explanation of a step is
    /// kept, even if the step is repeated after a rollback.
    RecordNotFinite {
        worker: WorkerRef,
        step: Box<NotFiniteStep>,
    },
    /// All slices of a checkpoint are on disk.
    CommitCheckpoint {
        /// The worker that reported the last slice. It is fenced by the generation and attempt of
        /// `key`.
        worker: WorkerRef,
        key: CheckpointKey,
        /// One report per rank.
        slices: Vec<SliceReport>,
    },
    /// Several nodes without a shared folder each wrote a whole copy of a checkpoint.
    CommitCopies {
        /// The worker that reported the last copy. It is fenced by the generation and attempt of
        /// `key`.
        worker: WorkerRef,
        /// The key's folder is taken from the first copy.
        key: CheckpointKey,
        /// One per node.
        copies: Vec<CopyReport>,
    },
    /// A node now has a copy of a checkpoint that it did not write.
    CopyKept {
        agent: AgentRef,
        job: JobId,
        generation: Generation,
        step: StepIndex,
        /// The checkpoint's folder on that node.
        folder: String,
        /// See [`crate::records::Holder::is_shared`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_shared: bool,
    },
    /// A node deleted its copy of a released checkpoint (best effort).
    CopyDeleted {
        agent: AgentRef,
        job: JobId,
        generation: Generation,
        step: StepIndex,
    },
    /// A copy of a retained checkpoint is missing or damaged.
    CopyLost(CopyLoss),
    /// The manifest of a committed checkpoint was written next to its slices.
    ManifestWritten {
        /// Carries the checkpoint's generation, which need not be the current one.
        by: Fence,
        step: StepIndex,
    },
    /// Marks a job as successfully finished.
    FinishJob {
        job: JobId,
        /// The generation that completed the job.
        generation: Generation,
        /// The last evaluation, if there was one.
        evaluation: Option<StepIndex>,
        /// The final checkpoint; its manifest is written.
        checkpoint: StepIndex,
    },
    /// Removes a worker from its job. Its agent then terminates the process.
    EvictWorker { worker: WorkerRef, reason: String },
    /// Evicts a worker whose node is unusable for the job, and places no more of the job's workers
    /// there.
    #[serde(rename = "BarNode")]
    ExcludeNode {
        worker: WorkerRef,
        reason: String,
        /// The worker's numerics class, if the node is healthy but of another hardware kind.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        numerics: Option<NumericsClass>,
        /// Whether the class differs because of the script's code.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_changed_code: bool,
    },
    /// A job continues from its saved state on hardware whose results are not bit-identical.
    MoveJob {
        job: JobId,
        /// The command is rejected unless this is the current generation.
        current: Generation,
        /// The class that members must have from now on.
        numerics: NumericsClass,
    },
    /// The members' states and results were verified to be identical up to `step`.
    RecordVerified { by: Fence, step: StepIndex },
    /// Assigns a new incarnation and slot to each of these lost workers.
    ReplaceWorkers {
        job: JobId,
        #[serde(rename = "places")]
        placements: Vec<(WorkerId, NodeId, SlotIndex)>,
    },
    /// Rolls a job back to a committed checkpoint or to step 0, because no worker holds a usable
    /// state. Later work is abandoned.
    RestoreFrom {
        job: JobId,
        /// The command is rejected unless this is the current generation.
        current: Generation,
        /// Fences all earlier attempts.
        attempt: Attempt,
        /// The checkpoint's step; `None` for step 0.
        checkpoint: Option<StepIndex>,
        reason: String,
    },
    /// Stops retaining a checkpoint: it is never restored again, and its files are deleted.
    ReleaseCheckpoint { job: JobId, step: StepIndex },
    /// A worker deleted the files of a released checkpoint (best effort).
    CheckpointDeleted {
        worker: WorkerRef,
        generation: Generation,
        step: StepIndex,
    },
    /// After a cluster recovery, a job continues from a checkpoint on disk that is newer than those
    /// in the recovered state.
    AdoptCheckpoint(Box<FoundCheckpoint>),
    /// Ends a job that can't continue.
    FailJob {
        job: JobId,
        /// The first line is a one-sentence summary.
        reason: String,
        /// `reason` in its parts. `None` before cluster version 8.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        diagnostic: Option<Box<Diagnostic>>,
    },
    /// Changes users, join tokens or revocations.
    ChangeAccounts(AccountChange),
    /// Irreversibly enables the commands of a newer cluster version.
    SetClusterVersion { version: ClusterVersion },
    /// Records a coordinator's addresses and supported version. Does not change Raft membership.
    #[serde(rename = "SetMember")]
    SetCoordinator {
        replica: ReplicaId,
        #[serde(rename = "member")]
        description: Replica,
    },
    /// Removes a coordinator's addresses.
    #[serde(rename = "RemoveMember")]
    RemoveCoordinator { replica: ReplicaId },
    /// A coordinator became the leader.
    LeaderElected { replica: ReplicaId, term: u64 },
    /// Advances a webhook's cursor past the event with this number. The cursor of a new webhook
    /// starts after the newest event instead, and a cursor never moves back.
    AdvanceWebhook { name: String, event: u64 },
    /// Creates the event that a job has waited for a long time, at most once per wait.
    RecordLongWait {
        job: JobId,
        waited_ms: u64,
        reason: String,
    },
    /// A job's reported wait is over, so that its next one is reported too.
    EndLongWait { job: JobId },
    /// The loss files and output files that a job had on a draining node are on another node now.
    FilesCopied { job: JobId, copy: FileCopy },
    /// Creates the event that a job makes no progress.
    RecordStall { job: JobId, reason: String },
    /// A script's job continues with changed code that gives the same results, also on the nodes
    /// that were excluded for it. The fields are those of [`Self::MoveJob`].
    AcceptCode {
        job: JobId,
        current: Generation,
        numerics: NumericsClass,
    },
    /// The faults that keep slots of the node out of service have changed.
    RecordNodeFault {
        agent: AgentRef,
        fault: Option<String>,
    },
    /// The worker leaves between two steps, as in a drain, and is replaced.
    RestartWorker { worker: WorkerRef, reason: String },
    /// Stores how often the job has hung, so that a new leader continues the count.
    RecordHangs { job: JobId, hangs: HangCount },
    /// Changes the current run of a job that runs an arbitrary command. It is rejected unless `run`
    /// is the number of that run.
    ChangeRun {
        job: JobId,
        run: u64,
        change: RunChange,
    },
    /// Changes the limits of a user, or the default limits if `user` is `None`.
    SetLimits {
        user: Option<UserName>,
        /// Unset fields stay as they are. `None` removes all limits that were set.
        limits: Option<UserLimits>,
    },
    /// Adds the slot time used since the last record, and the agents' GPU measurements, to the
    /// usage history.
    RecordUsage { gpus: Vec<(JobId, GpuSamples)> },
}
