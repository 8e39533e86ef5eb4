//! What each cluster version has added. Each feature has one constant, which all its gates use.
//!
//! **Invariant:** versions 1 to 8 are released and frozen. A new command, field or event, or a new
//! effect of a command, is a feature of version 9. `tests/golden/released.rs` checks that the
//! released versions accept no new command; no test can check it for effects.

use crate::version::ClusterVersion;

/// The features of version 2, which is frozen.
impl ClusterVersion {
    /// Jobs survive the loss of workers, which are evicted and replaced in a new generation.
    pub(crate) const ELASTIC_JOBS: Self = Self(2);
    /// Generations record their numerics class, and jobs exclude nodes.
    pub(crate) const NUMERICS_CLASSES: Self = Self(2);
    /// Jobs record the step up to which their members were verified to be identical.
    pub(crate) const VERIFIED_STEPS: Self = Self(2);
    /// A generation can be committed while its predecessor trains.
    pub(crate) const PLANNED_GENERATIONS: Self = Self(2);
    /// Nodes can be drained, and agents announce that they leave.
    pub(crate) const DRAINS: Self = Self(2);
    /// Checkpoints are released and deleted.
    pub(crate) const CHECKPOINT_RETENTION: Self = Self(2);
    /// Nodes without a shared folder each write a copy of a checkpoint.
    pub(crate) const LOCAL_CHECKPOINTS: Self = Self(2);
    /// Progress reports say how the time was spent.
    pub(crate) const GOODPUT: Self = Self(2);
    /// The ledger keeps a summary of the epochs whose evaluations were dropped.
    pub(crate) const COMPACTED_EPOCHS: Self = Self(2);
}

/// The features of version 3, which is frozen.
impl ClusterVersion {
    /// Events, job timestamps and training curves are recorded.
    pub(crate) const EVENTS: Self = Self(3);
}

/// The features of version 4, which is frozen.
impl ClusterVersion {
    /// Jobs can be paused and resumed.
    pub(crate) const PAUSES: Self = Self(4);
    /// Checkpoints record the nodes that hold them, and agents copy them to other nodes.
    pub(crate) const CHECKPOINT_COPIES: Self = Self(4);
    /// A node's offer has an address for copies and withheld slots, and can change in a session.
    pub(crate) const OFFER_UPDATES: Self = Self(4);
    /// Lost nodes can be removed.
    pub(crate) const NODE_REMOVAL: Self = Self(4);
    /// Jobs record results by class.
    pub(crate) const CLASS_RESULTS: Self = Self(4);
    /// Evaluations have a validation split, custom metrics and a score, and may lack an accuracy.
    pub(crate) const CUSTOM_METRICS: Self = Self(4);
    /// Events are stored as facts instead of text.
    pub(crate) const STRUCTURED_EVENTS: Self = Self(4);
    /// Ended jobs are counted by outcome.
    pub(crate) const OUTCOME_COUNTS: Self = Self(4);
}

/// The features of version 5, which is frozen.
impl ClusterVersion {
    /// Jobs pin their inputs, which clients can upload.
    pub(crate) const PINNED_INPUTS: Self = Self(5);
    /// A job can begin with the state of another job.
    pub(crate) const FORKS: Self = Self(5);
    /// A worker can take several slots.
    pub(crate) const STAGES: Self = Self(5);
    /// Jobs record the kinds of nodes, and move to another kind.
    pub(crate) const HARDWARE_MOVES: Self = Self(5);
    /// A numerics class says whether it is that of a GPU.
    pub(crate) const GPU_NUMERICS: Self = Self(5);
    /// Exit reports have a typed cause.
    pub(crate) const EXIT_CAUSES: Self = Self(5);
    /// Jobs count the members that they lose without progress.
    pub(crate) const CRASH_LOOPS: Self = Self(5);
    /// Jobs can be removed.
    pub(crate) const JOB_REMOVAL: Self = Self(5);
    /// After a recovery from a backup, jobs adopt newer checkpoints.
    pub(crate) const BACKUP_RECOVERY: Self = Self(5);
    /// The cluster has users, jobs have owners, and nodes have certificates.
    pub(crate) const ACCOUNTS: Self = Self(5);
    /// Jobs have priorities and measured rates, and are resized and preempted. Users have quotas.
    pub(crate) const SCHEDULING: Self = Self(5);
    /// The limit on open jobs is higher.
    pub(crate) const LONG_QUEUE: Self = Self(5);
    /// A paused job gets no slots, and a resumed one returns to the queue.
    pub(crate) const QUEUE_AFTER_PAUSE: Self = Self(5);
    /// Jobs record how long they were paused or preempted.
    pub(crate) const IDLE_TIME: Self = Self(5);
    /// Evaluations name the metric that ranks them, and count skipped samples.
    pub(crate) const RANKED_EVALUATIONS: Self = Self(5);
    /// The limits on evaluations and checkpoints don't drop the best ones.
    pub(crate) const BEST_RESULTS: Self = Self(5);
    /// The event of an evaluation has its first metrics.
    pub(crate) const EVENT_METRICS: Self = Self(5);
    /// A copy of a checkpoint records whether it is in a shared folder.
    pub(crate) const SHARED_COPIES: Self = Self(5);
}

/// The features of version 6, which is frozen. It was released in commit f4179da.
impl ClusterVersion {
    /// Copies of checkpoints are verified, and their loss is recorded.
    pub(crate) const COPY_VERIFICATION: Self = Self(6);
    /// The upgrade to this version records the holders that old checkpoints lack.
    pub(crate) const HOLDER_BACKFILL: Self = Self(6);
    /// Removing a node guards the last copies of checkpoints, and records their loss.
    pub(crate) const GUARDED_NODE_REMOVAL: Self = Self(6);
    /// Jobs keep checkpoints in buckets.
    pub(crate) const BUCKETS: Self = Self(6);
    /// A job is queued again after a start on a bad node.
    pub(crate) const QUEUE_AFTER_BAD_START: Self = Self(6);
    /// Jobs have spares.
    pub(crate) const SPARES: Self = Self(6);
    /// Slow workers are recorded and replaced.
    pub(crate) const STRAGGLERS: Self = Self(6);
    /// Jobs record that they shrank below their requested minimum.
    pub(crate) const SHRINK_BELOW_MINIMUM: Self = Self(6);
    /// Generations record the nodes of their members.
    pub(crate) const GENERATION_NODES: Self = Self(6);
    /// Crashes within one generation don't suffice to fail a job.
    pub(crate) const SIMULTANEOUS_CRASHES: Self = Self(6);
    /// A worker over its node's limits fails its job.
    pub(crate) const WORKER_LIMITS: Self = Self(6);
    /// Steps whose results are not finite are recorded.
    pub(crate) const NOT_FINITE_STEPS: Self = Self(6);
    /// A quota ends when its user is revoked.
    pub(crate) const QUOTA_REVOCATION: Self = Self(6);
    /// A node whose certificate is revoked is marked as lost.
    pub(crate) const REVOKED_NODES: Self = Self(6);
    /// The certificate authority can be rotated.
    pub(crate) const AUTHORITY_ROTATION: Self = Self(6);
    /// Webhooks have cursors.
    pub(crate) const WEBHOOKS: Self = Self(6);
    /// Long waits in the queue are events.
    pub(crate) const LONG_WAITS: Self = Self(6);
}

/// The features of version 7, which is frozen. It was released in commit ef832ff.
impl ClusterVersion {
    /// A worker that is lost with its node before it joins has not failed to start.
    pub(crate) const INTERRUPTED_STARTS: Self = Self(7);
    /// Jobs record where drains have copied their loss files and output files.
    pub(crate) const FILE_COPIES: Self = Self(7);
    /// Stalls of jobs are events.
    pub(crate) const STALL_EVENTS: Self = Self(7);
    /// The numerics class of a script lists its code.
    pub(crate) const SCRIPT_FINGERPRINTS: Self = Self(7);
    /// Nodes record the faults of their hardware, which are events.
    pub(crate) const NODE_FAULTS: Self = Self(7);
    /// An agent can have a worker replaced between two steps.
    pub(crate) const WORKER_RESTARTS: Self = Self(7);
    /// Jobs record the values that their scripts log.
    pub(crate) const LOGGED_VALUES: Self = Self(7);
    /// A job that continues another from a bucket can take over its inputs.
    pub(crate) const INHERITED_INPUTS: Self = Self(7);
    /// A job can be a command, which has no steps.
    pub(crate) const COMMAND_JOBS: Self = Self(7);
    /// Jobs have time limits, and users have limits on slots and priorities.
    pub(crate) const LIMITS: Self = Self(7);
    /// The slot time of users and jobs is recorded, and counts in fair shares.
    pub(crate) const USAGE_HISTORY: Self = Self(7);
}

/// The features of version 8, which is frozen. It was released in commit a53e51e.
impl ClusterVersion {
    /// A command whose workers did not start can return to the queue, even if it is not resumable.
    pub(crate) const REQUEUED_COMMANDS: Self = Self(8);
    /// Jobs record their size. Users have limits on open jobs and on their bytes, and ended jobs
    /// are also dropped by size.
    pub(crate) const STORAGE_LIMITS: Self = Self(8);
    /// Commands record in which run each worker last started.
    pub(crate) const PAST_RUNS: Self = Self(8);
    /// A command's success counts even if it is reported after the job was queued again.
    pub(crate) const LATE_SUCCESSES: Self = Self(8);
    /// The exit reports of workers whose agent restarted name no incarnations.
    pub(crate) const AGENT_RESTART_TEXT: Self = Self(8);
    /// Jobs record how often they have hung.
    pub(crate) const HANG_COUNTS: Self = Self(8);
    /// A change of a node's usable slots is an event of its own.
    pub(crate) const SLOT_EVENTS: Self = Self(8);
    /// A failed job records its diagnostic beside the text of its reason.
    pub(crate) const FAILURE_DIAGNOSTICS: Self = Self(8);
    /// A script can have a `python.edition`.
    pub(crate) const EDITIONS: Self = Self(8);
    /// A fork can have other batches than its parent.
    pub(crate) const BATCH_CHANGES: Self = Self(8);
    /// Jobs can learn their timeouts, and commands can be watched.
    pub(crate) const LEARNED_TIMEOUTS: Self = Self(8);
    /// Jobs and the usage history record lost time by cause.
    pub(crate) const LOST_TIME: Self = Self(8);
}

/// The features of version 9, which is not released.
impl ClusterVersion {
    /// The version rises whatever the coordinators have recorded: all of them speak one protocol.
    pub(crate) const ONE_PROTOCOL: Self = Self(9);
    /// One worker can commit a whole checkpoint alone.
    pub(crate) const SINGLE_COPIES: Self = Self(9);
    /// The leader records a job's curves, and thinning them keeps their extremes.
    pub(crate) const RECORDED_CURVES: Self = Self(9);
    /// Jobs remember the processes that were replaced, whose logs can then be read.
    pub(crate) const REPLACED_WORKERS: Self = Self(9);
    /// An unusable disk is an exit cause.
    pub(crate) const DISK_EXITS: Self = Self(9);
    /// Uploads, recoveries, changed code and the workers of a stopped run have fields beside their
    /// text.
    pub(crate) const TYPED_FIELDS: Self = Self(9);
}
