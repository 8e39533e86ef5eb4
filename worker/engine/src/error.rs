//! The errors of a training engine, classified by how the worker reacts to them. A *group* is the
//! set of workers that train together.

use convoy_collective::CollectiveError;
use convoy_step::reduce::ReduceError;
use convoy_step::runs::StepError;

#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// Communication with the group failed during a step.
    #[error(transparent)]
    Reduce(#[from] ReduceError),
    /// Communication with the group failed outside a step.
    #[error(transparent)]
    Group(#[from] CollectiveError),
    #[error(transparent)]
    Step(#[from] StepError),
    /// A stored state does not fit this job.
    #[error("{0}")]
    Restore(String),
    /// The user's code failed or broke one of Convoy's rules, and would do so on any node. This
    /// ends the job.
    #[error("{0}")]
    Script(String),
    /// This worker cannot continue, and exits.
    #[error("{0}")]
    Fatal(String),
}

impl EngineError {
    pub fn fatal(error: impl std::fmt::Display) -> Self {
        Self::Fatal(error.to_string())
    }

    /// Whether two members computed different results for the same data shard.
    pub fn is_dispute(&self) -> bool {
        matches!(self, Self::Step(StepError::ResultMismatch { .. }))
    }

    /// Whether only the group failed, so that this worker can join another.
    pub fn is_group_failure(&self) -> bool {
        self.is_dispute() || matches!(self, Self::Reduce(_) | Self::Group(_))
    }
}
