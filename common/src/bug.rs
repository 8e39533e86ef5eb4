//! The error for a broken invariant of Convoy itself, which no input should be able to cause.

use std::fmt::Display;

/// Says that this is our fault, and what a report needs. Use it where a panic would do more harm,
/// for example by ending the other jobs of the same process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "internal error: {0}. This is a bug in Convoy; please report it with this message, your \
     command and the output of `convoy --version`"
)]
pub struct InternalError(String);

impl InternalError {
    /// `problem` is a clause without a full stop, such as "the run has no coordinator".
    #[must_use]
    pub fn new(problem: impl Display) -> Self {
        Self(problem.to_string())
    }
}
