//! Constants and types that the leading coordinator, node agents and workers share for *commands*:
//! jobs that run an arbitrary program instead of Convoy's training steps.
//!
//! A *run* is one start of all of a command's workers. Each worker is a *supervisor*: it starts the
//! program's processes on its node, which are the *ranks*.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::inputs::InputSource;

/// The time between SIGTERM and SIGKILL for ranks, as in torchrun.
pub const STOP_GRACE: Duration = Duration::from_secs(30);

/// An agent that has been out of contact with the leader for this long stops its restartable
/// commands, because the leader may start them elsewhere.
pub const LEASE: Duration = Duration::from_secs(60);

/// The workers on a lost node count as ended after this long. It exceeds [`LEASE`] plus
/// [`STOP_GRACE`], so that the ranks of two runs never overlap.
pub const LOST_NODE_TIMEOUT: Duration = Duration::from_secs(120);

/// A command's exit code when it reaches its time limit; the same as that of `timeout(1)`.
pub const TIME_LIMIT_EXIT_CODE: u8 = 124;

/// The subfolder of the job's checkpoint folder that holds the copy of its code, in which the ranks
/// run.
pub const WORKING_FOLDER: &str = "working-folder";

/// What each worker of a run needs to start its ranks and connect them to the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rendezvous {
    pub workers: u32,
    /// Whether an earlier run has started.
    pub is_continued: bool,
    /// The restarts after failures so far.
    pub restarts: u32,
    /// The address of worker 0's node.
    pub master_host: String,
    /// `None` until the agent of worker 0 has reserved a port.
    pub master_port: Option<u16>,
    /// Counts the job's runs from 1.
    #[serde(default)]
    pub run: u64,
    /// What the agent must fetch before this worker starts.
    #[serde(skip)]
    pub earlier_files: Option<EarlierFiles>,
}

/// Where to fetch the working folder of a worker that has moved to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlierFiles {
    pub holder: InputSource,
    /// The drained node whose copy the holder has. `None` if the holder wrote the files itself.
    pub drained_node: Option<NodeId>,
}

/// The first failure among the ranks of one worker.
///
/// **Boundary:** stored in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankFailure {
    /// When the rank failed, by the clock of its node.
    pub unix_ms: u64,
    /// The rank's exit code, or 128 plus the signal's number if it was killed.
    pub exit_code: u8,
}

/// The modification time given to the code file `name` in [`WORKING_FOLDER`]. A file that still has
/// this time is unchanged code, not output. The time is a hash of the name, because `mv` and `cp
/// -p` keep a file's time, and a renamed or copied file must count as changed.
#[must_use]
pub fn unchanged_code_unix_s(name: &Path) -> u64 {
    /// The year 1990. Zip archives can't store times before 1980.
    const FIRST_UNIX_S: u64 = 631_152_000;
    /// A prime number of seconds, about three years.
    const SPAN_S: u64 = 100_000_007;
    let bytes = name.as_os_str().as_encoded_bytes().iter();
    FIRST_UNIX_S + bytes.fold(0, |hash, byte| (hash * 257 + u64::from(*byte)) % SPAN_S)
}
