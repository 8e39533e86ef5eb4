//! Every limit on what comes from outside, each with its reason.

/// Ids become file names; this leaves room for suffixes within the 255 bytes of a file name.
pub const MAX_ID_BYTES: usize = 128;

/// A job spec is written by hand; a larger one is a wrong file.
pub const MAX_SPEC_BYTES: usize = 1 << 20;

/// Shards of a job: each costs a forward and backward pass of its own in every step.
pub const MAX_DATA_SHARDS: u32 = 4_096;

/// Device slots of one node: one process each.
pub const MAX_SLOTS: u32 = 256;

/// Coordinators of one cluster that a client is told of: five at most take part, and some may be on their way in or out.
pub const MAX_COORDINATORS: usize = 16;

/// Longest message on a session: a spec, with room for the wrapping. tonic's own default is 4 MiB.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// Lines of a dead worker's log that travel with its obituary, and the longest of them.
pub const MAX_LAST_LINES: usize = 20;
/// See [`MAX_LAST_LINES`].
pub const MAX_LAST_LINE_BYTES: usize = 400;

/// Bytes of a log that travel in one message, through the leader: few enough that heartbeats and reports behind them are
/// not held up on a slow link.
pub const MAX_LOG_PART_BYTES: usize = 64 << 10;

/// Reads of logs that one agent has under way: what one of them reads lies in memory meanwhile.
pub const MAX_LOG_READS: usize = 4;

/// Agents and workers notice within so many milliseconds that the host of a coordinator vanished without a word. The next leader
/// must wait for them for longer.
pub const VANISHED_COORDINATOR_MS: u64 = 4_000;

/// Lines before the end of a log that one may begin with.
pub const MAX_TAIL_LINES: u32 = 100_000;

/// Classes of which an evaluation is told one by one: those with the lowest accuracy.
pub const MAX_LISTED_CLASSES: usize = 100;

/// Bytes of a class's name there. Longer ones are cut.
pub const MAX_CLASS_NAME_BYTES: usize = 128;

/// Metrics that a network may have of its own: the coordinators hold their values after every epoch.
pub const MAX_METRICS: usize = 16;

/// Bytes of the name of one.
pub const MAX_METRIC_NAME_BYTES: usize = 64;

/// Jobs that one call has a node clean, so that directive and answer stay small.
pub const MAX_CLEANED_JOBS: usize = 64;

/// Jobs that such a call may name: more than the coordinators remember, and half a message at most.
pub const MAX_NAMED_JOBS: usize = 16_000;

/// Checkpoints that `checkpoints.keep_last` and `checkpoints.keep_best` may ask for, each: the coordinators hold all that are kept.
pub const MAX_KEPT_CHECKPOINTS: u32 = 16;

/// Problems of one spec that are shown: who has more fixes these first.
pub const MAX_SPEC_PROBLEMS: usize = 40;

/// An environment variable with its `=` and closing NUL: Linux refuses to start a process with a longer one (`MAX_ARG_STRLEN`).
pub const MAX_ENV_VARIABLE_BYTES: usize = 128 << 10;

/// What a worker's assignment holds besides the spec: ids of at most [`MAX_ID_BYTES`], numbers and their tags.
pub const MAX_ASSIGNMENT_BYTES: usize = 512;

/// Longest time for which a fault lasts that is caused on purpose, in milliseconds: who comes back an hour later finds none.
pub const MAX_FAULT_MS: u64 = 3_600_000;

/// Skipped steps that are listed by number: enough to see where it began. A job that diverged skips all of them.
pub const MAX_LISTED_SKIPPED_STEPS: usize = 100;

/// Classes of a network: each costs a row of its last layer.
pub const MAX_CLASSES: u32 = 100_000;

/// Inputs that an agent reports as held: the pinned ones of all open jobs, and the most recently used.
pub const MAX_REPORTED_INPUTS: usize = 4_096;

/// Nodes that an agent is given to fetch an input from, and that `convoy submit` asks.
pub const MAX_INPUT_SOURCES: usize = 16;

/// Nodes that keep each input of an open job, so that the loss of one disk loses nothing.
pub const INPUT_COPIES: usize = 2;

/// Evaluations kept of a job. Older ones are in the workers' logs; a view with all of them would
/// outgrow a message. A change needs a new cluster version.
pub const MAX_EVALUATIONS: usize = 1_000;

/// Most GPUs of one worker: the largest nodes have so many.
pub const MAX_GPUS_PER_WORKER: u32 = 16;

/// Most bytes of a file with a model: 8 billion weights, which fill four GPUs of 80 GB in training.
pub const MAX_MODEL_BYTES: u64 = 32 << 30;

/// Of tokens and certificates. Ten years: as long as a machine that scrapes metrics is left alone.
pub const MAX_LIFETIME_S: u64 = 3_650 * 86_400;

/// Labels of one node.
pub const MAX_LABELS: usize = 32;
