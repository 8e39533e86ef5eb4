//! The errors with which the state machine rejects commands. Each carries the given and the
//! expected values.

mod checks;
mod stale;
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
    #[error("job {job} does not belong to user {user}: ask its owner or an admin")]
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
    #[error("job {job} changed before it could be resized: its size is {size}")]
    StaleResize { job: JobId, size: u32 },
    #[error("request {given} from client {client_id} is older than its latest request ({newest})")]
    StaleSequence {
        client_id: String,
        given: u64,
        newest: u64,
    },
    #[error("too many unfinished jobs (limit: {open}): wait for one to end or cancel one")]
    TooManyOpenJobs { open: usize },
    #[error("job {job} has already ended ({phase})")]
    JobOver { job: JobId, phase: PhaseName },
    #[error("job {job} is {phase}: wait for it to end, or cancel it with `convoy cancel {job}`")]
    JobNotOver { job: JobId, phase: PhaseName },
    #[error("job {job} was removed: submit its spec again to train it from the start")]
    JobRemoved { job: JobId },
    #[error("a command runs with a fixed number of workers, and can't be resized; {PORTING_HINT}")]
    CommandNotResizable,
    #[error("job {job} can't be paused, because it was not submitted with --resumable")]
    CommandNotResumable { job: JobId },
    #[error("{user} may only use priorities up to {max}: ask an admin to run `convoy limit set`")]
    PriorityNotAllowed { user: UserName, max: Priority },
    #[error("job {job} is {phase}, not {wanted}")]
    WrongPhase {
        job: JobId,
        phase: PhaseName,
        wanted: PhaseName,
    },

    #[error(
        "job {job} has {workers}: pause or cancel it before restarting it from step 0", workers = count_workers(*workers)
    )]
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
        "job {job} has {annotations} annotations (the limit is {MAX_ANNOTATIONS}): remove one first"
    )]
    TooManyAnnotations { job: JobId, annotations: usize },

    #[error("this feature needs cluster version {needed} (current version: {committed})")]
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
        "coordinator {replica} (build {build}) supports cluster version {supports}, not {needed}: upgrade it first"
    )]
    ReplicaTooOld {
        replica: ReplicaId,
        build: String,
        supports: ClusterVersion,
        needed: ClusterVersion,
    },
    #[error(
        "cannot add coordinator {replica}: the cluster already has {replicas} coordinators (the limit is {MAX_REPLICAS}); remove one first"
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
        "agent incarnation {given} of node {node} was replaced by {current}: two agents use this node id, or an old agent reconnected"
    )]
    AgentReplaced {
        node: NodeId,
        given: AgentIncarnation,
        current: AgentIncarnation,
    },
    #[error("worker {worker} of job {job} can't be replaced while it is still running")]
    #[serde(rename = "WorkerLives")]
    WorkerIsLive { job: JobId, worker: WorkerId },
    #[error("the agent of node {node} is still connected: drain the node and stop its agent first")]
    #[serde(rename = "NodeIsHeard")]
    NodeIsAlive { node: NodeId },
    #[error(
        "node {node} is lost, but still has {workers} to evict: try again in a few seconds", workers = count_workers(*workers)
    )]
    NodeHasWorkers { node: NodeId, workers: usize },
    #[error(
        "node {node} has the only copy of {copies}: start its agent and run `convoy drain {node} --wait`, or accept the loss with `convoy forget {node} --force`"
    )]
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

    #[error("{given} is stale: the current incarnation of that worker is {current}")]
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

    #[error("generation {given} of job {job} is not the current one, {current}")]
    StaleGeneration {
        job: JobId,
        given: Generation,
        current: Generation,
    },
    #[error("generation {generation} of job {job} was formed by attempt {formed}, not {given}")]
    WrongAttempt {
        job: JobId,
        generation: Generation,
        given: Attempt,
        formed: Attempt,
    },
    #[error("{worker} is not a member of generation {generation}")]
    NotAMember {
        worker: WorkerRef,
        generation: Generation,
    },
    #[error("attempt {given} of job {job} is not newer than attempt {newest}")]
    StaleAttempt {
        job: JobId,
        given: Attempt,
        newest: Attempt,
    },
    #[error("generation {planned} of job {job} is already committed and has not started yet")]
    PlannedAlready { job: JobId, planned: Generation },
    #[error("wrong number of workers for job {job}: expected {wanted}, got {given}")]
    WrongMemberCount {
        job: JobId,
        given: usize,
        wanted: u32,
    },
    #[error("{worker} is at index {index} with rank {rank}: members must be ordered by rank")]
    RanksOutOfOrder {
        worker: WorkerRef,
        #[serde(rename = "place")]
        index: usize,
        rank: Rank,
    },
    #[error("{worker} is listed as a member twice")]
    MemberNamedTwice { worker: WorkerRef },
    #[error("data shard {shard} of {data_shards} must have exactly one owner (got {owners})")]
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
    #[error("numerics self-test mismatch in job {job}: expected checksum {pinned}, got {given}")]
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
    #[error("the checkpoint of step {step} is the newest of job {job}, which is always kept")]
    NewestCheckpoint { job: JobId, step: StepIndex },
    #[error(
        "workers disagree on the epoch that ended after step {step}: one reported {} samples with checksum {:016x}, another {} with {:016x}", given.samples,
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
        "the checkpoint after step {step} must have one slice per rank, but rank {rank} has {slices} (total slices: {given}, workers in generation {generation}: {members})"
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
        "ranks {first} and {other} differ in the SHA-256 of the weights after step {step}: {first_digest} and {other_digest}"
    )]
    WeightsDiffer {
        step: StepIndex,
        first: Rank,
        first_digest: Digest,
        other: Rank,
        other_digest: Digest,
    },
    #[error(
        "a checkpoint after step {step} needs identical copies on at least two nodes, which these nodes don't have: {}",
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
    #[error("there is no checkpoint of generation {generation} after step {step}; step of the newest checkpoint: {}", step_or_none(*.newest))]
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
    #[error(
        "job {job} can't finish: the manifest of the checkpoint after step {step} is not written"
    )]
    ManifestMissing { job: JobId, step: StepIndex },
    #[error("job {job} can't finish with the evaluation after step {}: its last one is after step {}", step_or_none(*.given), step_or_none(*.last))]
    NotTheLastEvaluation {
        job: JobId,
        given: Option<StepIndex>,
        last: Option<StepIndex>,
    },
}
