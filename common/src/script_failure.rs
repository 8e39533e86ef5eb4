//! Writes and parses the parts of a job's failure message that say where its script failed. Workers
//! and coordinators write them, and CLI commands parse them.

use crate::ids::{ShardIndex, StepIndex};

/// The text before a script's exception; see `worker/python/convoy_worker/process/errors.py`.
pub const EXCEPTION_MARKER: &str = "the script raised ";
/// The text before the number of hangs, in the message of a job that failed because its workers
/// hung.
pub const HANG_MARKER: &str = "workers hung ";

const STEP_MARKER: &str = "\nIn step ";
const SHARD_MARKER: &str = ", data shard ";

/// A training step in which a script raised an exception.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailedStep {
    /// The step's number, counted from 1.
    pub step: StepIndex,
    /// The data shard (part of the batch) that failed. `None` if the optimizer update failed.
    pub shard: Option<ShardIndex>,
}

impl FailedStep {
    /// Inserts a line that names this step and `samples` below the first line of `message`. Returns
    /// `message` unchanged if it is not about an exception, or already names a step.
    #[must_use]
    pub fn added_to(self, message: String, samples: Option<&str>) -> String {
        let mut line = format!("{STEP_MARKER}{}", self.step);
        if let Some(shard) = self.shard {
            line += &format!("{SHARD_MARKER}{shard}");
        }
        if let Some(samples) = samples {
            line += &format!(", with {samples}");
        }
        if message.contains(STEP_MARKER) {
            return message;
        }
        // Drop the marker's leading newline, since `with_second_line` adds its own.
        with_second_line(message, line.trim_start())
    }

    /// Parses the line that `added_to` inserts from a job's failure message.
    #[must_use]
    pub fn from_reason(reason: &str) -> Option<Self> {
        let (_, exception) = reason.split_once(EXCEPTION_MARKER)?;
        let (_, rest) = exception.split_once(STEP_MARKER)?;
        let (step, rest) = split_number(rest)?;
        let shard = rest.strip_prefix(SHARD_MARKER).and_then(split_number);
        let shard = shard.and_then(|(shard, _)| u32::try_from(shard).ok());
        Some(Self {
            step: StepIndex(step),
            shard: shard.map(ShardIndex),
        })
    }
}

/// Adds `line` below the summary of an exception. Other messages stay as they are.
#[must_use]
pub fn with_second_line(message: String, line: &str) -> String {
    match message.split_once('\n') {
        Some((summary, rest)) if summary.contains(EXCEPTION_MARKER) => {
            format!("{summary}\n{line}.\n{rest}")
        }
        Some(_) | None => message,
    }
}

/// Splits off the number at the start of `text`.
fn split_number(text: &str) -> Option<(u64, &str)> {
    let rest = text.trim_start_matches(|character: char| character.is_ascii_digit());
    let number = text.strip_suffix(rest)?.parse().ok()?;
    Some((number, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_location_is_added_once_and_read_back() {
        let in_shard = FailedStep {
            step: StepIndex(1_200),
            shard: Some(ShardIndex(3)),
        };
        let in_update = FailedStep {
            shard: None,
            ..in_shard
        };
        let exception = || "the script raised KeyError: 7\nTraceback".to_owned();
        let message = in_shard.added_to(exception(), Some("training samples 4, 9"));
        let message = in_update.added_to(message, None);
        let line = message.lines().nth(1).unwrap();
        assert_eq!(
            line,
            "In step 1200, data shard 3, with training samples 4, 9."
        );
        assert_eq!(FailedStep::from_reason(&message), Some(in_shard));
        let message = in_update.added_to(exception(), None);
        assert_eq!(FailedStep::from_reason(&message), Some(in_update));
        assert_eq!(in_shard.added_to("a rule\n".to_owned(), None), "a rule\n");
    }
}
