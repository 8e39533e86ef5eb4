//! The limits of a profile of a running job. Workers may run any user's code, and the leader holds
//! their recordings in memory, so every part of a recording is limited.

/// The steps that are recorded unless a request says otherwise.
pub const DEFAULT_STEPS: u32 = 10;
/// Further steps would only be cut from the timeline.
pub const MAX_STEPS: u32 = 100;
/// A recording ends with the step in which this time has passed, because PyTorch's profiler keeps
/// every call in memory. A script's operators are not recorded for the rest of that step.
pub const MAX_SECONDS: u64 = 10;
/// The workers in one profile.
pub const MAX_WORKERS: usize = 8;

/// The length of a line of code with its file, or of an operator's name.
pub const MAX_NAME_BYTES: usize = 200;
/// The entries in each list of lines or operators. The cheapest are left out.
pub const MAX_COSTS: usize = 200;
/// The notes on one recording.
pub const MAX_NOTES: usize = 8;
/// The length of a note, which may quote an error.
pub const MAX_NOTE_BYTES: usize = 500;
/// The spans in a worker's timeline. With the next two limits, a recording takes about 1 MiB.
pub const MAX_SPANS: usize = 50_000;
/// The different names in a timeline.
pub const MAX_SPAN_NAMES: usize = 2_000;
/// The threads, loaders and GPU streams in a timeline.
pub const MAX_TRACKS: usize = 128;
