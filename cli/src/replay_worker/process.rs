//! Spawns a worker in `replay` mode, and exchanges requests and replies with it as JSON lines over
//! its standard input and output.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, bail, ensure};
use convoy_cli::formatting::printable_lines;
use convoy_replay::protocol::{Reply, Request};

/// Enough for the pictures of a batch of 10,000 samples.
const MAX_REPLY_BYTES: u64 = 1 << 30;

/// A running worker. Dropping this value kills the process.
pub(super) struct WorkerProcess {
    child: Child,
    replies: BufReader<ChildStdout>,
}

impl WorkerProcess {
    pub(super) fn spawn(mut command: Command) -> anyhow::Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("cannot start the worker")?;
        let replies = BufReader::new(child.stdout.take().expect("it is piped"));
        Ok(Self { child, replies })
    }

    /// Returns the first reply to `request`.
    pub(super) fn call(&mut self, request: &Request) -> anyhow::Result<Reply> {
        let line = serde_json::to_string(request)? + "\n";
        // A write error means that the worker has exited, which `receive` will report.
        if let Some(requests) = &mut self.child.stdin {
            let _ = requests.write_all(line.as_bytes());
        }
        self.receive()
    }

    pub(super) fn receive(&mut self) -> anyhow::Result<Reply> {
        loop {
            let (mut line, mut replies) = (Vec::new(), (&mut self.replies).take(MAX_REPLY_BYTES));
            if replies.read_until(b'\n', &mut line)? == 0 {
                bail!("the worker exited unexpectedly ({})", self.child.wait()?);
            }
            ensure!(replies.limit() > 0, "the worker's reply is too long");
            match serde_json::from_slice(&line) {
                Ok(Reply::Failed(reason)) => bail!("{}", printable_lines(&reason)),
                Ok(reply) => return Ok(reply),
                // Skip lines that are not replies, since libraries may print to standard output
                // too.
                Err(_) => {}
            }
        }
    }
}

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
