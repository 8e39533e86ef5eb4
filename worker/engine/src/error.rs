//! The errors of a training engine, classified by how the worker reacts to them. A *group* is the
//! set of workers that train together.

use std::error::Error;

use convoy_collective::CollectiveError;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::partition::PlanError;
use convoy_common::spec::{ClassWeightsMismatch, ForkMismatch};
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
    Restore(#[source] Diagnostic),
    /// The user's code failed or broke one of Convoy's rules, and would do so on any node. This
    /// ends the job.
    #[error("{0}")]
    Script(#[source] Diagnostic),
    /// This worker cannot continue, and exits.
    #[error("{0}")]
    Fatal(#[source] Diagnostic),
}

impl EngineError {
    pub fn fatal(error: impl Error + 'static) -> Self {
        Self::Fatal(diagnose(&error, Code::WORKER_FAILED))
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

/// The diagnostic of `error`, with the code `fallback` if it has none of its own.
#[must_use]
pub fn diagnose(error: &(dyn Error + 'static), fallback: Code) -> Diagnostic {
    let mut diagnostic = Diagnostic::from_chain(error, typed_diagnostic);
    if diagnostic.code == Code::OTHER {
        diagnostic.code = fallback;
    }
    diagnostic
}

/// The errors with fields of their own that have a diagnostic.
fn typed_diagnostic(error: &(dyn Error + 'static)) -> Option<Diagnostic> {
    let plan = error.downcast_ref().map(PlanError::diagnostic);
    plan.or_else(|| error.downcast_ref().map(ForkMismatch::diagnostic))
        .or_else(|| error.downcast_ref().map(ClassWeightsMismatch::diagnostic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagnostic_passes_through_unchanged() {
        let mut raised = Diagnostic::error(Code::SCRIPT_EXCEPTION, "it raised").hint("mend it");
        raised.place_mut().trace = Some("Traceback".to_owned());
        let error = EngineError::Script(raised.clone());
        assert_eq!(diagnose(&error, Code::WORKER_FAILED), raised);
    }

    #[test]
    fn error_without_a_code_is_a_failed_worker() {
        let error = EngineError::fatal(std::io::Error::other("no disk"));
        let expected = Diagnostic::error(Code::WORKER_FAILED, "no disk");
        assert_eq!(Diagnostic::from_error(&error), expected);
    }
}
