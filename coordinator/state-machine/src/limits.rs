//! Size limits of the replicated state. Limits on messages are in `convoy_common::limits`.
//!
//! Old journals must replay unchanged, so changing a limit needs a new cluster version.

use convoy_common::limits::MAX_MESSAGE_BYTES;
pub use convoy_common::limits::{MAX_EVALUATIONS, MAX_LABELS};

/// Jobs that have not ended. The number is limited because every scheduler pass visits all of them.
pub const MAX_OPEN_JOBS: usize = 20_000;
/// [`MAX_OPEN_JOBS`] before cluster version 5.
pub const MAX_OPEN_JOBS_BEFORE_LONG_QUEUE: usize = 1_000;

/// The size of all open jobs in a snapshot, beyond which no job is accepted. Every coordinator also
/// holds them in memory.
pub const MAX_OPEN_BYTES: u64 = 500_000_000;

/// The part of the limits on open jobs and their bytes that only admins may use.
pub const ADMIN_RESERVE_PERCENT: u64 = 5;
/// A member may use this much of what the others have left, so that some always stays free.
pub const MEMBER_SHARE_PERCENT: u64 = 80;

/// Beyond this, an ended job without worker processes is dropped. Its lasting results are stored
/// with its checkpoints.
pub const MAX_ENDED_JOBS: usize = 10_000;
/// Like [`MAX_ENDED_JOBS`], for the size of all ended jobs in a snapshot.
pub const MAX_ENDED_BYTES: u64 = 800_000_000;

/// Clients whose last result is stored for deduplication. The least recently seen is evicted first.
pub const MAX_CLIENTS: usize = 10_000;

/// The length of a client id. It is enough for a random number, or a host name with a suffix.
pub const MAX_CLIENT_ID_BYTES: usize = 128;

/// Nodes in the cluster. At this limit, each new node displaces a lost node without workers.
pub const MAX_NODES: usize = 20_000;

/// See [`MAX_LABELS`].
pub const MAX_LABEL_KEY_BYTES: usize = 64;
/// See [`MAX_LABELS`]; 500 nodes with all of their labels fit into one message.
pub const MAX_LABEL_VALUE_BYTES: usize = 128;

/// Per job. Annotations are notes from users and tools, not a data store.
pub const MAX_ANNOTATIONS: usize = 64;
/// See [`MAX_ANNOTATIONS`].
pub const MAX_ANNOTATION_KEY_BYTES: usize = 128;
/// See [`MAX_ANNOTATIONS`].
pub const MAX_ANNOTATION_VALUE_BYTES: usize = 4 << 10;

/// Coordinators, including non-voting learners. This leaves room for five voters and a replacement
/// for each.
pub const MAX_REPLICAS: usize = 16;

/// The length of a `host:port` address. A host name has at most 253 bytes.
pub const MAX_ADDRESS_BYTES: usize = 300;

/// The length of a build's name.
pub const MAX_BUILD_BYTES: usize = 128;

/// The length of a reason: one sentence plus the last log lines of a crashed worker. Longer reasons
/// are truncated.
pub const MAX_REASON_BYTES: usize = 16 << 10;

/// Linux's `PATH_MAX`. Longer paths are truncated.
pub const MAX_PATH_BYTES: usize = 4 << 10;

/// The length of a reason in the job list, so that one message holds hundreds of jobs. Longer
/// reasons are truncated.
pub const MAX_SUMMARY_REASON_BYTES: usize = 400;
/// Warnings of a job or node in a list, so that a page fits into a message.
pub const MAX_SUMMARY_WARNINGS: usize = 3;

/// The length of the description of a worker's numerics: versions, instruction set, threads and
/// formats.
pub const MAX_CLASS_BYTES: usize = 256;

/// The length of the reason for excluding a node. It is enough for two numerics descriptions and a
/// hint. Longer reasons are truncated.
pub const MAX_EXCLUSION_REASON_BYTES: usize = 1 << 10;

/// Nodes that one job excludes. Beyond this, the oldest excluded node may be tried again.
pub const MAX_EXCLUDED_NODES: usize = 64;

/// Nodes per job that are remembered to be of its hardware kind. Beyond this, the oldest is
/// dropped.
pub const MAX_KNOWN_NODES: usize = 64;

/// Steps per job for which only some members have reported a value to compare. Reports arrive in
/// order, so few are in flight.
pub const MAX_OPEN_POLLS: usize = 8;

/// Replaced agent processes that are remembered per node, so that they are rejected if they
/// reconnect.
pub const MAX_RETIRED_AGENTS: usize = 16;

/// The number of a job's recent generations (successive sets of workers) whose member lists are
/// stored. Reports about older ones are rejected.
pub const MAX_MEMBERSHIPS: usize = 64;

/// The total length of the node lists of a job's generations: 64 nodes through 256 generations.
pub const MAX_GENERATION_NODES: usize = 16_384;

/// A job fails after this many crashes at the same step.
pub const MAX_CRASHES: usize = 3;

/// A job fails after this many generations lose a member without progress. Well above what unlucky
/// spot preemptions do to a healthy job.
pub const MAX_MEMBER_LOSSES: u32 = 10;

/// Like [`MAX_MEMBER_LOSSES`], for out-of-memory exits. One or two of them may be another process's
/// fault.
pub const MAX_OUT_OF_MEMORY_LOSSES: u32 = 3;

/// The description of the last member loss. Longer ones are truncated.
pub const MAX_LOSS_DESCRIPTION_BYTES: usize = 1 << 10;

/// Checkpoint records per job. Older checkpoints stay on disk, each with its own manifest.
pub const MAX_CHECKPOINTS: usize = 32;

/// Each retained checkpoint should be on this many nodes that are neither lost nor draining.
pub const COPIES: usize = 2;

/// Records per job of the nodes whose files a drain has copied. Beyond this, the oldest is dropped.
pub const MAX_FILE_COPIES: usize = 1_024;

/// Incomplete checkpoints per job: one is being written, and the next may start meanwhile.
pub const MAX_CHECKPOINTS_IN_FLIGHT: usize = 2;

/// Failure reports stored per job. The first ones matter; later ones are consequences.
pub const MAX_EVIDENCE: usize = 1_000;

/// The length of the event log. It is enough for the events of a few hundred jobs.
pub const MAX_EVENTS: usize = 10_000;
/// Longer event messages are truncated.
pub const MAX_EVENT_BYTES: usize = 300;
/// Metrics stored in an evaluation's event. More long names would not fit in its message.
pub const MAX_EVENT_METRICS: usize = 4;

/// Replaced processes that a job remembers for their logs. A job in a crash loop has many more.
pub const MAX_REPLACED_WORKERS: usize = 64;

/// Points in a job's training curve; more than a chart can show.
pub const MAX_CURVE_POINTS: usize = 240;
/// Points in an ended job's curve. All stored curves together take about 20 MB.
pub const MAX_ENDED_CURVE_POINTS: usize = 120;
/// Points in all curves of an ended job's logged values, which then take about twice the space of
/// its main curve.
pub const MAX_ENDED_VALUE_POINTS: usize = 800;

/// An encoded command or result holds at most the content of one message.
pub const MAX_COMMAND_BYTES: usize = MAX_MESSAGE_BYTES;

/// A larger snapshot is treated as corrupt. A state at all the limits above fits, which
/// `tests/storage.rs` checks.
pub const MAX_SNAPSHOT_BYTES: u64 = 4 << 30;
