//! The only place that reads Convoy's own messages. Released versions had no codes, so their
//! workers, coordinators and journals can be understood only by their text.
//!
//! **Invariant:** nothing here may change. Old journals are replayed with these functions, and
//! released programs look for the markers in the text that we write today.

use crate::diagnostic::{Code, Diagnostic, FailedStep};
use crate::exit::{ExitCause, MemoryLimit};
use crate::ids::{ShardIndex, StepIndex};

/// The text before a script's exception; see `worker/python/convoy_worker/process/errors.py`.
pub const EXCEPTION_MARKER: &str = "the script raised ";
/// The text before the number of hangs, in the message of a job whose workers hung.
pub const HANG_MARKER: &str = "workers hung ";
/// The start of the line that names the step of an exception.
pub(crate) const STEP_MARKER: &str = "In step ";
pub(crate) const SHARD_MARKER: &str = ", data shard ";

/// The start of the line on which a program of any version prints its error.
pub const ERROR_PREFIX: &str = "error: ";
/// Part of the reason for which a job excludes a node whose code differs.
pub const CHANGED_CODE_MARKER: &str = "has changed code";
/// The start of the rollback reason of a generation that adopted a checkpoint after a recovery.
pub const RECOVERY_MARKER: &str = "the cluster was recovered";
/// The start of the exit description of a command's worker that the leader stopped.
pub const STOPPED_MARKER: &str = "stopped, as another worker failed";
/// The start of the warning that a job shows while its uploads fail.
pub const UPLOAD_FAILURE_MARKER: &str = "checkpoints can't be uploaded";
/// The start of the warning about an upload that waits out an outage, and has not failed yet.
pub const UPLOAD_DELAY_MARKER: &str = "an upload is waiting for the bucket";
/// The text before the steps that the bucket lacks, in a job's upload annotation.
pub const MISSING_UPLOADS_MARKER: &str = ", still without steps";
/// The text before the key, in the error of a program that is older than a key of the job's spec.
const UNKNOWN_KEY_MARKER: &str = "job spec as JSON: unknown field `";

/// The key of a job's spec, without its table, that the program which wrote `text` doesn't know.
#[must_use]
pub fn unknown_spec_key(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once(UNKNOWN_KEY_MARKER)?;
    Some(rest.split_once('`')?.0)
}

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

/// Whether a job excludes a node because its code differs.
#[must_use]
pub fn is_changed_code(reason: &str) -> bool {
    reason.contains(CHANGED_CODE_MARKER)
}

/// Whether a job excludes a node only for its kind of hardware. From cluster version 5 on, such an
/// exclusion has the node's numerics class.
#[must_use]
pub fn is_kind_mismatch(reason: &str) -> bool {
    reason.contains(" computes other bits than its members: ")
}

/// Whether a numerics class describes a GPU. Only those of CPUs name an instruction set.
#[must_use]
pub fn is_gpu_class(declared: &str) -> bool {
    !declared.contains("instruction set")
}

/// Whether a numerics class describes the worker of a script.
#[must_use]
pub fn is_script_class(declared: &str) -> bool {
    declared.starts_with("Python ")
}

/// Whether a job was rolled back because its cluster was recovered.
#[must_use]
pub fn is_recovery(rollback_reason: &str) -> bool {
    rollback_reason.starts_with(RECOVERY_MARKER)
}

/// Why a process ended without success, from an exit report older than cluster version 5.
#[must_use]
pub fn exit_cause(description: &str) -> ExitCause {
    if !description.contains("(SIGKILL)") && !description.contains("(SIGTERM)") {
        ExitCause::Failed
    } else if description.contains("(worker_memory_limit_mib)") {
        ExitCause::OutOfMemory(MemoryLimit::Agent)
    } else {
        ExitCause::Killed
    }
}

/// Whether an exit's description has its own verb, as in "ended with its agent".
#[must_use]
pub fn exit_has_verb(description: &str) -> bool {
    description.starts_with("ended")
}

/// Whether an exit's description is that of a command's worker that the leader stopped.
#[must_use]
pub fn was_stopped_by_leader(description: &str) -> bool {
    description.starts_with(STOPPED_MARKER)
}

/// Whether a worker could not start because its disk is full, over quota or read-only: ENOSPC,
/// EDQUOT, EROFS, or the input store's own check. Exit reports have only text.
#[must_use]
pub fn is_disk_error(reason: &str) -> bool {
    let markers = [
        "(os error 28)",
        "(os error 122)",
        "(os error 30)",
        "don't fit on the disk",
    ];
    markers.iter().any(|marker| reason.contains(marker))
}

#[must_use]
pub fn is_upload_failure(warning: &str) -> bool {
    warning.starts_with(UPLOAD_FAILURE_MARKER)
}

#[must_use]
pub fn is_upload_delay(warning: &str) -> bool {
    warning.starts_with(UPLOAD_DELAY_MARKER)
}

/// Whether a job's upload annotation lists steps that the bucket lacks.
#[must_use]
pub fn lacks_uploads(annotation: &str) -> bool {
    annotation.contains(MISSING_UPLOADS_MARKER)
}

/// The step in an annotation that ends with a [`crate::bucket::uploaded_note`].
#[must_use]
pub fn uploaded_step(annotation: &str) -> Option<StepIndex> {
    let (_, rest) = annotation.rsplit_once(" step ")?;
    rest.split(' ').next()?.parse().ok().map(StepIndex)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::uploaded_note;

    #[test]
    fn uploaded_step_is_read_from_either_note() {
        for is_finished in [false, true] {
            let note = uploaded_note(3, 120, is_finished);
            let annotation = format!("s3://b/job{MISSING_UPLOADS_MARKER} [60],{note}");
            assert_eq!(uploaded_step(&annotation), Some(StepIndex(120)));
            assert!(lacks_uploads(&annotation));
        }
    }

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
