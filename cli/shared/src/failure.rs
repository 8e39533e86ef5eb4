//! Formats a failed command's error and chooses its exit code.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::process::ExitCode;

use convoy_client::{ClientError, InvalidEndpoints};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::partition::PlanError;
use convoy_common::spec::{
    ClassWeightsMismatch, ForkMismatch, ImagesTooSmall, SpecErrors, SpecTooLong, WorkerCountError,
};
use convoy_hub::HubError;
use convoy_inputs::InputError;
use convoy_output::eprint_line;
use convoy_packages::PackagesError;

/// Exit code for invalid arguments or an invalid spec.
pub const EXIT_USAGE: u8 = 2;

/// Exit code for all other errors.
pub const EXIT_FAILURE: u8 = 1;

/// Invalid arguments or configuration. It gives the exit code [`EXIT_USAGE`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(#[source] pub Diagnostic);

impl UsageError {
    /// An error with the general code for wrong arguments.
    #[must_use]
    pub fn new(headline: impl Display) -> Self {
        Self(Diagnostic::error(Code::INVALID_USAGE, headline))
    }

    #[must_use]
    pub fn hint(self, hint: impl Display) -> Self {
        Self(self.0.hint(hint))
    }
}

/// Prints a diagnostic to standard error.
pub fn emit(diagnostic: &Diagnostic) {
    eprint_line(diagnostic.render());
}

/// Prints the error and returns the matching exit code.
pub fn report(error: &anyhow::Error) -> ExitCode {
    diagnostics(error).iter().for_each(emit);
    ExitCode::from(exit_code(error))
}

/// Treats a closed standard output as success, as in `convoy logs JOB | head`.
pub fn ignore_broken_pipe(result: anyhow::Result<ExitCode>) -> anyhow::Result<ExitCode> {
    result.or_else(|error| match error.downcast_ref().map(io::Error::kind) {
        Some(io::ErrorKind::BrokenPipe) => Ok(ExitCode::SUCCESS),
        Some(_) | None => Err(error),
    })
}

/// The error with its causes, and with the code and the hints that any of them has.
#[must_use]
pub fn diagnose(error: &anyhow::Error) -> Diagnostic {
    Diagnostic::from_chain(error.as_ref(), typed_diagnostic)
}

/// The errors with fields of their own that have a diagnostic.
fn typed_diagnostic(error: &(dyn Error + 'static)) -> Option<Diagnostic> {
    if let Some(errors) = error.downcast_ref::<SpecErrors>() {
        return errors.diagnostics().first().cloned();
    }
    let candidates = [
        error.downcast_ref().map(ClassWeightsMismatch::diagnostic),
        error.downcast_ref().map(ClientError::diagnostic),
        error.downcast_ref().map(ForkMismatch::diagnostic),
        error.downcast_ref().map(HubError::diagnostic),
        error.downcast_ref().map(ImagesTooSmall::diagnostic),
        error.downcast_ref().map(InputError::diagnostic),
        error.downcast_ref().map(PackagesError::diagnostic),
        error.downcast_ref().map(PlanError::diagnostic),
        error.downcast_ref().map(SpecTooLong::diagnostic),
        error.downcast_ref().map(WorkerCountError::diagnostic),
    ];
    candidates.into_iter().flatten().next()
}

/// Like [`diagnose`], but a document may have several errors. They follow the operations that
/// failed because of them.
fn diagnostics(error: &anyhow::Error) -> Vec<Diagnostic> {
    let mut sources = error.chain();
    let Some(errors) = sources.find_map(|source| source.downcast_ref::<SpecErrors>()) else {
        return vec![diagnose(error)];
    };
    let listed = errors.to_string();
    let operations = error.chain().take_while(|cause| !cause.is::<SpecErrors>());
    let operations = operations.map(|operation| {
        // An error may repeat its source at the end of its own text.
        let text = operation.to_string().replace(&listed, "");
        Diagnostic::error(Code::OTHER, text.trim_end_matches([':', ' ', '\n']))
    });
    let operations = operations.filter(|operation| !operation.headline.is_empty());
    let all = operations.chain(errors.diagnostics().iter().cloned());
    all.chain(errors.omission_note()).collect()
}

/// The error and its causes as plain text, to quote in another message.
#[must_use]
pub fn error_text(error: &anyhow::Error) -> String {
    let all = diagnostics(error);
    Vec::from_iter(all.iter().map(ToString::to_string)).join("\n")
}

/// The first lines of the error, its causes and its hints, joined into one.
#[must_use]
pub fn error_line(error: &anyhow::Error) -> String {
    let diagnostic = diagnose(error);
    let parts = [diagnostic.summary()].into_iter().chain(diagnostic.hints);
    Vec::from_iter(parts).join("; ")
}

fn exit_code(error: &anyhow::Error) -> u8 {
    if error.chain().any(is_usage) {
        EXIT_USAGE
    } else {
        EXIT_FAILURE
    }
}

fn is_usage(cause: &(dyn Error + 'static)) -> bool {
    cause.is::<SpecErrors>()
        || cause.is::<WorkerCountError>()
        || cause.is::<SpecTooLong>()
        || cause.is::<PlanError>()
        || cause.is::<InvalidEndpoints>()
        || cause.is::<UsageError>()
}

#[cfg(test)]
mod tests {
    use anyhow::Context;
    use convoy_common::partition::EpochPlan;

    use super::*;

    #[test]
    fn causes_are_listed_without_repetition() {
        let inner = std::io::Error::other("the disk is on fire");
        let error = anyhow::Error::new(inner)
            .context("cannot write /x: the disk is on fire")
            .context("the checkpoint failed");
        assert_eq!(
            diagnose(&error).render(),
            "error: the checkpoint failed\n  because: cannot write /x: the disk is on fire"
        );
        assert_eq!(
            error_line(&error.context("no\nexcerpt")),
            "no: the checkpoint failed: cannot write /x: the disk is on fire"
        );
    }

    #[test]
    fn typed_error_keeps_its_code_and_hint_below_a_context() {
        let error = EpochPlan::new(7, 8, 4).context("cannot cut the epochs");
        let diagnostic = diagnose(&error.unwrap_err());
        assert_eq!(diagnostic.code, Code::BATCH_SIZE);
        assert_eq!(diagnostic.headline, "cannot cut the epochs");
        assert_eq!((diagnostic.causes.len(), diagnostic.hints.len()), (1, 1));
    }

    #[test]
    fn invalid_spec_and_other_errors_have_different_exit_codes() {
        let invalid_spec = EpochPlan::new(7, 8, 4)
            .context("cannot cut the epochs")
            .unwrap_err();
        assert_eq!(exit_code(&invalid_spec), EXIT_USAGE);
        assert_eq!(exit_code(&anyhow::anyhow!("no room")), EXIT_FAILURE);
    }
}
