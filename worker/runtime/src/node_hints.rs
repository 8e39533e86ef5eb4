//! Adds a hint to script errors that were probably caused by the node's process limit or sandbox.
//! The script sees only a failed system call, and reports it before the node's agent has noticed
//! anything.

use convoy_process::PROCESS_LIMIT_VARIABLE;
use convoy_session::{OUTPUT_VARIABLE, SANDBOX_VARIABLE};

/// What Python reports for a failed `fork` and a failed `pthread_create`.
const PROCESS_ERRORS: [&str; 2] = ["BlockingIOError: [Errno 11]", "can't start new thread"];
const WRITE_ERROR: &str = "Read-only file system";
const READ_ERROR: &str = "FileNotFoundError";

/// Adds the likely cause to the first line of `reason`, which a traceback follows.
pub(crate) fn explain(reason: String) -> String {
    add_hint(reason, |name| std::env::var(name).ok())
}

fn add_hint(reason: String, variable: impl Fn(&str) -> Option<String>) -> String {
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
        _ => return reason,
    };
    let (first_line, rest) = reason.split_at(reason.find('\n').unwrap_or(reason.len()));
    format!("{first_line} ({hint}){rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_file_is_blamed_on_the_sandbox_only_inside_one() {
        let reason = "FileNotFoundError: 'a'\nTraceback";
        assert_eq!(add_hint(reason.to_owned(), |_| None), reason);
        let explained = add_hint(reason.to_owned(), |_| Some("1".to_owned()));
        assert!(
            explained.ends_with("member_folders setting)\nTraceback"),
            "{explained}"
        );
    }
}
