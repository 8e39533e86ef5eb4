//! Runs a program in a sandbox that needs neither root nor a container engine.
//!
//! A program that calls [`run_if_requested`] first in `main` can be started again as a sandbox's
//! *launcher*. That creates user, mount, PID and IPC namespaces, and starts their *init*, which
//! builds the file system of a [`Policy`], applies Landlock and seccomp, and starts the program.
//!
//! **Invariant:** no process in the sandbox outlives its init, and the init not its launcher.
//!
//! **Absent:** limits on resources, and any restriction of the network.

mod mounts;
mod policy;
mod processes;
mod restrictions;

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use convoy_process::PARENT_PID_FLAG;

pub use policy::{Access, Grant, Policy, Program};
pub use processes::run_if_requested;

/// What to do if [`check`] fails.
pub const REQUIREMENTS: &str = "sandboxing needs Linux 5.14 or newer with Landlock and unprivileged user namespaces; see docs/how-to/isolate-jobs.md";

/// The command that starts `program` as a launcher, and the socket on which it expects
/// [`Policy::message`]. The socket gives one byte once the policy's program runs. The caller
/// appends [`PARENT_PID_FLAG`] and its pid.
///
/// # Errors
/// If no socket can be created.
pub fn launcher(program: &Path) -> std::io::Result<(Command, UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut command = Command::new(program);
    command
        .arg(processes::LAUNCHER_ARGUMENT)
        .env_clear()
        .stdin(OwnedFd::from(theirs));
    Ok((command, ours))
}

/// Builds an empty sandbox with `program` as its launcher. Blocks for some milliseconds.
///
/// # Errors
/// The step that this machine does not allow.
pub fn check(program: &Path) -> anyhow::Result<()> {
    let (mut command, mut socket) = launcher(program)?;
    command
        .args([PARENT_PID_FLAG, &std::process::id().to_string()])
        .stderr(Stdio::piped());
    let spawned = command.spawn();
    // The command holds the other end of the socket.
    drop(command);
    let child = spawned.with_context(|| format!("cannot start {}", program.display()))?;
    // A launcher that has failed reads nothing, and its output says why.
    let _ = socket.write_all(&Policy::system().message()?);
    let is_ready = socket.read_exact(&mut [0]).is_ok();
    let output = child.wait_with_output()?;
    if !is_ready {
        let text = String::from_utf8_lossy(&output.stderr);
        match text.trim().strip_prefix(processes::ERROR_PREFIX) {
            Some(reason) => bail!("{reason}"),
            None => bail!("{} ended with {}", program.display(), output.status),
        }
    }
    Ok(())
}
