//! The `--track` flag of `convoy run` and `convoy submit`. It starts `convoy track` as a background
//! process, which can outlive the command and whose failure can't affect the job.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::{Args, CommandFactory};
use convoy_cli::arguments::{ClusterFlags, DEFAULT_WORK_DIR};
use convoy_cli::failure::{UsageError, emit};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_launch::run::RunOptions;
use convoy_output::eprint_line;
use convoy_setup::commands::shell_quote;

use crate::arguments::{Arguments, Tracker};

/// How long a command waits for the upload to finish after the job has ended. This is shorter than
/// the time after which `convoy run` is forced to exit.
const FINISH_TIMEOUT: Duration = Duration::from_secs(15);

pub(in crate::commands) struct Exporter {
    tracker: Tracker,
    python: Option<PathBuf>,
    /// The flags that `convoy track` needs to find the job.
    flags: Vec<String>,
    log_folder: PathBuf,
    /// The background process, and a hint that says where its log is and how to restart it.
    started: OnceLock<(Child, String)>,
}

impl Exporter {
    pub(in crate::commands) fn for_run(tracker: Tracker, options: &RunOptions) -> Self {
        let flags = vec![format!("--work-dir={}", options.work_dir.display())];
        Self::new(tracker, options.python.clone(), &options.work_dir, flags)
    }

    /// Creates an exporter for a cluster job, passing on the cluster flags of this process's own
    /// command line.
    pub(in crate::commands) fn for_cluster(tracker: Tracker) -> Self {
        let matches = Arguments::command().get_matches();
        let mut flags = vec!["--cluster-only".to_owned()];
        for flag in ClusterFlags::augment_args(clap::Command::default()).get_arguments() {
            let (id, name) = (flag.get_id().as_str(), flag.get_long().unwrap_or_default());
            let values = matches
                .subcommand()
                .and_then(|(_, given)| given.get_raw(id));
            flags.extend(
                values
                    .into_iter()
                    .flatten()
                    .map(|value| format!("--{name}={}", value.display())),
            );
        }
        Self::new(tracker, None, Path::new(DEFAULT_WORK_DIR), flags)
    }

    fn new(tracker: Tracker, python: Option<PathBuf>, work_dir: &Path, flags: Vec<String>) -> Self {
        Self {
            tracker,
            python,
            flags,
            log_folder: work_dir.join("tracking"),
            started: OnceLock::new(),
        }
    }

    /// Checks the tracker's Python library and its configuration. The tracker's server does not
    /// have to be reachable.
    pub(in crate::commands) fn check(&self) -> anyhow::Result<()> {
        let mut command = super::python_command(self.python.as_deref(), self.tracker)?;
        let output = command.output().context("cannot start Python")?;
        let reason = String::from_utf8_lossy(&output.stderr);
        let message = format!("--track {}: {}", self.tracker.name(), reason.trim());
        ensure!(output.status.success(), UsageError::new(message));
        Ok(convoy_files::probe_writable(&self.log_folder)?)
    }

    /// Starts the background process. A failure is only a warning, since the job is already
    /// running.
    pub(in crate::commands) fn start(&self, job: &JobId) {
        let name = self.tracker.name();
        let mut words = Vec::from(["track", job.as_str(), "--to", name].map(str::to_owned));
        words.extend(
            self.python
                .iter()
                .map(|path| format!("--python={}", path.display())),
        );
        words.extend_from_slice(&self.flags);
        let log = self.log_folder.join(format!("{job}-{name}.log"));
        let line = Vec::from_iter(words.iter().map(|word| shell_quote(word))).join(" ");
        let hint = format!(
            "the log is {}; if the upload stops, resume it with `convoy {line}`",
            log.display()
        );
        let spawn = || {
            let log = File::options().create(true).append(true).open(&log)?;
            // This path also works if an upgrade has replaced the program meanwhile.
            let mut command = Command::new("/proc/self/exe");
            command.arg0("convoy");
            // A separate process group shields the child from Ctrl-C and from the terminal closing.
            command.args(&words).process_group(0).stdin(Stdio::null());
            command.stdout(log.try_clone()?).stderr(log).spawn()
        };
        match spawn() {
            Ok(child) => {
                eprint_line(format_args!("sending to {name} in the background: {hint}"));
                self.started.get_or_init(|| (child, hint));
            }
            Err(error) => emit(&Diagnostic::warning(
                Code::OTHER,
                format!("cannot start `convoy {line}`: {error}"),
            )),
        }
    }

    /// Waits briefly for the last metrics and the model to be sent, and reports the result.
    pub(in crate::commands) fn finish(self) {
        let Some((mut child, hint)) = self.started.into_inner() else {
            return;
        };
        let (name, started) = (self.tracker.name(), Instant::now());
        while matches!(child.try_wait(), Ok(None)) && started.elapsed() < FINISH_TIMEOUT {
            std::thread::sleep(Duration::from_millis(50));
        }
        match child.try_wait() {
            Ok(Some(status)) if status.success() => {
                eprint_line(format_args!("finished sending to {name}"))
            }
            Ok(None) => emit(
                &Diagnostic::note(format!("sending to {name} continues in the background"))
                    .hint(hint),
            ),
            Ok(Some(_)) | Err(_) => emit(
                &Diagnostic::warning(Code::OTHER, format!("sending to {name} failed")).hint(hint),
            ),
        }
    }
}
