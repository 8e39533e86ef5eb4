//! Finds the processes of a command without its supervisor, by a variable that they all inherit.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{fmt, fs, thread};

use convoy_common::ids::Incarnation;
use convoy_process::{Signal, signal_process};

pub(super) const MARKER_VARIABLE: &str = "CONVOY_PROCESS_MARKER";
const KILL_PERIOD: Duration = Duration::from_millis(100);

/// Identifies a worker among those of all agents on this machine.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ProcessMarker {
    /// The inode of the namespace in which `agent_pid` is valid.
    pid_namespace: u64,
    agent_pid: u32,
    incarnation: u64,
}

impl ProcessMarker {
    /// The marker of one of this agent's workers.
    pub(super) fn new(incarnation: Incarnation) -> Self {
        Self {
            pid_namespace: own_pid_namespace(),
            agent_pid: std::process::id(),
            incarnation: incarnation.0,
        }
    }

    /// Kills the worker's processes, and blocks until they are gone.
    pub(super) fn kill_processes(self) {
        while kill_matching(|marker| marker == self) > 0 {
            thread::sleep(KILL_PERIOD);
        }
    }

    fn read(pid: u32) -> Option<Self> {
        let variables = fs::read(format!("/proc/{pid}/environ")).ok()?;
        let prefix = format!("{MARKER_VARIABLE}=");
        let mut entries = variables.split(|byte| *byte == 0);
        let value = entries.find_map(|entry| entry.strip_prefix(prefix.as_bytes()))?;
        let mut fields = str::from_utf8(value).ok()?.split('-');
        Some(Self {
            pid_namespace: fields.next()?.parse().ok()?,
            agent_pid: fields.next()?.parse().ok()?,
            incarnation: fields.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for ProcessMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (namespace, pid) = (self.pid_namespace, self.agent_pid);
        write!(f, "{namespace}-{pid}-{}", self.incarnation)
    }
}

/// Kills the processes of commands whose agent is gone. They remain if their supervisor was killed
/// together with the agent, and would use the devices of the next workers.
pub(crate) fn kill_orphans() {
    let pid_namespace = own_pid_namespace();
    let killed = kill_matching(|marker| {
        let agent = format!("/proc/{}", marker.agent_pid);
        marker.pid_namespace == pid_namespace && !Path::new(&agent).exists()
    });
    if killed > 0 {
        tracing::warn!(
            killed,
            "killed processes that an earlier agent left running"
        );
    }
}

/// Returns the number of killed processes.
fn kill_matching(matches: impl Fn(ProcessMarker) -> bool) -> usize {
    let folders = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = folders.filter_map(|folder| folder.file_name().to_str()?.parse().ok());
    pids.filter(|pid| ProcessMarker::read(*pid).is_some_and(&matches))
        .filter(|pid| signal_process(*pid, Signal::KILL).is_ok())
        .count()
}

fn own_pid_namespace() -> u64 {
    fs::metadata("/proc/self/ns/pid").map_or(0, |namespace| namespace.ino())
}
