//! Runs the *agent* of one node of a `convoy run`: a child process that in turn spawns the workers.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_files::FileError;
use convoy_process::{Child, ExitDescription, Signal, SignalError, Spawner};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::timeout;

use super::log_tail::last_lines;

/// How long the agent may take to stop. This is longer than the few seconds that it gives its
/// workers to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A running agent. The kernel terminates it if this process exits for any reason.
pub struct LocalAgent {
    child: Child,
    log: PathBuf,
    exit: watch::Receiver<Option<ExitDescription>>,
}

impl LocalAgent {
    /// Starts the agent and appends its output to `log`, whose folder must exist. The temporary
    /// `credentials` folder is removed when the agent exits.
    pub(super) fn start(
        mut command: Command,
        log: PathBuf,
        credentials: Option<TempDir>,
    ) -> anyhow::Result<Self> {
        let open_error = |source| FileError::new("open", &log, source);
        let stdout = File::options().create(true).append(true).open(&log);
        let stdout = stdout.map_err(open_error)?;
        command.stderr(stdout.try_clone().map_err(open_error)?);
        command.stdout(stdout);
        let (exit_sender, exit) = watch::channel(None);
        let child = Spawner::start()?.spawn(command, move |description| {
            drop(credentials);
            exit_sender.send_replace(Some(description.clone()));
        })?;
        Ok(Self { child, log, exit })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.pid()
    }

    pub(crate) fn log(&self) -> &Path {
        &self.log
    }

    /// Waits for the agent to exit. Cancel-safe.
    pub(crate) async fn exited(&mut self) -> ExitDescription {
        match self.exit.wait_for(Option::is_some).await {
            Ok(description) => description.clone().unwrap_or_else(unknown_exit),
            Err(_) => unknown_exit(),
        }
    }

    /// The run's failure message after the agent exited early.
    pub(crate) fn exit_reason(&self, description: &ExitDescription) -> Diagnostic {
        format_exit_reason(self.pid(), description, &self.log, &last_lines(&self.log))
    }

    /// Stops the agent gracefully, which stops its workers first. Kills it after a timeout.
    pub async fn stop(&mut self) -> ExitDescription {
        self.child.begin_stop(STOP_TIMEOUT);
        self.exited().await
    }

    /// Kills the agent and its workers.
    pub(crate) async fn kill(&mut self) -> Result<(), SignalError> {
        self.child.signal(Signal::KILL)?;
        // Bound the wait: the process may be stuck in an uninterruptible system call.
        let _ = timeout(STOP_TIMEOUT, self.exited()).await;
        Ok(())
    }
}

/// Fallback for when the thread that waits for the child exits without a report; not expected.
fn unknown_exit() -> ExitDescription {
    ExitDescription {
        success: false,
        message: "exit status unknown".to_owned(),
        status: None,
    }
}

fn format_exit_reason(
    pid: u32,
    description: &ExitDescription,
    log: &Path,
    last_lines: &[String],
) -> Diagnostic {
    let headline = format!("the agent (pid {pid}) exited unexpectedly: {description}");
    let mut reason = Diagnostic::error(Code::NODE_LOST, headline);
    let place = reason.place_mut();
    place.log = Some(log.display().to_string());
    place.trace = (!last_lines.is_empty()).then(|| last_lines.join("\n"));
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_reason_includes_log_path_and_last_lines() {
        let description = ExitDescription {
            success: false,
            message: "killed by signal 9 (SIGKILL)".to_owned(),
            status: None,
        };
        let reason = format_exit_reason(
            42,
            &description,
            Path::new("/logs/agent.log"),
            &["line 1".to_owned()],
        );
        assert_eq!(
            reason.to_string(),
            "the agent (pid 42) exited unexpectedly: killed by signal 9 (SIGKILL); its log is /logs/agent.log\nline 1"
        );
    }
}
