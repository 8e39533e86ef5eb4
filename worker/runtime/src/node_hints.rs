//! Adds a hint to script errors that were probably caused by the node's process limit or sandbox.
//! The script sees only a failed system call, and reports it before the node's agent has noticed
//! anything.

use convoy_common::diagnostic::Diagnostic;
use convoy_process::PROCESS_LIMIT_VARIABLE;
use convoy_session::{OUTPUT_VARIABLE, SANDBOX_VARIABLE};

/// What Python reports for a failed `fork` and a failed `pthread_create`.
const PROCESS_ERRORS: [&str; 2] = ["BlockingIOError: [Errno 11]", "can't start new thread"];
const WRITE_ERROR: &str = "Read-only file system";
const READ_ERROR: &str = "FileNotFoundError";

/// Adds the likely cause as the first hint.
pub(crate) fn explain(mut failure: Diagnostic) -> Diagnostic {
    if let Some(hint) = hint(&failure.to_string(), |name| std::env::var(name).ok()) {
        failure.hints.insert(0, hint);
    }
    failure
}

fn hint(reason: &str, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let is_sandboxed = variable(SANDBOX_VARIABLE).is_some();
    let hint = match variable(PROCESS_LIMIT_VARIABLE) {
        Some(limit) if PROCESS_ERRORS.iter().any(|error| reason.contains(error)) => format!(
            "the job probably exceeded this node's worker_process_limit of {limit} processes and threads"
        ),
        _ if is_sandboxed && reason.contains(WRITE_ERROR) => {
            format!("a non-admin user's job can write only under ${OUTPUT_VARIABLE} and $TMPDIR")
        }
        _ if is_sandboxed && reason.contains(READ_ERROR) => {
            "a non-admin user's job can read only uploaded files and the folders listed in the \
             agent's member_folders setting"
                .to_owned()
        }
        _ => return None,
    };
    Some(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_file_is_blamed_on_the_sandbox_only_inside_one() {
        let reason = "FileNotFoundError: 'a'\nTraceback";
        assert_eq!(hint(reason, |_| None), None);
        let hint = hint(reason, |_| Some("1".to_owned())).unwrap();
        assert!(hint.contains("member_folders"), "{hint}");
    }
}
