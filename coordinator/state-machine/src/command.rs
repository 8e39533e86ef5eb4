//! Everything that can happen to the replicated state, and what comes of it.

mod envelope;
mod fence;
mod formation;
mod found;
mod node_faults;
mod reach;
mod resize;
mod since;
mod subject;

use convoy_common::accounts::AccountChange;
use convoy_common::ids::{
    Attempt, Generation, JobId, NodeId, ReplicaId, SlotIndex, StepIndex, UserName, WorkerId,
    WorkerRef,
};
use convoy_common::inputs::Pins;
use convoy_common::scheduling::{JobRequest, Priority, WorkerRange};
use serde::{Deserialize, Serialize};

use crate::job::Obituary;
use crate::node::NodeOffer;
use crate::numerics::NumericsClass;
use crate::records::{CheckpointKey, ClassResults, CopyReport, Evaluation, Progress, SliceReport};
use crate::replica::Replica;
use crate::spec::StoredSpec;
use crate::version::ClusterVersion;

pub use envelope::{Answer, Envelope, Origin, Outcome};
pub use fence::{AgentRef, Fence};
pub use formation::{Formation, PlannedFormation};
pub use found::FoundCheckpoint;
pub use node_faults::{CopyLoss, NodeRemoval, Requeue, SlowWorker};
pub use reach::Reach;
pub use resize::Resize;

/// A change that is proposed to the replicated state.
///
/// **Boundary:** kept in logs. Names and meaning stay; a new field has a default, a new case needs a cluster version
/// ([`Command::since`]); golden files tell.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Adds a job.
    SubmitJob {
        /// What to train.
        spec: StoredSpec,
        /// With at most so many workers.
        workers: u32,
        /// Without a minimum in it, with exactly so many.
        #[serde(default, skip_serializing_if = "JobRequest::is_default")]
        request: JobRequest,
    },
    /// Changes what an open job asks of the scheduler; none leaves a value as it is.
    #[expect(missing_docs, reason = "each field is what its name says")]
    ChangeJob {
        job: JobId,
        workers: Option<WorkerRange>,
        priority: Option<Priority>,
    },
    /// The scheduler changes the size of a job.
    #[expect(missing_docs, reason = "each field is what its name says")]
    ResizeJob { job: JobId, resize: Resize },
    /// Guarantees a user this many slots; 0 removes the quota.
    #[expect(missing_docs, reason = "each field is what its name says")]
    SetQuota { user: UserName, slots: u32 },
    /// Ends a job that is not over.
    CancelJob {
        /// Which.
        job: JobId,
        /// Who or why.
        reason: String,
    },
    /// A job's workers save its state and leave, until it is resumed.
    PauseJob {
        /// Which.
        job: JobId,
        /// Who or why.
        reason: String,
    },
    /// A job goes on that was paused or cancelled, or failed.
    ResumeJob {
        /// Which.
        job: JobId,
        /// From its first step instead of its newest state; fences what was formed before.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        anew: Option<Attempt>,
        /// It stands still: it moves to other hardware as soon as it finds no node of its own kind.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        may_move: bool,
    },
    /// Gives up the files of a job that is over, for agents to delete.
    RemoveJob {
        /// Which.
        job: JobId,
        /// Whether its final models go too.
        models: bool,
    },
    /// Notes something about a job, also one that is over.
    AnnotateJob {
        /// Which.
        job: JobId,
        /// Names the note; one that is there already is replaced.
        key: String,
        /// What it says; none takes it away.
        value: Option<String>,
    },
    /// A node listed inputs of a job; of each kind the first pin wins.
    PinInputs {
        /// Whose.
        job: JobId,
        /// What the node found.
        pins: Pins,
    },
    /// An agent offers its machine, or comes back.
    RegisterNode {
        /// Who.
        agent: AgentRef,
        /// What it offers.
        offer: NodeOffer,
    },
    /// A machine's agent is gone: nothing new is placed there. Its workers are judged by their own silence.
    NodeLost {
        /// Who.
        agent: AgentRef,
        /// One sentence.
        reason: String,
    },
    /// An agent is about to go: as for a drained machine, until its next life.
    AgentLeaves {
        /// Who.
        agent: AgentRef,
        /// One sentence.
        reason: String,
    },
    /// A machine takes no new workers, and those that it has leave their jobs; or that is over.
    DrainNode {
        /// Which.
        node: NodeId,
        /// Who or why; none: it takes workers again.
        reason: Option<String>,
    },
    /// Forgets a machine that is gone, until an agent offers it again.
    RemoveNode {
        /// Which.
        node: NodeId,
    },
    /// The same, but guards the last copies of checkpoints and records their loss.
    ForgetNode(NodeRemoval),
    /// A job that has not trained gives up its slots because of their nodes.
    RequeueJob(Requeue),
    /// A worker has been slowing its group for some time. Only an event.
    WorkerSlow(SlowWorker),
    /// Gives a waiting job its slots, one per worker, in the order of worker ids.
    PlaceWorkers {
        /// Which job.
        job: JobId,
        /// Where.
        slots: Vec<(NodeId, SlotIndex)>,
    },
    /// An agent started a worker.
    WorkerStarted {
        /// Who says so.
        agent: AgentRef,
        /// Which.
        worker: WorkerRef,
        /// Its process id on its node.
        pid: u32,
        /// Its log on its node.
        log_path: String,
    },
    /// A worker's process is gone; its slot becomes free.
    WorkerEnded {
        /// Who says so.
        agent: AgentRef,
        /// Which.
        worker: WorkerRef,
        /// How.
        obituary: Obituary,
    },
    /// Commits a membership: compare-and-set on the current generation.
    FormGeneration(Formation),
    /// An attempt to form a generation failed although all are heard.
    AttemptFailed {
        /// Of which job.
        job: JobId,
        /// Which.
        attempt: Attempt,
        /// Who could not be reached by another one.
        accused: Vec<WorkerId>,
    },
    /// Commits the generation that follows on the running one, whose collective all have built beside it. Its members go over
    /// to it by themselves.
    PlanGeneration(PlannedFormation),
    /// A member reported work in the newest generation.
    GenerationStarted {
        /// Who.
        by: Fence,
        /// Completed steps at the beginning of a planned generation, which nobody knew before.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        start: Option<StepIndex>,
    },
    /// How far the job is; every few seconds, never per step.
    RecordProgress {
        /// Who says so.
        by: Fence,
        /// How far.
        progress: Progress,
    },
    /// An evaluation's counts; the first of (job, step) wins.
    RecordEvaluation {
        /// Who says so.
        by: Fence,
        /// The counts.
        evaluation: Evaluation,
    },
    /// What the newest evaluation made of single classes.
    RecordClasses {
        /// Who says so.
        by: Fence,
        /// That.
        results: ClassResults,
    },
    /// All slices of a checkpoint are on disk.
    CommitCheckpoint {
        /// Who reported the last of them; generation and attempt are those of the checkpoint.
        worker: WorkerRef,
        /// Which checkpoint.
        key: CheckpointKey,
        /// One report per rank.
        slices: Vec<SliceReport>,
    },
    /// Several nodes keep a whole copy of a checkpoint each, as they have no folder in common.
    CommitCopies {
        /// Who reported the last of them; generation and attempt are those of the checkpoint.
        worker: WorkerRef,
        /// Which checkpoint; its folder is that of the first copy.
        key: CheckpointKey,
        /// Each on another node.
        copies: Vec<CopyReport>,
    },
    /// A node keeps a checkpoint that it did not write.
    CopyKept {
        /// Who says so.
        agent: AgentRef,
        /// Of which job.
        job: JobId,
        /// The generation of the checkpoint.
        generation: Generation,
        /// Its completed steps.
        step: StepIndex,
        /// Where it lies there.
        folder: String,
        /// See [`crate::records::Holder::is_shared`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_shared: bool,
    },
    /// A node deleted its copy of a checkpoint that is not kept, as far as that was possible.
    CopyDeleted {
        /// Who says so.
        agent: AgentRef,
        /// Of which job.
        job: JobId,
        /// The generation of the checkpoint.
        generation: Generation,
        /// Its completed steps.
        step: StepIndex,
    },
    /// A copy of a kept checkpoint is missing or damaged.
    CopyLost(CopyLoss),
    /// The manifest of a committed checkpoint lies beside its slices.
    ManifestWritten {
        /// Who says so, with the generation of the checkpoint.
        by: Fence,
        /// The step of the checkpoint.
        step: StepIndex,
    },
    /// Everything is done.
    FinishJob {
        /// Which job.
        job: JobId,
        /// The generation that did the last of it.
        generation: Generation,
        /// The last evaluation, if there was one.
        evaluation: Option<StepIndex>,
        /// The final checkpoint; its manifest is written.
        checkpoint: StepIndex,
    },
    /// Gives up on a worker: from now on it is no part of its job. Its agent ends its process.
    EvictWorker {
        /// Which.
        worker: WorkerRef,
        /// One sentence.
        reason: String,
    },
    /// A worker shows that its machine is no use for its job: it is evicted, and no worker of the job is placed there any more.
    BarNode {
        /// Which.
        worker: WorkerRef,
        /// One sentence.
        reason: String,
        /// What it computes, if its machine is sound and only of another kind.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        numerics: Option<NumericsClass>,
    },
    /// A job continues from its saved state on hardware that computes other bits.
    MoveJob {
        /// Which.
        job: JobId,
        /// The generation that is current when this is applied, or it is refused.
        current: Generation,
        /// What its members compute from now on.
        numerics: NumericsClass,
    },
    /// Members were found to hold and compute the same.
    RecordVerified {
        /// Who says so too.
        by: Fence,
        /// Up to so many completed steps.
        step: StepIndex,
    },
    /// Gives workers that are gone a new life each.
    ReplaceWorkers {
        /// Of which job.
        job: JobId,
        /// Which, and where.
        places: Vec<(WorkerId, NodeId, SlotIndex)>,
    },
    /// Nobody holds the state any more, or it can't be used: the job goes back to a committed checkpoint, or to its
    /// beginning. What came after is abandoned.
    RestoreFrom {
        /// Which job.
        job: JobId,
        /// The generation that is current when this is applied, or it is refused.
        current: Generation,
        /// Fences what was formed before.
        attempt: Attempt,
        /// Completed steps of the checkpoint; none for the job's beginning.
        checkpoint: Option<StepIndex>,
        /// One sentence.
        reason: String,
    },
    /// A checkpoint is not kept: the job does not go back to it any more, and its files are deleted.
    ReleaseCheckpoint {
        /// Of which job.
        job: JobId,
        /// Its completed steps.
        step: StepIndex,
    },
    /// The files of a checkpoint that is not kept are deleted, as far as that was possible.
    CheckpointDeleted {
        /// Who says so.
        worker: WorkerRef,
        /// The generation of the checkpoint.
        generation: Generation,
        /// Its completed steps.
        step: StepIndex,
    },
    /// After a recovery, a job continues from a checkpoint that is newer than the state.
    AdoptCheckpoint(Box<FoundCheckpoint>),
    /// The job can't go on.
    FailJob {
        /// Which job.
        job: JobId,
        /// The first line is one sentence.
        reason: String,
    },
    /// Changes who is let in.
    ChangeAccounts(AccountChange),
    /// Allows the commands of a newer cluster version, for good.
    SetClusterVersion {
        /// Which.
        version: ClusterVersion,
    },
    /// Says where a coordinator can be reached and what it supports. Who votes is decided by consensus, not here.
    #[serde(rename = "SetMember")]
    SetCoordinator {
        /// Which coordinator.
        replica: ReplicaId,
        /// Its addresses and its build.
        #[serde(rename = "member")]
        description: Replica,
    },
    /// Forgets a coordinator's addresses.
    #[serde(rename = "RemoveMember")]
    RemoveCoordinator {
        /// Which coordinator.
        replica: ReplicaId,
    },
    /// A coordinator begins to lead.
    LeaderElected {
        /// Which coordinator.
        replica: ReplicaId,
        /// In which term.
        term: u64,
    },
}
