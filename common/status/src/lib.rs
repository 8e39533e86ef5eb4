//! What programs are told about a cluster, as JSON: the status API of the coordinators and `-o json` of the command line show the same.
//!
//! Each type is made of what the wire protocol says. Moments are milliseconds since 1970 in UTC, units stand last in names, and what
//! is not known is null. Fields are added and never change their meaning within one version of the API.
//!
//! **Absent:** networks, clocks, decisions.

mod coordinators;
mod curve;
mod evaluation;
mod event;
mod history;
mod input;
mod job;
mod job_list;
mod log;
mod node;
mod problem;
mod scheduling;
mod skipped;
mod state;
mod worker;

pub use coordinators::{Cluster, Coordinator, Role, Standing};
pub use curve::{Curve, CurvePoint};
pub use evaluation::{Evaluation, Metric};
pub use event::{Event, EventPage};
pub use history::{Epoch, Generation, History};
pub use input::{Input, Staging};
pub use job::{BarredNode, Checkpoint, Copy, Goodput, Job, Progress};
pub use job_list::{JobPage, JobSummary};
pub use log::LogPart;
pub use node::{Device, Node, NodeLoad, NodePage, NodeState, Slot, WorkerLoad};
pub use problem::Problem;
pub use scheduling::{Scheduling, Usage, UserUsage};
pub use skipped::SkippedSamples;
pub use state::JobState;
pub use worker::{StepTimes, Straggler, Worker};

/// Microseconds as milliseconds.
fn ms(us: u64) -> f64 {
    us as f64 / 1e3
}

/// The wire form of "none" for texts and numbers.
fn unless_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}
