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
    #[error("job {job} has no worker {worker}: it has {workers}")]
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
    #[error("the job requires {labels} labels, and a node has at most {MAX_LABELS}")]
    TooManyRequirements { labels: usize },
    #[error("job {job} changed before it could be resized: its size is {size}")]
    StaleResize { job: JobId, size: u32 },
    #[error("command {given} of client {client_id} is older than its last one, {newest}")]
    StaleSequence {
        client_id: String,
        given: u64,
        newest: u64,
    },
    #[error("{open} jobs are open, which is the limit: wait for one to end or cancel one")]
    TooManyOpenJobs { open: usize },
    #[error("job {job} has already ended ({phase})")]
    JobOver { job: JobId, phase: PhaseName },
    #[error("job {job} is {phase}: wait for it to end, or cancel it with `convoy cancel {job}`")]
    JobNotOver { job: JobId, phase: PhaseName },
    #[error("job {job} was removed: submit its spec again to train it from the start")]
    JobRemoved { job: JobId },
    #[error("a command runs with a fixed number of workers, and can't be resized; {PORTING_HINT}")]
    CommandNotResizable,
    #[error("job {job} would lose its work: only a command with --resumable can be paused")]
    CommandNotResumable { job: JobId },
    #[error("{user} may use priorities up to {max}: ask an admin to run `convoy limit set`")]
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

    #[error("{field} has {bytes} bytes, not {min} to {max}")]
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
        "job {job} has {annotations} annotations, the limit is {MAX_ANNOTATIONS}: remove one first"
    )]
    TooManyAnnotations { job: JobId, annotations: usize },

    #[error("this needs cluster version {needed}, and {committed} is committed")]
    ClusterVersionNeeded {
        needed: ClusterVersion,
        committed: ClusterVersion,
    },
    #[error("cluster version {given} is lower than the committed one, {committed}")]
    ClusterVersionLower {
        given: ClusterVersion,
        committed: ClusterVersion,
    },
    #[error("cluster version {given} is unknown to this build, which knows {known} at most")]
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
        "{replicas} coordinators are known, the limit is {MAX_REPLICAS}: remove one before coordinator {replica} is added"
    )]
    TooManyReplicas { replica: ReplicaId, replicas: usize },

    #[error("node {node} has {labels} labels, the limit is {MAX_LABELS}")]
    TooManyLabels { node: NodeId, labels: usize },
    #[error(
        "{nodes} nodes are known and each is alive or has workers, the limit is {MAX_NODES}: node {node} can't be added"
    )]
    TooManyNodes { node: NodeId, nodes: usize },
    #[error("node {node} offers {slots} slots, not 1 to {max}")]
    SlotsOutOfRange {
        node: NodeId,
        slots: u32,
        #[serde(rename = "most")]
        max: u32,
    },
    #[error(
        "agent incarnation {given} of node {node} was replaced by {current}: two agents use this node id, or an old one came back"
    )]
    AgentReplaced {
        node: NodeId,
        given: AgentIncarnation,
        current: AgentIncarnation,
    },
    #[error("worker {worker} of job {job} is not gone: it can't be replaced")]
    #[serde(rename = "WorkerLives")]
    WorkerIsLive { job: JobId, worker: WorkerId },
    #[error("the agent of node {node} is still connected: drain the node and stop its agent first")]
    #[serde(rename = "NodeIsHeard")]
    NodeIsAlive { node: NodeId },
    #[error(
        "{workers} of node {node} were not evicted yet, though its agent is lost: try again in a few seconds", workers = count_workers(*workers)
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

    #[error("job {job} avoids node {node}: {reason}")]
    #[serde(rename = "NodeIsBarred")]
    NodeIsExcluded {
        job: JobId,
        node: NodeId,
        reason: String,
    },

    #[error("{given} slots were given to job {job}, it wants {wanted}")]
    WrongSlotCount {
        job: JobId,
        given: usize,
        wanted: u32,
    },
    #[error("node {node} has no slot {slot}: it has {slots}")]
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
    #[error("slot {slot} of node {node} is named twice")]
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
    #[error(
        "attempt {given} did not form generation {generation} of job {job}: attempt {formed} did"
    )]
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
    #[error("{given} members were given for job {job}, it wants {wanted}")]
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
    #[error("{worker} is named as a member twice")]
    MemberNamedTwice { worker: WorkerRef },
    #[error("data shard {shard} of {data_shards} has {owners} owners, not 1")]
    ShardsDoNotTile {
        shard: ShardIndex,
        data_shards: u32,
        owners: usize,
    },
    #[error(
        "a generation of job {job} can't start at step {given}, before its parent's start {parent_start}"
    )]
    StartBeforeParent {
        job: JobId,
        given: StepIndex,
        parent_start: StepIndex,
    },
    #[error("job {job} trains on {pinned}, not on {given}")]
    DatasetDiffers {
        job: JobId,
        given: DatasetFingerprint,
        pinned: DatasetFingerprint,
    },
    #[error("workers of job {job} must have the canary digest {pinned}, not {given}")]
    NumericsDiffer {
        job: JobId,
        given: Digest,
        pinned: Digest,
    },
    #[error("generation {generation} of job {job} has not started")]
    NotStarted { job: JobId, generation: Generation },

    #[error(
        "the evaluation after step {step} looked at {given} samples, the test split has {expected}"
    )]
    EvaluationIncomplete {
        step: StepIndex,
        given: u64,
        expected: u64,
    },
    #[error("the evaluation after step {step} has {correct} correct samples out of {samples}")]
    EvaluationImpossible {
        step: StepIndex,
        correct: u64,
        samples: u64,
    },
    #[error(
        "the evaluation after step {step} counted {given} correct samples, the one recorded first {recorded}"
    )]
    EvaluationDiffers {
        step: StepIndex,
        given: u64,
        recorded: u64,
    },
    #[error("the checkpoint of step {step} is the newest of job {job}, which is always kept")]
    NewestCheckpoint { job: JobId, step: StepIndex },
    #[error(
        "the epoch that ended after step {step} took {} samples with hash sum {:016x}, another worker reported {} with {:016x}", given.samples,
        given.hash_sum, recorded.samples, recorded.hash_sum
    )]
    EpochDiffers {
        step: StepIndex,
        given: EpochSums,
        recorded: EpochSums,
    },
    #[error("the evaluation after step {given} comes after the one after step {newest}")]
    EvaluationTooLate { given: StepIndex, newest: StepIndex },

    #[error("a checkpoint after step {step} does not belong to generation {generation}: it starts at step {start} and reaches {}", describe_end(*.end))]
    CheckpointOutside {
        step: StepIndex,
        generation: Generation,
        start: StepIndex,
        end: Option<StepIndex>,
    },
    #[error(
        "the checkpoint after step {step} has {given} slices, generation {generation} has {members} members: rank {rank} has {slices}, not 1"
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
    #[error("a checkpoint after step {step} is committed with weights {committed}, not {given}")]
    CheckpointDiffers {
        step: StepIndex,
        given: Digest,
        committed: Digest,
    },
    #[error("there is no checkpoint of generation {generation} after step {step}; the newest is after step {}", step_or_none(*.newest))]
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
