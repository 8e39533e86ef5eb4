//! Finds and runs uv, the Python package manager.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use convoy_inputs::Progress;
use convoy_process::python::find_tool;
use convoy_process::{Signal, signal_process};

use crate::PackagesError;

const POLL_PERIOD: Duration = Duration::from_millis(200);
/// A resolution takes seconds, or minutes if it clones repositories and downloads whole wheels.
const RESOLUTION_TIMEOUT: Duration = Duration::from_secs(3_600);

#[derive(Clone, Debug)]
pub struct Uv(PathBuf);

impl Uv {
    /// Finds the program that `CONVOY_UV` names, or else `uv`. Looks next to this program, next to
    /// `python` and on `PATH`.
    ///
    /// # Errors
    /// If there is no such program.
    pub fn find(python: Option<&Path>) -> Result<Self, PackagesError> {
        let configured = env::var_os("CONVOY_UV").filter(|name| !name.is_empty());
        let name = PathBuf::from(configured.unwrap_or_else(|| "uv".into()));
        let own_program = env::current_exe().ok();
        let programs = own_program.as_deref().into_iter().chain(python);
        let folders = Vec::from_iter(programs.map(|program| program.with_file_name("")));
        find_tool(&name, &folders)
            .map(Self)
            .ok_or(PackagesError::NoUv(name))
    }

    pub(crate) fn command(&self, folder: &Path) -> Command {
        let mut command = Command::new(&self.0);
        command.current_dir(folder).stdin(Stdio::null());
        command
    }
}

/// Returns the standard output, or on failure the standard error. Kills uv if `progress` is
/// cancelled.
pub(crate) fn capture(mut command: Command, progress: &Progress) -> Result<String, String> {
    let describe = |error| format!("cannot run uv: {error}");
    let child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(describe)?;
    let pid = child.id();
    // Wait for uv on another thread, so that this one can poll for cancellation and the timeout.
    let (sender, ended) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    let started = Instant::now();
    let output = loop {
        if let Ok(output) = ended.recv_timeout(POLL_PERIOD) {
            break output.map_err(describe)?;
        }
        if progress.advance(0).is_err() || started.elapsed() > RESOLUTION_TIMEOUT {
            // Ignore errors: uv may have exited already.
            let _ = signal_process(pid, Signal::KILL);
            return Err(format!(
                "uv timed out or was cancelled after {} s",
                started.elapsed().as_secs()
            ));
        }
    };
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(String::from_utf8_lossy(&output.stderr)
        .trim_end()
        .to_owned())
}
