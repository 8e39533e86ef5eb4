//! Limits on what the state may hold, each with its reason. Limits on messages are in `convoy_common::limits`.
//!
//! Replicas of two builds must decide alike: a limit that is changed takes effect with a new cluster version.

use convoy_common::limits::MAX_MESSAGE_BYTES;
pub use convoy_common::limits::{MAX_EVALUATIONS, MAX_LABELS};

/// Jobs that are not over: each plan of the scheduler looks at all of them.
pub const MAX_OPEN_JOBS: usize = 20_000;
/// The same before cluster version 5.
pub const MAX_OPEN_JOBS_BEFORE_PORTABLE: usize = 1_000;

/// Jobs that are over and still remembered; beyond, the oldest one without a worker's process is forgotten. What matters
/// of them for longer lies beside their checkpoints.
pub const MAX_ENDED_JOBS: usize = 10_000;

/// Clients whose last command is remembered. The one that has been quiet for longest is forgotten first.
pub const MAX_CLIENTS: usize = 10_000;

/// A client's name for itself: a random number or a host's name and something more.
pub const MAX_CLIENT_ID_BYTES: usize = 128;

/// Machines; beyond, a lost one without workers is forgotten for each new one.
pub const MAX_NODES: usize = 20_000;

/// See [`MAX_LABELS`].
pub const MAX_LABEL_KEY_BYTES: usize = 64;
/// See [`MAX_LABELS`]; 500 nodes with all of their labels fit into one message.
pub const MAX_LABEL_VALUE_BYTES: usize = 128;

/// Annotations of one job: notes of people and tools, no store for data.
pub const MAX_ANNOTATIONS: usize = 64;
/// See [`MAX_ANNOTATIONS`].
pub const MAX_ANNOTATION_KEY_BYTES: usize = 128;
/// See [`MAX_ANNOTATIONS`].
pub const MAX_ANNOTATION_VALUE_BYTES: usize = 4 << 10;

/// Coordinators, learners included: five vote, and each of them may be in the middle of its replacement.
pub const MAX_REPLICAS: usize = 16;

/// A host name has at most 253 bytes, and a port follows.
pub const MAX_ADDRESS_BYTES: usize = 300;

/// How a build names itself.
pub const MAX_BUILD_BYTES: usize = 128;

/// A reason: one sentence, and for a dead worker the last lines of its log. Longer ones are cut.
pub const MAX_REASON_BYTES: usize = 16 << 10;

/// A path on a node: Linux knows none that is longer. Longer ones are cut.
pub const MAX_PATH_BYTES: usize = 4 << 10;

/// The reason in a summary, of which one message holds hundreds. Longer ones are cut.
pub const MAX_SUMMARY_REASON_BYTES: usize = 400;
/// Warnings of a job or node in a list, so that a page fits into a message.
pub const MAX_SUMMARY_WARNINGS: usize = 3;

/// What decides about the bits of a worker's results, in words: versions, instruction set, threads, formats.
pub const MAX_CLASS_BYTES: usize = 256;

/// Why a job does without a machine: both classes of numerics in words, and what to do. Longer reasons are cut.
pub const MAX_BARRED_REASON_BYTES: usize = 1 << 10;

/// Machines that one job does without; beyond, the oldest one may be tried again.
pub const MAX_BARRED_NODES: usize = 64;

/// Nodes of one job that are remembered to be of its kind; beyond, the oldest one is forgotten.
pub const MAX_KNOWN_NODES: usize = 64;

/// Steps of one job of which some members have said something that is compared, and others have not: they are said in order, a few
/// are on their way.
pub const MAX_OPEN_POLLS: usize = 8;

/// Lives of a node's agent that are remembered as replaced, so that an old agent that comes back is told so.
pub const MAX_RETIRED_AGENTS: usize = 16;

/// Newest generations of a job of which the members are kept. Who speaks about an older one is not listened to.
pub const MAX_MEMBERSHIPS: usize = 64;

/// Crashes of a job at one step that are counted: with so many it fails.
pub const MAX_CRASHES: usize = 3;

/// Generations that lose a member without new progress, with which a job fails. Well beyond what
/// bad luck with spot nodes does to a job that would get on.
pub const MAX_DEATHS: u32 = 10;

/// The same where members run out of memory: once may be a neighbour's fault, and so may twice.
pub const MAX_DEATHS_OUT_OF_MEMORY: u32 = 3;

/// How the last of them died, in one sentence. Longer ones are cut.
pub const MAX_DEATH_BYTES: usize = 1 << 10;

/// Checkpoints kept of a job. Older ones stay on disk, each with its own manifest.
pub const MAX_CHECKPOINTS: usize = 32;

/// Slices that are collected for checkpoints of one job: one checkpoint is in flight, and one more may begin meanwhile.
pub const MAX_CHECKPOINTS_IN_FLIGHT: usize = 2;

/// Pieces of evidence kept about one job's trouble: the first ones matter, later ones are consequences.
pub const MAX_EVIDENCE: usize = 1_000;

/// Events of the cluster that are kept: those of some hundred jobs.
pub const MAX_EVENTS: usize = 10_000;
/// The sentence of an event. Longer ones are cut.
pub const MAX_EVENT_BYTES: usize = 300;
/// Metrics of an evaluation that its event keeps: its sentence has no room for more long names.
pub const MAX_EVENT_METRICS: usize = 4;

/// Points of a job's curve: more than a picture shows.
pub const MAX_CURVE_POINTS: usize = 240;
/// The same of a job that is over; all that are remembered together take some 20 MB.
pub const MAX_ENDED_CURVE_POINTS: usize = 120;

/// One encoded command or answer: it holds at most what came in one message.
pub const MAX_COMMAND_BYTES: usize = MAX_MESSAGE_BYTES;

/// One encoded state. All limits above at once would be more, which no cluster is; a length beyond is damage.
pub const MAX_SNAPSHOT_BYTES: u64 = 4 << 30;
