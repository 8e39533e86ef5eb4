//! A worker's session with the coordinator, without the connection itself: parsing directives,
//! encoding reports, and resending them after a reconnect. [`agent`] has the same for a node's
//! agent (the daemon that starts its workers), along with the agent's local decisions.
//!
//! **Absent:** sockets, clocks, disks and libtorch, so simulations run this code unchanged.

pub mod agent;
mod instruction;
mod manifest;
mod report;
mod sent_reports;

pub use instruction::{Instruction, parse_instruction};
pub use manifest::parse_manifest;
pub use sent_reports::{SentReports, needs_progress_first};

use std::time::Duration;

/// How often rank 0 reports the job's progress, and every worker its position. This is frequent
/// enough for a live display.
pub const PROGRESS_PERIOD: Duration = Duration::from_millis(500);

/// The environment variable that names the folder for a script's own output files.
pub const OUTPUT_VARIABLE: &str = "CONVOY_OUTPUT_DIR";

/// Set in the environment of a worker that runs in a sandbox.
pub const SANDBOX_VARIABLE: &str = "CONVOY_SANDBOX";

/// Makes an agent run all workers in a sandbox, so that `convoy doctor` can try one.
pub const SANDBOX_ALL_VARIABLE: &str = "CONVOY_SANDBOX_ALL";
