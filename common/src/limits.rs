//! Limits on external input, each with its rationale.

use std::time::Duration;

/// Length of an id. Ids become file names, which are limited to 255 bytes including suffixes.
pub const MAX_ID_BYTES: usize = 128;

/// Size of a job spec. Specs are written by hand, so a larger file is almost certainly not one.
pub const MAX_SPEC_BYTES: usize = 1 << 20;

/// Size of a submitted spec, whose JSON also has the defaults. It leaves room in a message for the
/// job's record and a checkpoint's manifest.
pub const MAX_SPEC_JSON_BYTES: usize = MAX_SPEC_BYTES + (64 << 10);

/// Data shards (fixed parts of a batch) per job. Each costs a forward and backward pass in every
/// step.
pub const MAX_DATA_SHARDS: u32 = 4_096;

/// Spare (standby) workers per job: enough to replace all workers of the largest node.
pub const MAX_SPARES: u32 = MAX_SLOTS;

/// Device slots per node. Each slot runs one worker process.
pub const MAX_SLOTS: u32 = 256;

/// Coordinator addresses per cluster: at most five are active, plus some that are joining or
/// leaving.
pub const MAX_COORDINATORS: usize = 16;

/// How often a client asks the leader whether a cancelled job has saved its last step.
pub const CANCEL_POLL_PERIOD: Duration = Duration::from_millis(100);

/// Size of a gRPC message to or from a coordinator: enough for a spec and its envelope. Equals
/// tonic's default.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// Size of a message to an agent, which may hold a spec for each slot: enough for the largest specs
/// in 32 slots.
pub const MAX_AGENT_MESSAGE_BYTES: usize = 64 << 20;

/// Log lines included in a worker's exit report.
pub const MAX_LAST_LINES: usize = 20;
/// Length of each log line in an exit report.
pub const MAX_LAST_LINE_BYTES: usize = 400;

/// Log bytes per message relayed through the leader. Small enough not to delay heartbeats and
/// reports on a slow link.
pub const MAX_LOG_PART_BYTES: usize = 64 << 10;

/// Concurrent log reads per agent. Each buffers its data in memory.
pub const MAX_LOG_READS: usize = 4;

/// Time within which agents and workers detect that a coordinator's host has silently disappeared.
/// The next leader must wait longer than this for them.
pub const VANISHED_COORDINATOR_MS: u64 = 4_000;

/// Lines that a client may request from the end of a log.
pub const MAX_TAIL_LINES: u32 = 100_000;

/// Classes with individual results in an evaluation; the least accurate are chosen.
pub const MAX_LISTED_CLASSES: usize = 100;

/// Longer class names in evaluation results are truncated.
pub const MAX_CLASS_NAME_BYTES: usize = 128;

/// Custom metrics per network. The coordinators store their values for every epoch.
pub const MAX_METRICS: usize = 16;

pub const MAX_METRIC_NAME_BYTES: usize = 64;

/// Jobs cleaned by one `CleanNode` call. The limit keeps the request to the agent and its response
/// small.
pub const MAX_CLEANED_JOBS: usize = 64;

/// Jobs listed in one `CleanNode` call. This is more jobs than the coordinators retain, and their
/// ids fill at most half of `MAX_MESSAGE_BYTES`.
pub const MAX_NAMED_JOBS: usize = 16_000;

/// Limit for each of `checkpoints.keep_last` and `checkpoints.keep_best`. The coordinators track
/// every retained checkpoint.
pub const MAX_KEPT_CHECKPOINTS: u32 = 16;

/// Problems displayed for one spec. The rest appear once these are fixed.
pub const MAX_SPEC_PROBLEMS: usize = 40;

/// An environment variable with its `=` and closing NUL: Linux refuses to start a process with a
/// longer one (`MAX_ARG_STRLEN`).
pub const MAX_ENV_VARIABLE_BYTES: usize = 128 << 10;

/// Size of a worker's assignment excluding the spec: ids of at most [`MAX_ID_BYTES`], a token that
/// repeats them, an address, numbers and tags.
pub const MAX_ASSIGNMENT_BYTES: usize = 2 << 10;

/// Duration of a fault injected by a chaos test, so that a forgotten fault ends within an hour.
pub const MAX_FAULT_MS: u64 = 3_600_000;

/// The strongest throttling of a chaos test, which still lets a worker send its heartbeats.
pub const MAX_THROTTLE_PERCENT: u32 = 95;

/// Skipped steps listed individually: enough to see where a divergence started. A diverged job
/// skips every step.
pub const MAX_LISTED_SKIPPED_STEPS: usize = 100;

/// Classes of a network: each costs a row of its last layer.
pub const MAX_CLASSES: u32 = 100_000;

/// Inputs (code, weights or datasets) that an agent reports as stored on its node: those of all
/// unfinished jobs, and the most recently used others.
pub const MAX_REPORTED_INPUTS: usize = 4_096;

/// Nodes offered to an agent as sources of an input, and nodes queried by `convoy submit`.
pub const MAX_INPUT_SOURCES: usize = 16;

/// Copies of each input of an unfinished job, so that the input survives the loss of one disk.
pub const INPUT_COPIES: usize = 2;

/// Evaluations retained per job, so that a job view fits in a message. Older ones are in the
/// workers' logs. Changing this needs a new cluster version.
pub const MAX_EVALUATIONS: usize = 1_000;

/// GPUs per worker: the GPU count of the largest nodes.
pub const MAX_GPUS_PER_WORKER: u32 = 16;

/// Size of a model file: 8 billion weights, which fill four 80 GB GPUs in training.
pub const MAX_MODEL_BYTES: u64 = 32 << 30;

/// Lifetime of tokens and certificates: ten years, to allow for unattended metrics scrapers.
pub const MAX_LIFETIME_S: u64 = 3_650 * 86_400;

/// Labels of one node.
pub const MAX_LABELS: usize = 32;
