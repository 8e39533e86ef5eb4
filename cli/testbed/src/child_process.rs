//! Runs a testbed process, such as a coordinator, an agent or etcd, that logs to a file and dies
//! with its parent.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use convoy_process::{Child, PARENT_PID_FLAG, Signal, Spawner, die_with_parent};

use crate::hosts::Host;
use crate::processes::{Usage, usage};

/// How long a killed process may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Log lines to report after an unexpected exit.
const LOG_TAIL_LINES: usize = 8;

/// A child process that is killed on drop.
pub(crate) struct ChildProcess {
    name: String,
    child: Child,
    log: PathBuf,
}

impl ChildProcess {
    /// Starts `command` with its arguments and environment, appending its output to `log`.
    pub(crate) fn start(
        spawner: &Spawner,
        name: &str,
        command: &Command,
        log: &Path,
    ) -> anyhow::Result<Self> {
        Self::start_on(&Host::local(), spawner, name, command, log)
    }

    /// Like [`Self::start`], in the namespaces of `host`.
    pub(crate) fn start_on(
        host: &Host,
        spawner: &Spawner,
        name: &str,
        command: &Command,
        log: &Path,
    ) -> anyhow::Result<Self> {
        let current_exe =
            std::env::current_exe().context("the path of this program is not known")?;
        let output = File::options()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("can't write {}", log.display()))?;
        let mut wrapper = Command::new(current_exe);
        wrapper
            .args(["bench", "member"])
            .args(host.command_prefix())
            .arg(command.get_program())
            .args(command.get_args())
            .stdout(Stdio::from(output.try_clone()?))
            .stderr(Stdio::from(output));
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => wrapper.env(name, value),
                None => wrapper.env_remove(name),
            };
        }
        Ok(Self {
            name: name.to_owned(),
            child: spawner.spawn(wrapper, |_| {})?,
            log: log.to_owned(),
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.pid()
    }

    /// CPU time and resident memory.
    pub(crate) fn usage(&self) -> anyhow::Result<Usage> {
        usage(self.pid()).with_context(|| format!("of {}", self.name))
    }

    /// Sends `SIGKILL` and waits for the exit.
    pub(crate) fn kill(&self) -> anyhow::Result<()> {
        self.child.signal(Signal::KILL)?;
        if self.child.wait_timeout(EXIT_TIMEOUT).is_none() {
            bail!("{} is still there after SIGKILL", self.name);
        }
        Ok(())
    }

    /// # Errors
    /// If the process has exited. The error includes the end of its log.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        match self.child.exit() {
            None => Ok(()),
            Some(exit) => Err(anyhow!("{} ended ({exit}){}", self.name, self.log_tail())),
        }
    }

    /// The end of the log, formatted as a suffix for an error message.
    pub(crate) fn log_tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<_> = log.lines().rev().take(LOG_TAIL_LINES).collect();
        let lines: Vec<_> = lines.into_iter().rev().collect();
        format!("; its last words:\n  {}", lines.join("\n  "))
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // An earlier exit has been reported already.
        let _ = self.kill();
    }
}

/// Finds unused loopback ports. Another process may still take one first; the child then reports
/// the error.
pub(crate) fn free_addresses(count: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    // Keep all listeners open until the end, so that the ports are distinct.
    let listeners = (0..count).map(|_| bind()).collect::<Result<Vec<_>, _>>();
    let listeners = listeners.context("no free port on loopback")?;
    let addresses = listeners.iter().map(TcpListener::local_addr);
    Ok(addresses.collect::<Result<_, _>>()?)
}

/// Implements `convoy bench member PROGRAM ...`: sets the parent-death signal, then execs the
/// program.
pub(crate) fn exec_child(command: &[OsString]) -> anyhow::Error {
    match parse_command(command) {
        Err(error) => error,
        Ok((parent, program, arguments)) => match die_with_parent(parent, Signal::KILL) {
            Err(parent_death_error) => parent_death_error.into(),
            // `exec` returns only on failure, and preserves the parent-death signal.
            Ok(()) => {
                let error = Command::new(program).args(arguments).exec();
                anyhow!(error).context(format!("can't start {}", program.display()))
            }
        },
    }
}

/// Returns (parent PID, program, arguments).
fn parse_command(command: &[OsString]) -> anyhow::Result<(u32, &Path, &[OsString])> {
    let [program, arguments @ .., flag, parent] = command else {
        bail!("this is for convoy's own use: a program, its arguments, {PARENT_PID_FLAG} PID");
    };
    let parent = parent.to_str().and_then(|text| text.parse().ok());
    match parent {
        Some(parent) if flag == PARENT_PID_FLAG => Ok((parent, Path::new(program), arguments)),
        Some(_) | None => bail!("the command ends without {PARENT_PID_FLAG} PID"),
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
