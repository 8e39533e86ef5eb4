//! The Python process that imports a script's libraries once, and forks for each *round* of its
//! check. `convoy_worker.diagnostics.check_server` is the other end.

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};

use anyhow::Context;

/// The process is killed on drop.
pub(super) struct Server {
    process: Child,
    connection: BufReader<UnixStream>,
}

impl Server {
    /// `command` runs the worker's `check`. The script's output goes straight to this process's
    /// standard error.
    pub(super) fn start(mut command: Command) -> anyhow::Result<Self> {
        let (own_end, server_end) = UnixStream::pair().context("cannot create a socket")?;
        command.arg("--serve");
        command.args(["--parent-pid", &std::process::id().to_string()]);
        command.stdin(OwnedFd::from(server_end));
        command.stdout(std::io::stderr());
        Ok(Self {
            process: command.spawn().context("cannot start Python")?,
            connection: BufReader::new(own_end),
        })
    }

    /// Runs a round with these flags. Returns the status of its last process, or that of the server
    /// if it has ended.
    pub(super) fn run_round(&mut self, flags: &[String]) -> anyhow::Result<ExitStatus> {
        match self.ask(flags) {
            Some(status) => Ok(ExitStatus::from_raw(status)),
            None => self.process.wait().context("cannot wait for Python"),
        }
    }

    fn ask(&mut self, flags: &[String]) -> Option<i32> {
        let request = flags.join(" ") + "\n";
        let connection = self.connection.get_mut();
        connection.write_all(request.as_bytes()).ok()?;
        let mut answer = String::new();
        self.connection.read_line(&mut answer).ok()?;
        answer.trim_end().parse().ok()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process is idle, or has already ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
