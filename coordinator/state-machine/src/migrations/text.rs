//! Reads the text that old journals and snapshots have in place of typed fields.
//!
//! **Invariant:** nothing here may change, since old journals are replayed with these functions.

use convoy_common::diagnostic::{Code, Diagnostic, FailedStep};
use convoy_common::exit::{ExitCause, MemoryLimit};
use convoy_common::ids::{ShardIndex, StepIndex};

/// The text before a script's exception.
const EXCEPTION_MARKER: &str = "the script raised ";
/// The text before the number of hangs, in the message of a job whose workers hung.
const HANG_MARKER: &str = "workers hung ";
/// The start of the line that names the step of an exception.
const STEP_MARKER: &str = "In step ";
const SHARD_MARKER: &str = ", data shard ";

/// Converts the text of a failure that came without a diagnostic.
pub(crate) fn failure(text: &str) -> Diagnostic {
    let code = if text.contains(EXCEPTION_MARKER) {
        Code::SCRIPT_EXCEPTION
    } else if text.contains(HANG_MARKER) {
        Code::WORKER_HUNG
    } else {
        Code::OTHER
    };
    let mut diagnostic = Diagnostic::error(code, text).with_short_summary();
    if let Some(step) = failed_step(text) {
        diagnostic.place_mut().step = Some(step);
    }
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

/// Whether a job excludes a node only for its kind of hardware. From cluster version 5 on, such an
/// exclusion has the node's numerics class.
pub(crate) fn is_kind_mismatch(reason: &str) -> bool {
    reason.contains(" computes other bits than its members: ")
}

/// Whether a numerics class describes a GPU. Only those of CPUs name an instruction set.
pub(crate) fn is_gpu_class(declared: &str) -> bool {
    !declared.contains("instruction set")
}

/// Whether a numerics class describes the worker of a script.
pub(crate) fn is_script_class(declared: &str) -> bool {
    declared.starts_with("Python ")
}

/// Why a process ended without success, from an exit report older than cluster version 5.
pub(crate) fn exit_cause(description: &str) -> ExitCause {
    if !description.contains("(SIGKILL)") && !description.contains("(SIGTERM)") {
        ExitCause::Failed
    } else if description.contains("(worker_memory_limit_mib)") {
        ExitCause::OutOfMemory(MemoryLimit::Agent)
    } else {
        ExitCause::Killed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_of_a_released_agent_gets_its_cause() {
        let killed = "killed by signal 9 (SIGKILL)";
        assert_eq!(exit_cause("exit code 1"), ExitCause::Failed);
        assert_eq!(exit_cause(killed), ExitCause::Killed);
        assert_eq!(
            exit_cause(&format!("{killed} (worker_memory_limit_mib)")),
            ExitCause::OutOfMemory(MemoryLimit::Agent)
        );
    }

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
}
