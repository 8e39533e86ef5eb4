//! Joins the clauses of a job's status.

use std::fmt::Display;

use convoy_common::diagnostic::{Code, Diagnostic, Severity};

/// A status that needs no action.
pub(super) fn note(code: Code, headline: impl Display) -> Diagnostic {
    Diagnostic::new(Severity::Note, code, headline)
}

/// Puts `clause` before the headline.
pub(super) fn prepend(clause: impl Display, mut status: Diagnostic) -> Diagnostic {
    status.headline = format!("{clause}; {}", status.headline);
    not_routine(status)
}

/// Puts `clause` after the headline.
pub(super) fn append(mut status: Diagnostic, clause: impl Display) -> Diagnostic {
    status.headline = format!("{}; {clause}", status.headline);
    not_routine(status)
}

/// [`Code::RUNNING`] promises that there is nothing else to report.
pub(super) fn not_routine(mut status: Diagnostic) -> Diagnostic {
    if status.code == Code::RUNNING {
        status.code = Code::DEGRADED;
    }
    status
}
