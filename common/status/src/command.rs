//! The status API type for *commands*: jobs that run an arbitrary program instead of Convoy's
//! training steps.

use convoy_common::job_kind::JobKind;
use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The restarts and the result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CommandStatus {
    /// How many times it was restarted after a failure.
    pub restarts: u32,
    /// A failure after this many restarts fails the job.
    pub max_restarts: u32,
    /// Whether it may be paused and preempted.
    pub resumable: bool,
    /// The slots that each worker takes on its node.
    pub slots_per_worker: u32,
    /// The exit code of the first process that failed, 0 on success, or 124 at the time limit;
    /// otherwise null.
    pub exit_code: Option<u32>,
    /// Whether its optimizer steps are observed.
    #[serde(default)]
    pub watched: bool,
    /// The optimizer steps of a watched command's latest run; null until they are known.
    pub steps: Option<u64>,
    /// Null unless a watched command is making steps.
    pub steps_per_second: Option<f32>,
}

/// Gives the protobuf view of a job the method `kind`, since `convoy-proto` has only types.
pub trait JobViewKind {
    #[must_use]
    fn kind(&self) -> JobKind<CommandStatus>;
}

impl JobViewKind for v1::JobView {
    fn kind(&self) -> JobKind<CommandStatus> {
        self.command.map(CommandStatus::from).into()
    }
}

impl From<v1::CommandView> for CommandStatus {
    fn from(view: v1::CommandView) -> Self {
        Self {
            restarts: view.restarts,
            max_restarts: view.max_restarts,
            resumable: view.is_resumable,
            slots_per_worker: view.slots_per_worker,
            exit_code: view.exit_code,
            watched: view.is_watched,
            steps: view.steps,
            steps_per_second: view.steps_per_second,
        }
    }
}
