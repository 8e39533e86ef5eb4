//! Formats a failed command's error and chooses its exit code.

use std::error::Error;
use std::io;
use std::process::ExitCode;

use convoy_client::InvalidEndpoints;
use convoy_common::partition::PlanError;
use convoy_common::spec::{SpecErrors, SpecTooLong, WorkerCountError};
use convoy_output::eprint_line;

/// Exit code for invalid arguments or an invalid spec.
pub const EXIT_USAGE: u8 = 2;

/// Exit code for all other errors.
pub const EXIT_FAILURE: u8 = 1;

/// Invalid arguments or configuration, where no more specific error type applies.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(pub String);

/// Prints the error and returns the matching exit code.
pub fn report(error: &anyhow::Error) -> ExitCode {
    eprint_line(format_args!("error: {}", error_text(error)));
    ExitCode::from(exit_code(error))
}

/// Treats a closed standard output as success, as in `convoy logs JOB | head`.
pub fn ignore_broken_pipe(result: anyhow::Result<ExitCode>) -> anyhow::Result<ExitCode> {
    result.or_else(|error| match error.downcast_ref().map(io::Error::kind) {
        Some(io::ErrorKind::BrokenPipe) => Ok(ExitCode::SUCCESS),
        Some(_) | None => Err(error),
    })
}

/// Formats the error and its causes, one per line. Many of our errors include their cause's text,
/// so a cause is omitted if the previous line contains it.
pub fn error_text(error: &anyhow::Error) -> String {
    causes(error).join("\n  because: ")
}

/// Like [`error_text`], but joins the first line of each cause into a single line.
pub fn error_line(error: &anyhow::Error) -> String {
    let causes = causes(error);
    let first_lines: Vec<&str> = causes
        .iter()
        .filter_map(|cause| cause.lines().next())
        .collect();
    first_lines.join(": ")
}

fn causes(error: &anyhow::Error) -> Vec<String> {
    let mut causes: Vec<String> = Vec::new();
    for cause in error.chain() {
        let text = cause.to_string();
        if causes.last().is_none_or(|last| !last.contains(&text)) {
            causes.push(text);
        }
    }
    causes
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
            error_text(&error),
            "the checkpoint failed\n  because: cannot write /x: the disk is on fire"
        );
        assert_eq!(
            error_line(&error.context("no\nexcerpt")),
            "no: the checkpoint failed: cannot write /x: the disk is on fire"
        );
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
