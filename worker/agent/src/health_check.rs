//! Runs the admin's `health_check` command.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::log_file::LogFile;
use crate::preflight::KillOnDrop;
use crate::worker_process::WorkerContext;

/// The time between the end of one run and the start of the next.
pub(crate) const INTERVAL: Duration = Duration::from_mins(1);

const TIMEOUT: Duration = Duration::from_mins(1);

/// The file with the command's output, in the agent's work folder.
const LOG_FILE: &str = "health-check.log";

/// Runs `script` in a shell. On failure, the error includes the last line that it printed.
pub(crate) async fn run(context: &WorkerContext, script: &str) -> Result<(), String> {
    let result = run_script(context, script).await;
    result.map_err(|error| format!("its health_check failed: {error:#}"))
}

async fn run_script(context: &WorkerContext, script: &str) -> anyhow::Result<()> {
    let mut command = Command::new("sh");
    // The third argument becomes `$0`, the name that the shell uses in its error messages.
    command
        .args(["-c", script, "health_check"])
        .stdin(Stdio::null());
    // The log holds only the latest run. If it can't be opened, for example on a full disk, the
    // check still runs.
    let path = context.work_dir.join(LOG_FILE);
    let _ = std::fs::remove_file(&path);
    let log = LogFile::open_at(path).ok();
    if let Some(log) = &log {
        command.stdout(log.writer()?).stderr(log.writer()?);
    }
    let (sender, exited) = oneshot::channel();
    let child = context.spawner.spawn(command, move |exit| {
        // The receiver is gone after a timeout.
        let _ = sender.send(exit.clone());
    })?;
    let _guard = KillOnDrop(child);
    let exit = timeout(TIMEOUT, exited).await.ok();
    let exit = exit.with_context(|| format!("timed out after {} s", TIMEOUT.as_secs()))??;
    if exit.success {
        return Ok(());
    }
    let lines = log.map(|log| log.last_lines()).unwrap_or_default();
    match lines.iter().rfind(|line| !line.trim().is_empty()) {
        Some(line) => bail!("{line} ({})", exit.message),
        None => bail!("{}", exit.message),
    }
}
