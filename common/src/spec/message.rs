//! Checks that a job spec fits in the message with which the coordinator assigns workers to a
//! node's agent. That message holds one copy of the spec per worker.

use crate::diagnostic::{Code, Diagnostic};
use crate::limits::{MAX_MESSAGE_BYTES, MAX_SLOTS, MAX_SPEC_JSON_BYTES};

/// The bytes that the check adds to each copy of the spec. A larger number would refuse specs that
/// earlier releases accept. Placement makes sure that the real message fits.
const OVERHEAD_BYTES: usize = 512;

/// The spec is too large for the requested number of workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnostic())]
pub struct SpecTooLong {
    /// Workers requested on one agent.
    pub workers: u32,
    /// Size of the spec as JSON.
    pub bytes: usize,
}

impl SpecTooLong {
    /// The number of workers whose assignments fit in one message.
    #[must_use]
    pub fn max_workers(&self) -> usize {
        if self.bytes > MAX_SPEC_JSON_BYTES {
            return 0;
        }
        MAX_MESSAGE_BYTES / (self.bytes + OVERHEAD_BYTES)
    }

    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        let Self { workers, bytes } = self;
        let shorten =
            "shorten the spec by trimming env, command.arguments or training.class_weights";
        let error = |headline: String| Diagnostic::error(Code::LIMIT_REACHED, headline);
        match self.max_workers() {
            0 => error(format!(
                "the job spec is too long ({bytes} bytes as JSON). The limit is \
                 {MAX_SPEC_JSON_BYTES} bytes"
            ))
            .hint(shorten),
            max => error(format!(
                "the job spec is too long for {workers} workers ({bytes} bytes as JSON). One copy \
                 per worker must fit in a message of {MAX_MESSAGE_BYTES} bytes"
            ))
            .hint(format!("start at most {max} workers, or {shorten}")),
        }
    }
}

/// Checks the output of `JobSpec::to_json` for a job with up to `workers` workers.
///
/// # Errors
/// If the spec exceeds its limit, or the assignments for one node don't fit in one message.
pub fn check_message_size(spec_json: &str, workers: u32) -> Result<(), SpecTooLong> {
    let workers = workers.min(MAX_SLOTS);
    let error = SpecTooLong {
        workers,
        bytes: spec_json.len(),
    };
    if workers as usize <= error.max_workers() {
        Ok(())
    } else {
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spec_is_rejected_if_its_copies_exceed_the_message_limit() {
        let spec = "x".repeat(1 << 20);
        assert_eq!(check_message_size(&spec, 3), Ok(()));
        let error = check_message_size(&spec, 4).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the job spec is too long for 4 workers (1048576 bytes as JSON). One copy per worker \
             must fit in a message of 4194304 bytes; start at most 3 workers, or shorten the \
             spec by trimming env, command.arguments or training.class_weights"
        );
    }

    #[test]
    fn largest_spec_that_earlier_releases_accept_for_256_workers_is_accepted() {
        assert_eq!(check_message_size(&"x".repeat(15_872), 256), Ok(()));
    }

    #[test]
    fn oversized_spec_is_rejected_even_for_one_worker() {
        let error = check_message_size(&"x".repeat(4 << 20), 1).unwrap_err();
        assert_eq!(error.max_workers(), 0);
        assert!(
            error.to_string().contains("bytes; shorten the spec"),
            "no number of workers would do: {error}"
        );
    }
}
