//! Formats errors for the log, and for the reports that have only text.

use convoy_common::diagnostic::Diagnostic;

/// An error with its causes and hints. anyhow's `{:#}` would repeat a cause that an error quotes.
pub(crate) fn error_text(error: &anyhow::Error) -> String {
    Diagnostic::from_error(error.as_ref()).to_string()
}
