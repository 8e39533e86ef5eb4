//! The agent of a local run: a child process whose workers are its own children.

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

/// Name of this machine in a cluster that has no other.
const NODE: &str = "local";

/// The agent gives its workers a few seconds to end; this is longer, and still within a person's patience.
const GRACE: Duration = Duration::from_secs(10);

/// For which coordinators on other hosts may be out of reach, as while a shared disk stalls.
const PEERS_TIMEOUT_MS: &str = "60000";

/// The variable that says which GPUs an agent may use.
pub(crate) const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";

/// How to start it.
pub(crate) struct AgentCommand<'a> {
    /// The binary.
    pub(crate) binary: &'a Path,
    /// `http://host:port` of the coordinator.
    pub(crate) coordinator: String,
    /// The key that it shares with the coordinator, if there is one. Absolute.
    pub(crate) cluster_key: Option<&'a Path>,
    /// Workers it may run.
    pub(crate) slots: u32,
    /// Whether each has a GPU.
    pub(crate) gpus: bool,
    /// Where it keeps what belongs to jobs.
    pub(crate) work_dir: &'a Path,
    /// Where relative paths of the job's spec start. Absolute.
    pub(crate) specs_from: &'a Path,
    /// The input store, if not its own: the one that has downloaded the data.
    pub(crate) input_dir: Option<PathBuf>,
    /// Its own log; its folder exists.
    pub(crate) log: PathBuf,
    /// None if it is the only node.
    pub(crate) peers: Option<AgentPeers<'a>>,
}

/// What an agent needs among others.
pub(crate) struct AgentPeers<'a> {
    pub(crate) node: &'a NodeId,
    pub(crate) address: IpAddr,
    pub(crate) is_insecure: bool,
    /// Its share of the GPUs, for `CUDA_VISIBLE_DEVICES`.
    pub(crate) gpus: Option<&'a str>,
    pub(crate) cpus_per_slot: Option<u32>,
}

/// A running agent. The kernel ends it when this process ends, however that happens.
pub(crate) struct LocalAgent {
    child: Child,
    log: PathBuf,
    exit: watch::Receiver<Option<ExitDescription>>,
}

impl LocalAgent {
    /// Starts it.
    pub(crate) fn start(command: AgentCommand<'_>) -> anyhow::Result<Self> {
        let output = open_log(&command.log)?;
        let errors = output
            .try_clone()
            .map_err(|source| FileError::new("open", &command.log, source))?;
        let node = command
            .peers
            .as_ref()
            .map_or(NODE, |peers| peers.node.as_str());
        let mut process = Command::new(command.binary);
        process
            .args(["--coordinator", &command.coordinator, "--node-id", node])
            .args(["--slots", &command.slots.to_string(), "--work-dir"])
            .arg(command.work_dir)
            .arg("--specs-from")
            .arg(command.specs_from)
            // The run drains the node before it stops the agent.
            .args(["--drain-s", "0"])
            .arg("--untried")
            .stdout(output)
            .stderr(errors);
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
                .args(["--coordinator-timeout-ms", PEERS_TIMEOUT_MS])
                .args(peers.is_insecure.then_some("--insecure"))
                .envs(peers.gpus.map(|gpus| (VISIBLE_GPUS, gpus)));
            if let Some(cpus) = peers.cpus_per_slot {
                process.env(convoy_process::SLOT_CPUS_VARIABLE, cpus.to_string());
            }
        }
        let (told, exit) = watch::channel(None);
        let child = Spawner::start()?.spawn(process, move |how| {
            told.send_replace(Some(how.clone()));
        })?;
        Ok(Self {
            child,
            log: command.log,
            exit,
        })
    }

    /// The node that it is.
    pub(crate) fn node() -> Result<NodeId, InvalidId> {
        NodeId::try_from(NODE.to_owned())
    }

    /// Its process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.pid()
    }

    /// Its log.
    pub(crate) fn log(&self) -> &Path {
        &self.log
    }

    /// How it ended, once it has. Cancelling the wait loses nothing.
    pub(crate) async fn exited(&mut self) -> ExitDescription {
        match self.exit.wait_for(Option::is_some).await {
            Ok(how) => how.clone().unwrap_or_else(unknown_exit),
            Err(_) => unknown_exit(),
        }
    }

    /// Why a run fails whose agent has ended.
    pub(crate) fn exit_reason(&self, how: &ExitDescription) -> String {
        agent_reason(self.pid(), how, &self.log, &last_lines(&self.log))
    }

    /// Ends it in order: it ends its workers first. Kills it when that takes too long.
    pub(crate) async fn stop(&mut self) -> ExitDescription {
        self.child.begin_stop(GRACE);
        self.exited().await
    }

    /// Ends it and its workers at once.
    pub(crate) async fn kill(&mut self) -> Result<(), SignalError> {
        self.child.signal(Signal::KILL)?;
        // It can't refuse. Where the kernel holds it in an uninterruptible call, nobody is helped by waiting longer.
        let _ = timeout(GRACE, self.exited()).await;
        Ok(())
    }
}

/// The thread that waits for the child went away without a word, which it never does.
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

fn agent_reason(pid: u32, how: &ExitDescription, log: &Path, last_lines: &[String]) -> String {
    let mut reason = format!(
        "the agent (pid {pid}) ended before the job: {how}; its log is {}",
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
    fn dead_agent_is_told_with_log_and_last_lines() {
        let how = ExitDescription {
            success: false,
            message: "killed by signal 9 (SIGKILL)".to_owned(),
            status: None,
        };
        let reason = agent_reason(
            42,
            &how,
            Path::new("/logs/agent.log"),
            &["line 1".to_owned()],
        );
        assert_eq!(
            reason,
            "the agent (pid 42) ended before the job: killed by signal 9 (SIGKILL); its log is /logs/agent.log\n  line 1"
        );
    }
}
