//! Installs Debian packages, and waits while another process holds one of apt's locks. On a fresh
//! cloud machine that can last for minutes, since it installs updates after its first boot.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use convoy_output::eprint_line;
use convoy_setup::commands;

/// How apt reports that any of its locks is held. Its own option to wait covers only dpkg's lock.
const LOCK_MESSAGE: &str = "Could not get lock";
const LOCK_TIMEOUT: Duration = Duration::from_mins(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn install(packages: &[&str]) -> Result<()> {
    let apt = |arguments: &[&str]| {
        run_when_unlocked(&mut apt_get(arguments), LOCK_TIMEOUT, |holder| {
            let minutes = LOCK_TIMEOUT.as_secs() / 60;
            eprint_line(format_args!(
                "    waiting up to {minutes} minutes for apt: {holder}"
            ));
        })
    };
    let install = [&["install", "--yes", "--no-install-recommends"], packages].concat();
    let mut result = apt(&install);
    // The usual cause of failure is a missing or stale package index, so update it and retry.
    if result
        .as_ref()
        .is_err_and(|error| lock_line(error).is_none())
    {
        result = apt(&["update"]).and_then(|()| apt(&install));
    }
    result.with_context(|| {
        format!(
            "{} could not be installed; fix apt-get's error, then run the command again",
            packages.join(", ")
        )
    })
}

fn apt_get(arguments: &[&str]) -> Command {
    let mut command = Command::new("apt-get");
    command.args(arguments);
    command.env("DEBIAN_FRONTEND", "noninteractive");
    // Force English messages, because they are parsed.
    command.env("LC_ALL", "C");
    command
}

/// Repeats `command` while it fails because a lock is held. Calls `on_wait` once, with apt's
/// message.
fn run_when_unlocked(
    command: &mut Command,
    timeout: Duration,
    on_wait: impl FnOnce(&str),
) -> Result<()> {
    let started = Instant::now();
    let mut on_wait = Some(on_wait);
    loop {
        let Err(error) = commands::capture(command, "apt-get") else {
            return Ok(());
        };
        let Some(line) = lock_line(&error).filter(|_| started.elapsed() < timeout) else {
            return Err(error);
        };
        if let Some(on_wait) = on_wait.take() {
            on_wait(&line);
        }
        thread::sleep(RETRY_INTERVAL);
    }
}

/// The line in which apt names a lock and the process that holds it.
fn lock_line(error: &anyhow::Error) -> Option<String> {
    let message = error.to_string();
    let line = message.lines().find(|line| line.contains(LOCK_MESSAGE))?;
    Some(line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use rustix::fs::{FlockOperation, fcntl_lock};

    use super::*;

    #[test]
    fn update_waits_until_the_lock_is_released() {
        if !commands::succeeds("apt-get", &["--version"]) {
            return convoy_skip::report_unsupported("needs Debian's apt-get");
        }
        // An empty root folder, so that apt has no sources and changes nothing on this machine.
        let root = tempfile::tempdir().unwrap();
        let lists = root.path().join("var/lib/apt/lists");
        fs::create_dir_all(lists.join("partial")).unwrap();
        fs::create_dir_all(root.path().join("var/cache/apt")).unwrap();
        let configuration = root.path().join("apt.conf");
        fs::write(&configuration, format!("Dir {:?};", root.path())).unwrap();
        let mut update = apt_get(&["update"]);
        update.env("APT_CONFIG", configuration);
        let lock = File::create(lists.join("lock")).unwrap();
        fcntl_lock(&lock, FlockOperation::LockExclusive).unwrap();

        let error = run_when_unlocked(&mut update, Duration::ZERO, |_| {}).unwrap_err();
        assert!(lock_line(&error).is_some(), "{error}");

        let mut message = String::new();
        let release = |line: &str| {
            message = line.to_owned();
            drop(lock);
        };
        run_when_unlocked(&mut update, LOCK_TIMEOUT, release).unwrap();
        assert!(message.contains("lists/lock"), "{message}");
    }
}
