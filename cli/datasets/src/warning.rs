//! The form of all warnings about a dataset.

use std::fmt::Display;

use convoy_common::diagnostic::{Code, Diagnostic};

pub(crate) fn warning(headline: impl Display) -> Diagnostic {
    Diagnostic::warning(Code::DATA_QUALITY, headline)
}
