//! The only place that reads Convoy's own messages. Released versions had no codes, so their
//! workers, coordinators and journals can be understood only by their text.
//!
//! **Invariant:** nothing here may change. Old journals are replayed with these functions, and
//! released programs look for the markers in the text that we write today.

use crate::diagnostic::{Code, Diagnostic, FailedStep, Severity};
use crate::ids::{ShardIndex, StepIndex};

/// The text before a script's exception; see `worker/python/convoy_worker/process/errors.py`.
pub const EXCEPTION_MARKER: &str = "the script raised ";
/// The text before the number of hangs, in the message of a job whose workers hung.
pub const HANG_MARKER: &str = "workers hung ";
/// The start of the line that names the step of an exception.
pub(crate) const STEP_MARKER: &str = "In step ";
pub(crate) const SHARD_MARKER: &str = ", data shard ";

/// Converts the text of a failure that came without a diagnostic.
#[must_use]
pub fn failure(text: &str) -> Diagnostic {
    let code = if text.contains(EXCEPTION_MARKER) {
        Code::SCRIPT_EXCEPTION
    } else if text.contains(HANG_MARKER) {
        Code::WORKER_HUNG
    } else {
        Code::OTHER
    };
    let mut diagnostic = from_lines(Severity::Error, code, text);
    if let Some(step) = failed_step(text) {
        diagnostic.place_mut().step = Some(step);
    }
    diagnostic
}

/// The first line of `text` is the headline, and any others are a traceback or lines of a log.
fn from_lines(severity: Severity, code: Code, text: &str) -> Diagnostic {
    let Some((headline, trace)) = text.split_once('\n') else {
        return Diagnostic::new(severity, code, text);
    };
    let mut diagnostic = Diagnostic::new(severity, code, headline);
    diagnostic.place_mut().trace = Some(trace.to_owned());
    diagnostic
}

fn failed_step(text: &str) -> Option<FailedStep> {
    let (_, exception) = text.split_once(EXCEPTION_MARKER)?;
    let (_, rest) = exception.split_once(&format!("\n{STEP_MARKER}"))?;
    let (step, rest) = split_number(rest)?;
    let shard = rest.strip_prefix(SHARD_MARKER).and_then(split_number);
    let shard = shard.and_then(|(shard, _)| u32::try_from(shard).ok());
    Some(FailedStep {
        step: StepIndex(step),
        shard: shard.map(ShardIndex),
    })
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
    fn failure_of_a_released_worker_gets_its_code_and_step_and_keeps_its_text() {
        let text = "worker 1: the script raised KeyError: 7\n\
                    In step 1200, data shard 3, with training samples 4, 9.\n\
                    Traceback";
        let diagnostic = failure(text);
        assert_eq!(diagnostic.code, Code::SCRIPT_EXCEPTION);
        let step = FailedStep {
            step: StepIndex(1_200),
            shard: Some(ShardIndex(3)),
        };
        assert_eq!(diagnostic.failed_step(), Some(step));
        assert_eq!(diagnostic.to_string(), text);
        assert_eq!(failure("workers hung 3 times").code, Code::WORKER_HUNG);
        assert_eq!(failure("no disk").code, Code::OTHER);
    }

    #[test]
    fn released_programs_find_the_innermost_step_in_our_text() {
        let in_shard = FailedStep {
            step: StepIndex(12),
            shard: Some(ShardIndex(3)),
        };
        let in_update = FailedStep {
            shard: None,
            ..in_shard
        };
        let exception = Diagnostic::error(Code::OTHER, format!("{EXCEPTION_MARKER}KeyError"));
        let exception = exception.hint("check the key");
        let nested = exception.clone().in_step(in_shard, Some("samples 4, 9"));
        let nested = nested.in_step(in_update, None);
        assert_eq!(failed_step(&nested.to_string()), Some(in_shard));
        let text = exception.in_step(in_update, None).to_string();
        assert_eq!(failed_step(&text), Some(in_update));
    }
}
