//! Runs the admin's `health_check` command.

use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::timeout;

use crate::check_process;
use crate::errors::error_text;
use crate::log_file::LogFile;
use crate::reaper::Reaper;
use crate::worker_process::WorkerContext;

/// The time between the end of one run and the start of the next.
pub(crate) const INTERVAL: Duration = Duration::from_mins(1);

const TIMEOUT: Duration = Duration::from_mins(1);
/// How long the processes of a check that has timed out may take to die.
const REAP_TIME: Duration = Duration::from_secs(5);

/// The file with the command's output, in the agent's work folder.
const LOG_FILE: &str = "health-check.log";

/// Runs `script` in a shell. On failure, the error includes the last line that it printed.
pub(crate) async fn run(context: &WorkerContext, script: &str) -> Result<(), String> {
    let result = run_script(context, script).await;
    result.map_err(|error| format!("its health_check failed: {}", error_text(&error)))
}

async fn run_script(context: &WorkerContext, script: &str) -> anyhow::Result<()> {
    let mut shell = Command::new("sh");
    // The third argument becomes `$0`, the name that the shell uses in its error messages.
    shell.args(["-c", script, "health_check"]);
    let (mut reaper, mut command) = Reaper::new(&shell)?;
    // The log holds only the latest run. If it can't be opened, for example on a full disk, the
    // check still runs.
    let path = context.work_dir.join(LOG_FILE);
    let _ = std::fs::remove_file(&path);
    let log = LogFile::open_at(path).ok();
    if let Some(log) = &log {
        command.stdout(log.writer()?).stderr(log.writer()?);
    }
    reaper.start();
    let time_limit = TIMEOUT + REAP_TIME;
    let mut check = pin!(check_process::run(&context.spawner, command, time_limit));
    let Ok(exit) = timeout(TIMEOUT, &mut check).await else {
        // Only the reaper finds all processes, so it gets the time to kill them.
        drop(reaper);
        check.await?;
        bail!("timed out after {} s", TIMEOUT.as_secs());
    };
    let exit = exit?.context("its exit status was lost")?;
    if exit.success {
        return Ok(());
    }
    let lines = log.map(|log| log.last_lines()).unwrap_or_default();
    match lines.iter().rfind(|line| !line.trim().is_empty()) {
        Some(line) => bail!("{line} ({})", exit.message),
        None => bail!("{}", exit.message),
    }
}
