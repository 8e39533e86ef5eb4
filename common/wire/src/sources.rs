//! Formats an error with its chain of sources.

use std::error::Error;
use std::fmt::Write as _;

/// Joins an error and all its sources into one line. A tonic error alone prints only "transport
/// error".
#[must_use]
pub fn with_sources(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let message = error.to_string();
        // Skip a source that the previous message already ends with.
        if !text.ends_with(&message) {
            // Writing to a String can't fail.
            let _ = write!(text, ": {message}");
        }
        source = error.source();
    }
    text
}
