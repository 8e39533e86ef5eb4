//! One process of a contender: a coordinator, or an etcd.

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

/// From a kill to the end of a process.
const END_LIMIT: Duration = Duration::from_secs(10);
/// What is told of a log when its process ends unasked.
const LAST_LINES: usize = 8;

/// A process of a contender; dropped, it is killed.
pub(crate) struct Member {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Member {
    /// Starts the program of `command` with its arguments and variables; what it prints goes to the end of `log`.
    pub(crate) fn start(
        spawner: &Spawner,
        name: &str,
        command: &Command,
        log: &Path,
    ) -> anyhow::Result<Self> {
        Self::start_on(&Host::here(), spawner, name, command, log)
    }

    /// The same on one of several machines.
    pub(crate) fn start_on(
        host: &Host,
        spawner: &Spawner,
        name: &str,
        command: &Command,
        log: &Path,
    ) -> anyhow::Result<Self> {
        let own = std::env::current_exe().context("the path of this program is not known")?;
        let output = File::options()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("can't write {}", log.display()))?;
        let mut becoming = Command::new(own);
        becoming
            .args(["bench", "member"])
            .args(host.entrance())
            .arg(command.get_program())
            .args(command.get_args())
            .stdout(Stdio::from(output.try_clone()?))
            .stderr(Stdio::from(output));
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => becoming.env(name, value),
                None => becoming.env_remove(name),
            };
        }
        Ok(Self {
            name: name.to_owned(),
            child: spawner.spawn(becoming, |_| {})?,
            log: log.to_owned(),
        })
    }

    /// The process.
    pub(crate) fn pid(&self) -> u32 {
        self.child.pid()
    }

    /// What it has used.
    pub(crate) fn usage(&self) -> anyhow::Result<Usage> {
        usage(self.pid()).with_context(|| format!("of {}", self.name))
    }

    /// Ends it without a word, as `kill -9` does, and waits until it is gone.
    pub(crate) fn kill(&self) -> anyhow::Result<()> {
        self.child.signal(Signal::KILL)?;
        if self.child.wait_timeout(END_LIMIT).is_none() {
            bail!("{} is still there after SIGKILL", self.name);
        }
        Ok(())
    }

    /// # Errors
    /// If it has ended, with its last words.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        match self.child.exit() {
            None => Ok(()),
            Some(exit) => Err(anyhow!("{} ended ({exit}){}", self.name, self.last_words())),
        }
    }

    /// The end of its log.
    pub(crate) fn last_words(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<_> = log.lines().rev().take(LAST_LINES).collect();
        let lines: Vec<_> = lines.into_iter().rev().collect();
        format!("; its last words:\n  {}", lines.join("\n  "))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // One that ended by itself was told of before.
        let _ = self.kill();
    }
}

/// Ports of loopback that are free now. Nobody else takes one of them before a member does, unless it searches for one in
/// the same moment; the member says so then.
pub(crate) fn free_addresses(count: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    // All are held until the last is found, or some would be the same.
    let held = (0..count).map(|_| bind()).collect::<Result<Vec<_>, _>>();
    let held = held.context("no free port on loopback")?;
    let addresses = held.iter().map(TcpListener::local_addr);
    Ok(addresses.collect::<Result<_, _>>()?)
}

/// What `convoy bench member PROGRAM ...` does: becomes the program, and ends with whoever started it.
pub(crate) fn become_member(command: &[OsString]) -> anyhow::Error {
    match split(command) {
        Err(error) => error,
        Ok((parent, program, arguments)) => match die_with_parent(parent, Signal::KILL) {
            Err(orphaned) => orphaned.into(),
            // Returns only if it fails; the kernel keeps the promise to the new program.
            Ok(()) => {
                let error = Command::new(program).args(arguments).exec();
                anyhow!(error).context(format!("can't start {}", program.display()))
            }
        },
    }
}

/// Parent, program and its arguments.
fn split(command: &[OsString]) -> anyhow::Result<(u32, &Path, &[OsString])> {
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
    fn members_know_who_started_them() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        let command = words("etcd --name a --parent-pid 7");
        let (parent, program, arguments) = split(&command).unwrap();
        assert_eq!((parent, program), (7, Path::new("etcd")));
        assert_eq!(arguments, words("--name a"));
        for wrong in ["etcd", "etcd --name a", "etcd --parent-pid x"] {
            assert!(split(&words(wrong)).is_err(), "{wrong}");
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
