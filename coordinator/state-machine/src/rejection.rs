//! The errors with which the state machine rejects commands, with the given and expected values.

mod checks;
mod diagnostic;
mod stale;
mod storage;
mod wording;

use convoy_common::accounts::AccountError;
use convoy_common::ids::{
    Attempt, Generation, Incarnation, JobId, NodeId, Rank, ReplicaId, ShardIndex, SlotIndex,
    StepIndex, UserName, WorkerId, WorkerRef,
};
use convoy_common::ledger::EpochSums;
use convoy_common::scheduling::{InvalidRange, Priority};
use convoy_common::spec::{PORTING_HINT, WorkerCountError};
use serde::{Deserialize, Serialize};

use crate::job::PhaseName;
use crate::limits::{MAX_ANNOTATIONS, MAX_LABELS, MAX_NODES, MAX_REPLICAS};
use crate::lost_copies::CheckpointList;
use crate::node::AgentIncarnation;
use crate::records::{DatasetFingerprint, Digest};
use crate::text::TextField;
use crate::version::ClusterVersion;

pub use storage::{LimitSource, Resource, StorageLimit};
use wording::{count_workers, describe_end, step_or_none};

/// Why a command was not applied. Stored in the state as the result of a client's last command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("there is no job {job}")]
    UnknownJob { job: JobId },
    #[error("there is no node {node}")]
    UnknownNode { node: NodeId },
    #[error("job {job} has no worker {worker} (number of workers: {workers})")]
    UnknownWorker {
        job: JobId,
        worker: WorkerId,
        workers: usize,
    },
    #[error("job {job} does not belong to user {user}: {}", self.advice())]
    NotOwner { job: JobId, user: UserName },
    #[error(transparent)]
    Account(AccountError),
    #[error("job name {name:?} does not form a valid job id")]
    InvalidName { name: String },
    #[error("job {name} can't run: {reason}")]
    Workers {
        name: String,
        #[serde(rename = "why")]
        reason: WorkerCountError,
    },
    #[error(transparent)]
    Range(InvalidRange),
    #[error("the job requires {labels} labels, but a node can have at most {MAX_LABELS}")]
    TooManyRequirements { labels: usize },
    #[error("job {job} changed in the meantime, so its workers stay as they are (size {size})")]
    StaleResize { job: JobId, size: u32 },
    #[error("request {given} from client {client_id} is older than its latest request ({newest})")]
    StaleSequence {
        client_id: String,
        given: u64,
        newest: u64,
    },
    #[error("too many unfinished jobs (limit: {open}): {}", self.advice())]
    TooManyOpenJobs { open: usize },
    #[error(transparent)]
    Storage(StorageLimit),
    #[error("job {job} has already ended ({phase})")]
    JobOver { job: JobId, phase: PhaseName },
    #[error("job {job} is {phase}: {}", self.advice())]
    JobNotOver { job: JobId, phase: PhaseName },
    #[error("job {job} was removed: {}", self.advice())]
    JobRemoved { job: JobId },
    #[error("a plain command has a fixed number of workers and can't be resized; {PORTING_HINT}")]
    CommandNotResizable,
    #[error("job {job} can't be paused, because it was not submitted with --resumable")]
    CommandNotResumable { job: JobId },
    #[error("{user} may only use priorities up to {max}: {}", self.advice())]
    PriorityNotAllowed { user: UserName, max: Priority },
    #[error("job {job} is {phase}, not {wanted}")]
    WrongPhase {
        job: JobId,
        phase: PhaseName,
        wanted: PhaseName,
    },
    #[error("job {job} has {workers}: {}", self.advice(), workers = count_workers(*workers))]
    JobHasWorkers { job: JobId, workers: usize },

    #[error("{field} must be {min} to {max} bytes long (got {bytes})")]
    TextLength {
        #[serde(rename = "what")]
        field: TextField,
        bytes: usize,
        #[serde(rename = "least")]
        min: usize,
        #[serde(rename = "most")]
        max: usize,
    },
    #[error(
        "job {job} has {annotations} annotations (the limit is {MAX_ANNOTATIONS}): {}",
        self.advice()
    )]
    TooManyAnnotations { job: JobId, annotations: usize },

    #[error(
        "this feature needs cluster version {needed} (current version: {committed}); {}",
        self.advice()
    )]
    ClusterVersionNeeded {
        needed: ClusterVersion,
        committed: ClusterVersion,
    },
    #[error("cannot downgrade the cluster from version {committed} to {given}")]
    ClusterVersionLower {
        given: ClusterVersion,
        committed: ClusterVersion,
    },
    #[error("this build supports cluster versions up to {known} (got {given})")]
    ClusterVersionUnknown {
        given: ClusterVersion,
        known: ClusterVersion,
    },
    #[error(
        "coordinator {replica} (build {build}) supports cluster version {supports}, not \
         {needed}: {}", self.advice()
    )]
    ReplicaTooOld {
        replica: ReplicaId,
        build: String,
        supports: ClusterVersion,
        needed: ClusterVersion,
    },
    #[error(
        "cannot add coordinator {replica}: the cluster already has {replicas} coordinators (the \
         limit is {MAX_REPLICAS}); {}", self.advice()
    )]
    TooManyReplicas { replica: ReplicaId, replicas: usize },
    #[error("node {node} has {labels} labels (the limit is {MAX_LABELS})")]
    TooManyLabels { node: NodeId, labels: usize },
    #[error(
        "cannot add node {node}: the cluster already has {nodes} nodes in use (the limit is {MAX_NODES})"
    )]
    TooManyNodes { node: NodeId, nodes: usize },
    #[error("node {node} must have 1 to {max} slots (got {slots})")]
    SlotsOutOfRange {
        node: NodeId,
        slots: u32,
        #[serde(rename = "most")]
        max: u32,
    },
    #[error(
        "another agent has taken over node {node}; either two agents use this node id, or an old agent reconnected (old agent: {given}, new agent: {current})"
    )]
    AgentReplaced {
        node: NodeId,
        given: AgentIncarnation,
        current: AgentIncarnation,
    },
    #[error("worker {worker} of job {job} can't be replaced while it is still running")]
    #[serde(rename = "WorkerLives")]
    WorkerIsLive { job: JobId, worker: WorkerId },
    #[error("the agent of node {node} is still connected: {}", self.advice())]
    #[serde(rename = "NodeIsHeard")]
    NodeIsAlive { node: NodeId },
    #[error(
        "node {node} is lost, but the coordinator is still removing {workers} from it; {}",
        self.advice(), workers = count_workers(*workers)
    )]
    NodeHasWorkers { node: NodeId, workers: usize },
    #[error("node {node} has the only copy of {copies}: {}", self.advice())]
    NodeHasLastCopies {
        node: NodeId,
        copies: CheckpointList,
    },
    #[error("node {node} is lost: {reason}")]
    NodeIsLost { node: NodeId, reason: String },
    #[error("node {node} is draining: {reason}")]
    NodeDrains { node: NodeId, reason: String },
    #[error("node {node} is excluded from job {job}: {reason}")]
    #[serde(rename = "NodeIsBarred")]
    NodeIsExcluded {
        job: JobId,
        node: NodeId,
        reason: String,
    },
    #[error("wrong number of slots for job {job}: expected {wanted}, got {given}")]
    WrongSlotCount {
        job: JobId,
        given: usize,
        wanted: u32,
    },
    #[error("node {node} has no slot {slot} (number of slots: {slots})")]
    NoSuchSlot {
        node: NodeId,
        slot: SlotIndex,
        slots: u32,
    },
    #[error("slot {slot} of node {node} is held by {holder}")]
    SlotTaken {
        node: NodeId,
        slot: SlotIndex,
        holder: WorkerRef,
    },
    #[error("slot {slot} of node {node} is listed twice")]
    SlotNamedTwice { node: NodeId, slot: SlotIndex },

    #[error("{given} is not the worker's current process, which is incarnation {current}")]
    StaleIncarnation {
        given: WorkerRef,
        current: Incarnation,
    },
    #[error("{worker} has ended: {description}")]
    WorkerHasEnded {
        worker: WorkerRef,
        #[serde(rename = "how")]
        description: String,
    },
    #[error("{worker} is placed on node {current}, not on node {given}")]
    OnAnotherNode {
        worker: WorkerRef,
        given: NodeId,
        current: NodeId,
    },

    #[error("job {job} is in generation {current}, but the request is for generation {given}")]
    StaleGeneration {
        job: JobId,
        given: Generation,
        current: Generation,
    },
    #[error("generation {generation} of job {job}: expected setup attempt {formed}, got {given}")]
    WrongAttempt {
        job: JobId,
        generation: Generation,
        given: Attempt,
        formed: Attempt,
    },
    #[error("{worker} is not part of generation {generation}")]
    NotAMember {
        worker: WorkerRef,
        generation: Generation,
    },
    #[error("attempt {given} to group the workers of job {job} is outdated (latest: {newest})")]
    StaleAttempt {
        job: JobId,
        given: Attempt,
        newest: Attempt,
    },
    #[error("job {job} already has a next generation ({planned}) that is waiting to start")]
    PlannedAlready { job: JobId, planned: Generation },
    #[error("wrong number of workers for job {job}: expected {wanted}, got {given}")]
    WrongMemberCount {
        job: JobId,
        given: usize,
        wanted: u32,
    },
    #[error("workers must be ordered by rank, but {worker} has rank {rank} at index {index}")]
    RanksOutOfOrder {
        worker: WorkerRef,
        #[serde(rename = "place")]
        index: usize,
        rank: Rank,
    },
    #[error("{worker} is listed twice in one generation")]
    MemberNamedTwice { worker: WorkerRef },
    #[error("data shard {shard} of {data_shards} is assigned to {owners} workers instead of one")]
    ShardsDoNotTile {
        shard: ShardIndex,
        data_shards: u32,
        owners: usize,
    },
    #[error(
        "a generation of job {job} can't start at step {given}: the previous generation started at step {parent_start}"
    )]
    StartBeforeParent {
        job: JobId,
        given: StepIndex,
        parent_start: StepIndex,
    },
    #[error("dataset mismatch in job {job}: expected {pinned}, got {given}")]
    DatasetDiffers {
        job: JobId,
        given: DatasetFingerprint,
        pinned: DatasetFingerprint,
    },
    #[error(
        "the new workers of job {job} compute different results from its earlier workers (self-test checksum: expected {pinned}, got {given})"
    )]
    NumericsDiffer {
        job: JobId,
        given: Digest,
        pinned: Digest,
    },
    #[error("generation {generation} of job {job} has not started")]
    NotStarted { job: JobId, generation: Generation },

    #[error(
        "the evaluation after step {step} covered {given} samples, but the test split has {expected}"
    )]
    EvaluationIncomplete {
        step: StepIndex,
        given: u64,
        expected: u64,
    },
    #[error(
        "the evaluation after step {step} reports {correct} correct samples out of only {samples}"
    )]
    EvaluationImpossible {
        step: StepIndex,
        correct: u64,
        samples: u64,
    },
    #[error(
        "the evaluation after step {step} counted {given} correct samples, but an earlier report counted {recorded}"
    )]
    EvaluationDiffers {
        step: StepIndex,
        given: u64,
        recorded: u64,
    },
    #[error("cannot delete the checkpoint of step {step}: it is the newest one of job {job}")]
    NewestCheckpoint { job: JobId, step: StepIndex },
    #[error(
        "workers disagree on which samples were used in the epoch that ended after step {step}: one reported {} samples with checksum {:016x}, another {} with {:016x}", given.samples,
        given.hash_sum, recorded.samples, recorded.hash_sum
    )]
    EpochDiffers {
        step: StepIndex,
        given: EpochSums,
        recorded: EpochSums,
    },
    #[error("the evaluation of step {given} was reported after that of step {newest}")]
    EvaluationTooLate { given: StepIndex, newest: StepIndex },

    #[error("a checkpoint after step {step} does not belong to generation {generation}, which starts at step {start} and {}", describe_end(*.end))]
    CheckpointOutside {
        step: StepIndex,
        generation: Generation,
        start: StepIndex,
        end: Option<StepIndex>,
    },
    #[error(
        "the checkpoint after step {step} must have one file per rank, but rank {rank} has {slices} (total files: {given}, workers in generation {generation}: {members})"
    )]
    SlicesIncomplete {
        step: StepIndex,
        generation: Generation,
        given: usize,
        members: usize,
        rank: Rank,
        slices: usize,
    },
    #[error(
        "ranks {first} and {other} have different weights after step {step} (SHA-256 {first_digest} and {other_digest})"
    )]
    WeightsDiffer {
        step: StepIndex,
        first: Rank,
        first_digest: Digest,
        other: Rank,
        other_digest: Digest,
    },
    #[error(
        "a checkpoint after step {step} needs identical copies on at least two nodes, but the reported copies differ or are too few (nodes: {})",
        nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    CopiesDiffer { step: StepIndex, nodes: Vec<NodeId> },
    #[error(
        "weights checksum mismatch for the checkpoint of step {step}: expected {committed}, got {given}"
    )]
    CheckpointDiffers {
        step: StepIndex,
        given: Digest,
        committed: Digest,
    },
    #[error("generation {generation} has no checkpoint for step {step} (step of the newest checkpoint: {})", step_or_none(*.newest))]
    UnknownCheckpoint {
        generation: Generation,
        step: StepIndex,
        newest: Option<StepIndex>,
    },

    #[error("job {job} can't finish with the checkpoint after step {given}: its final one is after step {}", step_or_none(*.last))]
    NotTheLastCheckpoint {
        job: JobId,
        given: StepIndex,
        last: Option<StepIndex>,
    },
    #[error("job {job} can't finish: the checkpoint after step {step} has no manifest yet")]
    ManifestMissing { job: JobId, step: StepIndex },
    #[error("job {job} can't finish with the evaluation after step {}: its last one is after step {}", step_or_none(*.given), step_or_none(*.last))]
    NotTheLastEvaluation {
        job: JobId,
        given: Option<StepIndex>,
        last: Option<StepIndex>,
    },
}
