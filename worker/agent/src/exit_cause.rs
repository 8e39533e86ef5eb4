//! Classifies why a worker process exited, from what its agent can observe.

use std::os::unix::process::ExitStatusExt;

use convoy_common::exit::{ExitCause, MemoryLimit};
use convoy_common::job_kind::JobKind;
use convoy_process::{ExitDescription, Signal};

use crate::limits::Violation;

/// What the agent knows about a process's exit.
pub(crate) struct ExitEvidence<'a> {
    pub(crate) exit: &'a ExitDescription,
    pub(crate) kind: JobKind<()>,
    /// The limit of this node that the process exceeded, if any.
    pub(crate) violation: Option<Violation>,
    /// Whether the kernel's OOM killer ran just before the exit.
    pub(crate) follows_oom_kill: bool,
    /// The last lines of the process's log, oldest first.
    pub(crate) last_lines: &'a [String],
}

impl ExitEvidence<'_> {
    /// Returns the cause and a human-readable description.
    pub(crate) fn explain(&self) -> (ExitCause, String) {
        let (cause, description) = (self.cause(), &self.exit.message);
        if let Some(violation) = &self.violation {
            let advice = match (self.kind, violation.training_key()) {
                (JobKind::Training, Some(key)) => format!(" (a lower {key} may help)"),
                (JobKind::Training, None) | (JobKind::Command(()), _) => String::new(),
            };
            return (cause, format!("{violation}{advice}: {description}"));
        }
        let reason = match cause.memory_limit() {
            None | Some(MemoryLimit::Agent) => return (cause, description.clone()),
            Some(MemoryLimit::Kernel) => "out of memory, killed by the kernel's OOM killer",
            Some(MemoryLimit::Allocation) => "out of memory, an allocation failed",
            Some(MemoryLimit::Gpu) => "out of memory on its GPU",
        };
        (cause, format!("{reason}: {description}"))
    }

    fn cause(&self) -> ExitCause {
        if let Some(violation) = &self.violation {
            return violation.cause();
        }
        let Some(status) = self.exit.status else {
            return ExitCause::Failed;
        };
        let ended_by = |signal: Signal| status.signal() == Some(signal.as_raw());
        match status.code() {
            Some(0) => ExitCause::Completed,
            Some(code) => {
                MemoryLimit::from_exit_code(code).map_or(ExitCause::Failed, ExitCause::OutOfMemory)
            }
            None if ended_by(Signal::KILL) && self.follows_oom_kill => {
                ExitCause::OutOfMemory(MemoryLimit::Kernel)
            }
            None if ended_by(Signal::KILL) || ended_by(Signal::TERM) => ExitCause::Killed,
            // The Rust and C++ runtimes abort when an allocation fails, so only the log shows the
            // reason.
            None if ended_by(Signal::ABORT) => {
                let mut lines = self.last_lines.iter();
                let limit = lines.find_map(|line| MemoryLimit::from_error(line));
                limit.map_or(ExitCause::Crashed, ExitCause::OutOfMemory)
            }
            None => ExitCause::Crashed,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::ExitStatus;

    use super::*;

    fn cause(wait_status: i32, follows_oom_kill: bool, last_line: &str) -> ExitCause {
        let evidence = ExitEvidence {
            exit: &ExitStatus::from_raw(wait_status).into(),
            kind: JobKind::Training,
            violation: None,
            follows_oom_kill,
            last_lines: &[last_line.to_owned()],
        };
        let (cause, description) = evidence.explain();
        assert_eq!(
            description.contains("memory"),
            cause.memory_limit().is_some()
        );
        cause
    }

    #[test]
    fn out_of_memory_is_distinguished_from_kills_crashes_and_errors() {
        let memory = ExitCause::OutOfMemory;
        let [kill, term, abort] = [Signal::KILL, Signal::TERM, Signal::ABORT].map(Signal::as_raw);
        assert_eq!(cause(0, true, ""), ExitCause::Completed);
        assert_eq!(cause(1 << 8, true, ""), ExitCause::Failed);
        assert_eq!(cause(81 << 8, false, ""), memory(MemoryLimit::Gpu));
        assert_eq!(cause(kill, false, ""), ExitCause::Killed);
        assert_eq!(cause(term, true, ""), ExitCause::Killed);
        assert_eq!(cause(kill, true, ""), memory(MemoryLimit::Kernel));
        assert_eq!(cause(abort, false, "assertion failed"), ExitCause::Crashed);
        let line = "memory allocation of 64 bytes failed";
        assert_eq!(cause(abort, false, line), memory(MemoryLimit::Allocation));
    }

    #[test]
    fn only_a_training_job_is_advised_to_change_its_spec() {
        let describe = |kind: JobKind<()>| {
            let evidence = ExitEvidence {
                exit: &ExitStatus::from_raw(Signal::KILL.as_raw()).into(),
                kind,
                violation: Some(Violation::Disk {
                    folder: "/jobs".into(),
                    grown_mb: 900,
                    free_mb: 100,
                }),
                follows_oom_kill: false,
                last_lines: &[],
            };
            evidence.explain().1
        };
        assert!(describe(JobKind::Training).contains("checkpoints.keep_last"));
        assert!(!describe(JobKind::Command(())).contains("checkpoints"));
    }
}
