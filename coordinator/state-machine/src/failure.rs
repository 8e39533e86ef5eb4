//! Builds the diagnostics of failed jobs from what is known about their workers' processes.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::exit::ExitCause;

use crate::job::ExitReport;

/// An error whose headline is the first line of `text`. Any further lines, such as the stacks in
/// the reason for an eviction, are its trace.
#[must_use]
pub fn from_text(code: Code, text: &str) -> Diagnostic {
    Diagnostic::error(code, text).with_short_summary()
}

/// Appends `lines` to the trace.
#[must_use]
pub fn with_trace(mut failure: Diagnostic, lines: &str) -> Diagnostic {
    if lines.is_empty() {
        return failure;
    }
    let trace = &mut failure.place_mut().trace;
    *trace = Some(match trace.take() {
        Some(earlier) => format!("{earlier}\n{lines}"),
        None => lines.to_owned(),
    });
    failure
}

/// Appends the last lines of a process's output to the trace.
#[must_use]
pub fn with_last_lines(failure: Diagnostic, exit_report: &ExitReport) -> Diagnostic {
    let lines = exit_report.last_lines.iter();
    let indented = Vec::from_iter(lines.map(|line| format!("  {line}")));
    with_trace(failure, &indented.join("\n"))
}

/// Adds the path of a worker's log, unless it is empty.
pub(crate) fn with_log(mut failure: Diagnostic, path: &str) -> Diagnostic {
    if !path.is_empty() {
        failure.place_mut().log = Some(path.to_owned());
    }
    failure
}

/// The code of a failure that an exit has caused.
pub(crate) fn code_of_exit(exit_report: &ExitReport) -> Code {
    if exit_report.cause().memory_limit().is_some() {
        Code::OUT_OF_MEMORY
    } else if exit_report.cause() == ExitCause::DiskUnusable {
        Code::MACHINE_RESOURCES
    } else if exit_report.rank_failure.is_some() {
        Code::COMMAND_FAILED
    } else {
        Code::WORKER_FAILED
    }
}
