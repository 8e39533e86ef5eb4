//! Starts the processes of a testbed, such as coordinators, agents or etcd, so that none outlives
//! its handle or this process.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use convoy_process::{
    Child, PARENT_PID_FLAG, Signal, SpawnError, Spawner, die_with_parent, sibling_binary,
};

use crate::namespace::Namespace;

/// How long a killed process may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Log lines to report after an unexpected exit.
const LOG_TAIL_LINES: usize = 8;

/// A child is killed when the thread that forked it exits. So all children are forked by one
/// spawner thread, which lives as long as this process.
static SPAWNER: LazyLock<Result<Spawner, SpawnError>> = LazyLock::new(Spawner::start);

/// Starts the processes that must not outlive this one.
pub fn spawner() -> anyhow::Result<&'static Spawner> {
    Ok(SPAWNER.as_ref()?)
}

/// Kills its process when dropped.
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // An error is ignored: signalling fails only for processes that we don't own.
        // Wait for the exit only if the signal was sent.
        if self.0.signal(Signal::KILL).unwrap_or(false) {
            let _ = self.0.wait_timeout(EXIT_TIMEOUT);
        }
    }
}

/// A process that logs to a file and is killed on drop.
pub struct ChildProcess {
    name: String,
    child: KillOnDrop,
    log: PathBuf,
}

impl ChildProcess {
    /// Starts `command` with its arguments and environment, appending its output to `log`.
    pub fn start(name: &str, command: &Command, log: &Path) -> anyhow::Result<Self> {
        Self::start_in(&Namespace::default(), name, command, log)
    }

    /// Like [`Self::start`], inside `namespace`.
    pub fn start_in(
        namespace: &Namespace,
        name: &str,
        command: &Command,
        log: &Path,
    ) -> anyhow::Result<Self> {
        let output = File::options()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("can't write {}", log.display()))?;
        // The wrapper makes the child die with this process, then execs it; see `exec_child`.
        let mut wrapper = Command::new(sibling_binary("convoy")?);
        wrapper
            .args(["bench", "member"])
            .args(namespace.command_prefix())
            .arg(command.get_program())
            .args(command.get_args())
            .stdout(output.try_clone()?)
            .stderr(output);
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => wrapper.env(name, value),
                None => wrapper.env_remove(name),
            };
        }
        Ok(Self {
            name: name.to_owned(),
            child: KillOnDrop(spawner()?.spawn(wrapper, |_| {})?),
            log: log.to_owned(),
        })
    }

    pub fn pid(&self) -> u32 {
        self.child.0.pid()
    }

    /// Sends `SIGKILL` and waits for the exit.
    pub fn kill(&self) -> anyhow::Result<()> {
        self.child.0.signal(Signal::KILL)?;
        if self.child.0.wait_timeout(EXIT_TIMEOUT).is_none() {
            bail!("{} is still running after SIGKILL", self.name);
        }
        Ok(())
    }

    /// # Errors
    /// If the process has exited. The error includes the end of its log.
    pub fn check(&self) -> anyhow::Result<()> {
        let Some(exit) = self.child.0.exit() else {
            return Ok(());
        };
        let log = fs::read(&self.log).unwrap_or_default();
        let tail = last_lines(&String::from_utf8_lossy(&log), LOG_TAIL_LINES);
        bail!("{} ended ({exit}); its last output:\n  {tail}", self.name)
    }
}

/// The members of a replicated service, by index. One that was killed on purpose is `None`.
#[derive(Default)]
pub struct Replicas {
    pub processes: Vec<Option<ChildProcess>>,
}

impl Replicas {
    /// # Errors
    /// If a member has exited without being killed.
    pub fn check(&self) -> anyhow::Result<()> {
        self.processes
            .iter()
            .flatten()
            .try_for_each(ChildProcess::check)
    }

    pub fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.processes[index]
            .take()
            .map_or(Ok(()), |member| member.kill())
    }
}

/// The last `count` lines of `text`, with all but the first indented for an error message.
#[must_use]
pub fn last_lines(text: &str, count: usize) -> String {
    let lines = Vec::from_iter(text.lines());
    lines[lines.len().saturating_sub(count)..].join("\n  ")
}

/// Finds unused loopback ports. Another process may still take one first; the child then reports
/// the error.
pub fn free_addresses(count: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    // Keep all listeners open until the end, so that the ports are distinct.
    let listeners = (0..count).map(|_| bind()).collect::<Result<Vec<_>, _>>();
    let listeners = listeners.context("no free port on loopback")?;
    let addresses = listeners.iter().map(TcpListener::local_addr);
    Ok(addresses.collect::<Result<_, _>>()?)
}

/// Implements `convoy bench member PROGRAM ...`: sets the parent-death signal, then execs the
/// program.
#[must_use]
pub fn exec_child(command: &[OsString]) -> anyhow::Error {
    let (parent, program, arguments) = match parse_command(command) {
        Ok(parsed) => parsed,
        Err(error) => return error,
    };
    if let Err(error) = die_with_parent(parent, Signal::KILL) {
        return error.into();
    }
    // `exec` returns only on failure, and preserves the parent-death signal.
    let error = Command::new(program).args(arguments).exec();
    anyhow!(error).context(format!("can't start {}", program.display()))
}

/// Returns (parent PID, program, arguments).
fn parse_command(command: &[OsString]) -> anyhow::Result<(u32, &Path, &[OsString])> {
    let [program, arguments @ .., flag, parent] = command else {
        bail!(
            "this command is for internal use only; expected a program, its arguments, {PARENT_PID_FLAG} PID"
        );
    };
    let parent = parent.to_str().and_then(|text| text.parse().ok());
    match parent {
        Some(parent) if flag == PARENT_PID_FLAG => Ok((parent, Path::new(program), arguments)),
        Some(_) | None => bail!("the command must end with {PARENT_PID_FLAG} PID"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_pid_is_parsed_from_the_end_of_the_command() {
        let argv = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        let command = argv("etcd --name a --parent-pid 7");
        let (parent, program, arguments) = parse_command(&command).unwrap();
        assert_eq!((parent, program), (7, Path::new("etcd")));
        assert_eq!(arguments, argv("--name a"));
        for invalid in ["etcd", "etcd --name a", "etcd --parent-pid x"] {
            assert!(parse_command(&argv(invalid)).is_err(), "{invalid}");
        }
    }

    #[test]
    fn addresses_differ() {
        let mut addresses = free_addresses(5).unwrap();
        addresses.sort_unstable();
        addresses.dedup();
        assert_eq!(addresses.len(), 5);
    }
}
