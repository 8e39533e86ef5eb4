//! The form of warnings about a dataset that can be read.

use std::fmt::Display;

use convoy_common::diagnostic::{Code, Diagnostic};

pub(crate) fn warning(headline: impl Display) -> Diagnostic {
    Diagnostic::warning(Code::DATA_QUALITY, headline)
}
