//! The cluster version gates new commands, so that replicas can't diverge during a rolling upgrade.
//!
//! Replicas of different builds apply the same log. All of them reject a new or changed command
//! until its cluster version is committed, which requires that every replica supports that version.
//!
//! Each feature has one constant, and every check for that feature uses it. Search for the constant
//! to find them.
//!
//! **Invariant:** versions 1 to 8 are released and frozen. A new command, field or event, or a new
//! effect of a command, is a feature of version 9. `tests/golden/released.rs` checks that the
//! released versions accept no new command; no test can check it for effects.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of commands and their semantics. Each version includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The version of a new cluster.
    pub const FIRST: Self = Self(1);

    /// The newest version that this build supports.
    pub const NEWEST: Self = Self(9);
}

/// The features of version 2, which is frozen.
impl ClusterVersion {
    /// Jobs survive the loss of workers, which are evicted and replaced in a new generation.
    pub const ELASTIC_JOBS: Self = Self(2);
    /// Generations record their numerics class, and jobs exclude nodes.
    pub const NUMERICS_CLASSES: Self = Self(2);
    /// Jobs record the step up to which their members were verified to be identical.
    pub const VERIFIED_STEPS: Self = Self(2);
    /// A generation can be committed while its predecessor trains.
    pub const PLANNED_GENERATIONS: Self = Self(2);
    /// Nodes can be drained, and agents announce that they leave.
    pub const DRAINS: Self = Self(2);
    /// Checkpoints are released and deleted.
    pub const CHECKPOINT_RETENTION: Self = Self(2);
    /// Nodes without a shared folder each write a copy of a checkpoint.
    pub const LOCAL_CHECKPOINTS: Self = Self(2);
    /// Progress reports say how the time was spent.
    pub const GOODPUT: Self = Self(2);
    /// The ledger keeps a summary of the epochs whose evaluations were dropped.
    pub const COMPACTED_EPOCHS: Self = Self(2);
}

/// The features of version 3, which is frozen.
impl ClusterVersion {
    /// Events, job timestamps and training curves are recorded.
    pub const EVENTS: Self = Self(3);
}

/// The features of version 4, which is frozen.
impl ClusterVersion {
    /// Jobs can be paused and resumed.
    pub const PAUSES: Self = Self(4);
    /// Checkpoints record the nodes that hold them, and agents copy them to other nodes.
    pub const CHECKPOINT_COPIES: Self = Self(4);
    /// A node's offer has an address for copies and withheld slots, and can change in a session.
    pub const OFFER_UPDATES: Self = Self(4);
    /// Lost nodes can be removed.
    pub const NODE_REMOVAL: Self = Self(4);
    /// Jobs record results by class.
    pub const CLASS_RESULTS: Self = Self(4);
    /// Evaluations have a validation split, custom metrics and a score, and may lack an accuracy.
    pub const CUSTOM_METRICS: Self = Self(4);
    /// Events are stored as facts instead of text.
    pub const STRUCTURED_EVENTS: Self = Self(4);
    /// Ended jobs are counted by outcome.
    pub const OUTCOME_COUNTS: Self = Self(4);
}

/// The features of version 5, which is frozen.
impl ClusterVersion {
    /// Jobs pin their inputs, which clients can upload.
    pub const PINNED_INPUTS: Self = Self(5);
    /// A job can begin with the state of another job.
    pub const FORKS: Self = Self(5);
    /// A worker can take several slots.
    pub const STAGES: Self = Self(5);
    /// Jobs record the kinds of nodes, and move to another kind.
    pub const HARDWARE_MOVES: Self = Self(5);
    /// A numerics class says whether it is that of a GPU.
    pub const GPU_NUMERICS: Self = Self(5);
    /// Exit reports have a typed cause.
    pub const EXIT_CAUSES: Self = Self(5);
    /// Jobs count the members that they lose without progress.
    pub const CRASH_LOOPS: Self = Self(5);
    /// Jobs can be removed.
    pub const JOB_REMOVAL: Self = Self(5);
    /// After a recovery from a backup, jobs adopt newer checkpoints.
    pub const BACKUP_RECOVERY: Self = Self(5);
    /// The cluster has users, jobs have owners, and nodes have certificates.
    pub const ACCOUNTS: Self = Self(5);
    /// Jobs have priorities and measured rates, and are resized and preempted. Users have quotas.
    pub const SCHEDULING: Self = Self(5);
    /// The limit on open jobs is higher.
    pub const LONG_QUEUE: Self = Self(5);
    /// A paused job gets no slots, and a resumed one returns to the queue.
    pub const QUEUE_AFTER_PAUSE: Self = Self(5);
    /// Jobs record how long they were paused or preempted.
    pub const IDLE_TIME: Self = Self(5);
    /// Evaluations name the metric that ranks them, and count skipped samples.
    pub const RANKED_EVALUATIONS: Self = Self(5);
    /// The limits on evaluations and checkpoints don't drop the best ones.
    pub const BEST_RESULTS: Self = Self(5);
    /// The event of an evaluation has its first metrics.
    pub const EVENT_METRICS: Self = Self(5);
    /// A copy of a checkpoint records whether it is in a shared folder.
    pub const SHARED_COPIES: Self = Self(5);
}

/// The features of version 6, which is frozen. It was released in commit f4179da.
impl ClusterVersion {
    /// Copies of checkpoints are verified, and their loss is recorded.
    pub const COPY_VERIFICATION: Self = Self(6);
    /// The upgrade to this version records the holders that old checkpoints lack.
    pub const HOLDER_BACKFILL: Self = Self(6);
    /// Removing a node guards the last copies of checkpoints, and records their loss.
    pub const GUARDED_NODE_REMOVAL: Self = Self(6);
    /// Jobs keep checkpoints in buckets.
    pub const BUCKETS: Self = Self(6);
    /// A job is queued again after a start on a bad node.
    pub const QUEUE_AFTER_BAD_START: Self = Self(6);
    /// Jobs have spares.
    pub const SPARES: Self = Self(6);
    /// Slow workers are recorded and replaced.
    pub const STRAGGLERS: Self = Self(6);
    /// Jobs record that they shrank below their requested minimum.
    pub const SHRINK_BELOW_MINIMUM: Self = Self(6);
    /// Generations record the nodes of their members.
    pub const GENERATION_NODES: Self = Self(6);
    /// Crashes within one generation don't suffice to fail a job.
    pub const SIMULTANEOUS_CRASHES: Self = Self(6);
    /// A worker over its node's limits fails its job.
    pub const WORKER_LIMITS: Self = Self(6);
    /// Steps whose results are not finite are recorded.
    pub const NOT_FINITE_STEPS: Self = Self(6);
    /// A quota ends when its user is revoked.
    pub const QUOTA_REVOCATION: Self = Self(6);
    /// A node whose certificate is revoked is marked as lost.
    pub const REVOKED_NODES: Self = Self(6);
    /// The certificate authority can be rotated.
    pub const AUTHORITY_ROTATION: Self = Self(6);
    /// Webhooks have cursors.
    pub const WEBHOOKS: Self = Self(6);
    /// Long waits in the queue are events.
    pub const LONG_WAITS: Self = Self(6);
}

/// The features of version 7, which is frozen. It was released in commit ef832ff.
impl ClusterVersion {
    /// A worker that is lost with its node before it joins has not failed to start.
    pub const INTERRUPTED_STARTS: Self = Self(7);
    /// Jobs record where drains have copied their loss files and output files.
    pub const FILE_COPIES: Self = Self(7);
    /// Stalls of jobs are events.
    pub const STALL_EVENTS: Self = Self(7);
    /// The numerics class of a script lists its code.
    pub const SCRIPT_FINGERPRINTS: Self = Self(7);
    /// Nodes record the faults of their hardware, which are events.
    pub const NODE_FAULTS: Self = Self(7);
    /// An agent can have a worker replaced between two steps.
    pub const WORKER_RESTARTS: Self = Self(7);
    /// Jobs record the values that their scripts log.
    pub const LOGGED_VALUES: Self = Self(7);
    /// A job that continues another from a bucket can take over its inputs.
    pub const INHERITED_INPUTS: Self = Self(7);
    /// A job can be a command, which has no steps.
    pub const COMMAND_JOBS: Self = Self(7);
    /// Jobs have time limits, and users have limits on slots and priorities.
    pub const LIMITS: Self = Self(7);
    /// The slot time of users and jobs is recorded, and counts in fair shares.
    pub const USAGE_HISTORY: Self = Self(7);
}

/// The features of version 8, which is frozen. It was released in commit a53e51e.
impl ClusterVersion {
    /// A command whose workers did not start can return to the queue, even if it is not resumable.
    pub const REQUEUED_COMMANDS: Self = Self(8);
    /// A node's offer says whether its agent accepts large messages.
    pub const LARGE_AGENT_MESSAGES: Self = Self(8);
    /// Jobs record their size. Users have limits on open jobs and on their bytes, and ended jobs
    /// are also dropped by size.
    pub const STORAGE_LIMITS: Self = Self(8);
    /// Commands record in which run each worker last started.
    pub const PAST_RUNS: Self = Self(8);
    /// A command's success counts even if it is reported after the job was queued again.
    pub const LATE_SUCCESSES: Self = Self(8);
    /// The exit reports of workers whose agent restarted name no incarnations.
    pub const AGENT_RESTART_TEXT: Self = Self(8);
    /// Jobs record how often they have hung.
    pub const HANG_COUNTS: Self = Self(8);
    /// A change of a node's usable slots is an event of its own.
    pub const SLOT_EVENTS: Self = Self(8);
    /// A failed job records its diagnostic beside the text of its reason.
    pub const FAILURE_DIAGNOSTICS: Self = Self(8);
    /// A script can have a `python.edition`, and a node's offer names the newest that it knows.
    pub const EDITIONS: Self = Self(8);
    /// A fork can have other batches than its parent.
    pub const BATCH_CHANGES: Self = Self(8);
    /// Jobs can learn their timeouts, commands can be watched, and a node's offer says whether its
    /// agent knows that.
    pub const LEARNED_TIMEOUTS: Self = Self(8);
    /// Jobs and the usage history record lost time by cause.
    pub const LOST_TIME: Self = Self(8);
}

/// The features of version 9, which is not released.
impl ClusterVersion {
    /// The version rises whatever the coordinators have recorded: all of them speak one protocol.
    pub const ONE_PROTOCOL: Self = Self(9);
    /// One worker can commit a whole checkpoint alone.
    pub const SINGLE_COPIES: Self = Self(9);
    /// The leader records a job's curves, and thinning them keeps their extremes.
    pub const RECORDED_CURVES: Self = Self(9);
    /// Jobs remember the processes that were replaced, whose logs can then be read.
    pub const REPLACED_WORKERS: Self = Self(9);
    /// The loss files and output files of a job that has ended get a second copy.
    pub const SECOND_FILE_COPIES: Self = Self(9);
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The committed version is newer than this build. The replica would diverge if it continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at version {committed}, but this build only supports versions up to {known}: \
     start this coordinator with a newer build"
)]
pub struct BuildTooOld {
    pub committed: ClusterVersion,
    /// [`ClusterVersion::NEWEST`] of this build.
    pub known: ClusterVersion,
}

impl ClusterVersion {
    /// # Errors
    /// If this build does not support the version. The replica must then stop.
    pub fn check_known(self) -> Result<(), BuildTooOld> {
        let (committed, known) = (self, Self::NEWEST);
        if committed > known {
            return Err(BuildTooOld { committed, known });
        }
        Ok(())
    }
}
