//! What a worker hears from the coordinator, what it tells it, and what it says again once a session was lost: all of a session but
//! the connection. The same of agents, with what they decide by themselves, stands in [`agent`].
//!
//! **Absent:** sockets, clocks, disks and libtorch. Simulations run this as it is.

pub mod agent;
mod instruction;
mod manifest;
mod report;
mod sent_reports;

pub use instruction::{Instruction, parse_instruction};
pub use manifest::parse_manifest;
pub use sent_reports::{SentReports, tells_progress_first};

use std::time::Duration;

/// How often rank 0 says how far the job is, and everyone where it stands; a display needs no more.
pub const PROGRESS_PERIOD: Duration = Duration::from_millis(500);
