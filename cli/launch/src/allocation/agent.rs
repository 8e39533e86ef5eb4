//! Starts and stops the agent of `convoy run`, a child process that in turn spawns the workers.

use std::fs::{File, OpenOptions};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use convoy_common::ids::{InvalidId, NodeId};
use convoy_files::FileError;
use convoy_process::{Child, ExitDescription, Signal, SignalError, Spawner};
use tokio::sync::watch;
use tokio::time::timeout;

use super::log_tail::last_lines;

/// The node id in a single-node run.
const LOCAL_NODE_ID: &str = "local";

/// Longer than the few seconds that the agent gives its workers to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long coordinators on other hosts may be unreachable, e.g. while a shared disk stalls.
const COORDINATOR_TIMEOUT_MS: &str = "60000";

/// The environment variable that selects the GPUs an agent may use.
pub(crate) const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";

/// The parameters for starting a [`LocalAgent`].
pub(crate) struct AgentCommand<'a> {
    pub(crate) binary: &'a Path,
    /// `http://host:port` of the coordinator.
    pub(crate) coordinator: String,
    /// Absolute path of the key shared with the coordinator, if any.
    pub(crate) cluster_key: Option<&'a Path>,
    /// The number of worker slots.
    pub(crate) slots: u32,
    /// Whether each slot has a GPU.
    pub(crate) gpus: bool,
    /// Where the agent stores the files of jobs.
    pub(crate) work_dir: &'a Path,
    /// The absolute folder against which the spec's relative paths are resolved.
    pub(crate) spec_dir: &'a Path,
    /// Overrides the agent's input store with the one that holds the downloaded data.
    pub(crate) input_dir: Option<PathBuf>,
    /// The agent's log file; its folder must exist.
    pub(crate) log: PathBuf,
    /// `None` in a single-node run.
    pub(crate) peers: Option<AgentPeers<'a>>,
}

/// Additional agent settings for a multi-node run.
pub(crate) struct AgentPeers<'a> {
    pub(crate) node: &'a NodeId,
    pub(crate) address: IpAddr,
    pub(crate) is_insecure: bool,
    /// The agent's share of the GPUs, for `CUDA_VISIBLE_DEVICES`.
    pub(crate) gpus: Option<&'a str>,
    pub(crate) cpus_per_slot: Option<u32>,
}

/// A running agent. The kernel terminates it if this process exits for any reason.
pub(crate) struct LocalAgent {
    child: Child,
    log: PathBuf,
    exit: watch::Receiver<Option<ExitDescription>>,
}

impl LocalAgent {
    pub(crate) fn start(command: AgentCommand<'_>) -> anyhow::Result<Self> {
        let stdout = open_log(&command.log)?;
        let stderr = stdout
            .try_clone()
            .map_err(|source| FileError::new("open", &command.log, source))?;
        let node = command
            .peers
            .as_ref()
            .map_or(LOCAL_NODE_ID, |peers| peers.node.as_str());
        let mut process = Command::new(command.binary);
        process
            .args(["--coordinator", &command.coordinator, "--node-id", node])
            .args(["--slots", &command.slots.to_string(), "--work-dir"])
            .arg(command.work_dir)
            .arg("--specs-from")
            .arg(command.spec_dir)
            // The run drains the node before it stops the agent.
            .args(["--drain-s", "0"])
            .arg("--untried")
            .stdout(stdout)
            .stderr(stderr);
        if let Some(folder) = &command.input_dir {
            process.env("CONVOY_CACHE", folder);
        }
        if command.gpus {
            process.arg("--gpus");
        }
        if let Some(key) = command.cluster_key {
            process.arg("--cluster-key").arg(key);
        }
        if let Some(peers) = &command.peers {
            process
                .args(["--advertised-host", &peers.address.to_string()])
                .args(["--coordinator-timeout-ms", COORDINATOR_TIMEOUT_MS])
                .args(peers.is_insecure.then_some("--insecure"))
                .envs(peers.gpus.map(|gpus| (VISIBLE_GPUS, gpus)));
            if let Some(cpus) = peers.cpus_per_slot {
                process.env(convoy_process::SLOT_CPUS_VARIABLE, cpus.to_string());
            }
        }
        let (exit_sender, exit) = watch::channel(None);
        let child = Spawner::start()?.spawn(process, move |description| {
            exit_sender.send_replace(Some(description.clone()));
        })?;
        Ok(Self {
            child,
            log: command.log,
            exit,
        })
    }

    /// The agent's node id in a single-node run.
    pub(crate) fn node() -> Result<NodeId, InvalidId> {
        NodeId::try_from(LOCAL_NODE_ID.to_owned())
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
    pub(crate) fn exit_reason(&self, description: &ExitDescription) -> String {
        format_exit_reason(self.pid(), description, &self.log, &last_lines(&self.log))
    }

    /// Stops the agent gracefully, which stops its workers first. Kills it after a timeout.
    pub(crate) async fn stop(&mut self) -> ExitDescription {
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
        message: "ended, but how is unknown".to_owned(),
        status: None,
    }
}

fn open_log(log: &Path) -> Result<File, FileError> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(log)
        .map_err(|source| FileError::new("open", log, source))
}

fn format_exit_reason(
    pid: u32,
    description: &ExitDescription,
    log: &Path,
    last_lines: &[String],
) -> String {
    let mut reason = format!(
        "the agent (pid {pid}) ended before the job: {description}; its log is {}",
        log.display()
    );
    for line in last_lines {
        reason.push_str("\n  ");
        reason.push_str(line);
    }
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
            reason,
            "the agent (pid 42) ended before the job: killed by signal 9 (SIGKILL); its log is /logs/agent.log\n  line 1"
        );
    }
}
