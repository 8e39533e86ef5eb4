//! Validates and truncates the strings stored in the replicated state, and formats parts of
//! messages.

use std::collections::BTreeMap;
use std::fmt;

use convoy_common::ids::WorkerId;
use convoy_common::limits::{MAX_LAST_LINE_BYTES, MAX_LAST_LINES};
use serde::{Deserialize, Serialize};

use crate::command::Slowness;
use crate::job::ExitReport;
use crate::limits::{
    MAX_ADDRESS_BYTES, MAX_ANNOTATION_KEY_BYTES, MAX_ANNOTATION_VALUE_BYTES, MAX_BUILD_BYTES,
    MAX_CLIENT_ID_BYTES, MAX_LABEL_KEY_BYTES, MAX_LABEL_VALUE_BYTES, MAX_PATH_BYTES,
    MAX_REASON_BYTES,
};
use crate::rejection::Rejection;

pub(crate) fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// The first line of a reason is its one-sentence summary.
#[must_use]
pub fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

/// Formats a count with its noun, such as "1 node" or "2 nodes".
pub(crate) fn pluralize(number: u32, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Describes a straggler, with the measured times.
#[must_use]
pub fn describe_slow_worker(worker: WorkerId, node: &str, slowness: Slowness) -> String {
    let [own_ms, median_ms] = [slowness.shard_us, slowness.median_us].map(|us| us as f64 / 1e3);
    let ratio = own_ms / median_ms;
    let outcome = match slowness.is_replaced {
        true => "; it is being replaced",
        false => "",
    };
    format!(
        "worker {worker} on node {node} is slow: it takes {ratio:.1} times as long for a data shard as the others \
         ({own_ms:.1} ms vs. {median_ms:.1} ms){outcome}"
    )
}

/// The kinds of string that are rejected, not truncated, if their length is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TextField {
    ClientId,
    AnnotationKey,
    AnnotationValue,
    LabelKey,
    LabelValue,
    Address,
    Build,
}

impl TextField {
    /// The minimum and maximum length in bytes.
    #[must_use]
    pub fn bounds(self) -> (usize, usize) {
        match self {
            Self::ClientId => (1, MAX_CLIENT_ID_BYTES),
            Self::AnnotationKey => (1, MAX_ANNOTATION_KEY_BYTES),
            Self::AnnotationValue => (0, MAX_ANNOTATION_VALUE_BYTES),
            Self::LabelKey => (1, MAX_LABEL_KEY_BYTES),
            Self::LabelValue => (0, MAX_LABEL_VALUE_BYTES),
            Self::Address => (1, MAX_ADDRESS_BYTES),
            Self::Build => (0, MAX_BUILD_BYTES),
        }
    }

    /// # Errors
    /// If the length of `text` is out of range.
    pub fn check(self, text: &str) -> Result<(), Rejection> {
        let ((min, max), bytes) = (self.bounds(), text.len());
        if bytes < min || bytes > max {
            return Err(Rejection::TextLength {
                field: self,
                bytes,
                min,
                max,
            });
        }
        Ok(())
    }
}

impl fmt::Display for TextField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ClientId => "a client's id",
            Self::AnnotationKey => "the key of an annotation",
            Self::AnnotationValue => "the value of an annotation",
            Self::LabelKey => "the key of a label",
            Self::LabelValue => "the value of a label",
            Self::Address => "an address",
            Self::Build => "the name of a build",
        })
    }
}

/// Checks the lengths of keys and values.
pub(crate) fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), Rejection> {
    labels.iter().try_for_each(|(key, value)| {
        TextField::LabelKey.check(key)?;
        TextField::LabelValue.check(value)
    })
}

pub(crate) const ELLIPSIS: &str = " ...";

/// Truncates to `max` bytes at a character boundary. Used for explanatory text, which is never
/// rejected for its length.
#[must_use]
pub(crate) fn truncate_text(mut text: String, max: usize) -> String {
    if text.len() > max {
        text.truncate(text.floor_char_boundary(max.saturating_sub(ELLIPSIS.len())));
        text.push_str(ELLIPSIS);
    }
    text
}

#[must_use]
pub fn truncate_reason(reason: String) -> String {
    truncate_text(reason, MAX_REASON_BYTES)
}

pub(crate) fn truncate_path(path: String) -> String {
    truncate_text(path, MAX_PATH_BYTES)
}

/// Truncates the report's strings, and keeps only its last log lines.
pub(crate) fn truncate_exit_report(mut report: ExitReport) -> ExitReport {
    let first = report.last_lines.len().saturating_sub(MAX_LAST_LINES);
    let lines = report.last_lines.drain(first..);
    report.last_lines = lines
        .map(|line| truncate_text(line, MAX_LAST_LINE_BYTES))
        .collect();
    report.description = truncate_reason(report.description);
    report.log_path = truncate_path(report.log_path);
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_respects_character_boundaries() {
        assert_eq!(truncate_text("short".to_owned(), 5), "short");
        assert_eq!(truncate_text("a longer text".to_owned(), 10), "a long ...");
        assert_eq!(truncate_text("ääääää".to_owned(), 9), "ää ...");
    }
}
