//! Drives the processes of one benchmark competitor, one per rank, with JSON lines over stdin and
//! stdout.
//!
//! A *turn* is one timed run. Between its turns a group blocks on stdin while other groups run.
//!
//! **Invariant:** dropping a group kills its processes, and the kernel does so if this process
//! dies.

use std::fs::File;
use std::io::pipe;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use convoy_process::ExitDescription;
use convoy_testbed::child_process::{KillOnDrop, spawner};
use futures::future::{join_all, try_join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::time::timeout;

/// Enough for a result with a few thousand timings.
const MAX_LINE_BYTES: u64 = 256 << 10;
/// Enough for the end of a Python traceback.
const MAX_STDERR_BYTES: usize = 3_000;
/// Importing PyTorch takes ten seconds on a cold disk; more than this is a hang.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a process may take to exit after its stdin is closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// One member's response to a turn.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct TurnResult {
    /// The duration of each training step, or the total time of all all-reduces.
    pub(crate) seconds: Vec<f64>,
    /// The number of results that differ from the reference.
    #[serde(default)]
    pub(crate) wrong: u64,
    /// The last loss, which shows whether all competitors train alike.
    #[serde(default)]
    pub(crate) loss: Option<f64>,
    /// `None` if the competitor does not measure it.
    #[serde(default)]
    pub(crate) parts: Option<StepBreakdown>,
    /// Timed steps that were computed more than once.
    #[serde(default)]
    pub(crate) repeated: u64,
}

/// Mean seconds per phase of a step; see `convoy_graph_training::StepTimes`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct StepBreakdown {
    /// Waiting for batches.
    pub(crate) data: f64,
    pub(crate) forward: f64,
    pub(crate) backward: f64,
    /// Waiting for reductions that backward did not hide.
    pub(crate) reduction: f64,
    pub(crate) update: f64,
}

#[derive(Deserialize)]
struct Listening {
    listening: String,
}

#[derive(Deserialize)]
struct Ready {
    ready: Value,
}

/// The processes of one competitor, in rank order.
pub(crate) struct ProcessGroup {
    name: String,
    members: Vec<RankProcess>,
    metadata: Value,
}

impl ProcessGroup {
    /// Starts `world_size` processes, exchanges their addresses and waits until all are ready.
    pub(crate) async fn start(
        name: &str,
        world_size: u32,
        command: impl Fn() -> Command,
    ) -> anyhow::Result<Self> {
        Self::start_routed(name, world_size, command, Ok).await
    }

    /// Like [`Self::start`]. `route` maps a process's address to the address that its peers should
    /// connect to, such as that of a relay.
    pub(crate) async fn start_routed(
        name: &str,
        world_size: u32,
        command: impl Fn() -> Command,
        route: impl Fn(String) -> anyhow::Result<String>,
    ) -> anyhow::Result<Self> {
        let start = |rank: u32| {
            let mut command = command();
            command.args([
                "--rank",
                &rank.to_string(),
                "--world",
                &world_size.to_string(),
            ]);
            RankProcess::start(format!("{name}, process {rank}"), command)
        };
        let mut members = (0..world_size)
            .map(start)
            .collect::<anyhow::Result<Vec<_>>>()?;
        // Each process first reports the address on which it listens. It is then sent all
        // addresses, and reports that it is ready.
        let receives = members
            .iter_mut()
            .map(|member| member.receive::<Listening>(START_TIMEOUT));
        let listening = try_join_all(receives).await?;
        let addresses: Vec<_> = listening
            .into_iter()
            .map(|message| route(message.listening))
            .collect::<anyhow::Result<_>>()?;
        let mut group = Self {
            name: name.to_owned(),
            members,
            metadata: Value::Null,
        };
        let ready: Vec<Ready> = group
            .request_all(&json!({ "peers": addresses }), START_TIMEOUT)
            .await?;
        group.metadata = ready
            .into_iter()
            .next()
            .map_or(Value::Null, |first| first.ready);
        Ok(group)
    }

    /// The group's name and size, and the versions that rank 0 reported.
    pub(crate) fn metadata(&self) -> Value {
        json!({ "name": self.name, "processes": self.members.len(), "facts": self.metadata })
    }

    /// The process ids, by rank.
    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.members.iter().map(|member| member.child.0.pid())
    }

    /// Runs one turn on every member and returns the results by rank.
    pub(crate) async fn run_turn(
        &mut self,
        turn: &impl Serialize,
        time_limit: Duration,
    ) -> anyhow::Result<Vec<TurnResult>> {
        let results: Vec<TurnResult> = self.request_all(turn, time_limit).await?;
        if results.iter().any(|result| result.seconds.is_empty()) {
            bail!("{} returned a result without timings", self.name);
        }
        Ok(results)
    }

    async fn request_all<T: DeserializeOwned>(
        &mut self,
        request: &impl Serialize,
        time_limit: Duration,
    ) -> anyhow::Result<Vec<T>> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        let line = line.as_slice();
        // Concurrently, so that a crashed member is noticed even while its peers block on it.
        let requests = self.members.iter_mut().map(|member| async move {
            member.send(line).await?;
            member.receive(time_limit).await
        });
        try_join_all(requests).await
    }

    /// Closes each member's stdin and checks that all exit cleanly.
    pub(crate) async fn shutdown(self) -> anyhow::Result<()> {
        let shutdowns = self.members.into_iter().map(RankProcess::shutdown);
        join_all(shutdowns).await.into_iter().collect()
    }
}

struct RankProcess {
    name: String,
    child: KillOnDrop,
    input: Option<Sender>,
    output: BufReader<Receiver>,
    /// An unnamed temporary file, read only for error messages.
    stderr: File,
}

impl RankProcess {
    fn start(name: String, mut command: Command) -> anyhow::Result<Self> {
        let pipe_error = || format!("cannot create the pipes for {name}");
        let (child_stdin, input) = pipe().with_context(pipe_error)?;
        let (output, child_stdout) = pipe().with_context(pipe_error)?;
        let input = Sender::from_owned_fd(input.into()).with_context(pipe_error)?;
        let output = Receiver::from_owned_fd(output.into()).with_context(pipe_error)?;
        let stderr = tempfile::tempfile().context("cannot create a temporary file")?;
        command
            // One thread per process, whatever the libraries' defaults.
            .env("OMP_NUM_THREADS", "1")
            .env("MKL_NUM_THREADS", "1")
            .stdin(child_stdin)
            .stdout(child_stdout)
            .stderr(stderr.try_clone()?);
        Ok(Self {
            name,
            child: KillOnDrop(spawner()?.spawn_with_input(command, |_| {})?),
            input: Some(input),
            output: BufReader::new(output),
            stderr,
        })
    }

    async fn send(&mut self, line: &[u8]) -> anyhow::Result<()> {
        if let Some(input) = &mut self.input
            && input.write_all(line).await.is_ok()
        {
            return Ok(());
        }
        Err(self.exit_error().await)
    }

    async fn receive<T: DeserializeOwned>(&mut self, time_limit: Duration) -> anyhow::Result<T> {
        let mut line = String::new();
        let mut limited = (&mut self.output).take(MAX_LINE_BYTES);
        let Ok(read) = timeout(time_limit, limited.read_line(&mut line)).await else {
            return Err(self.error(&format!("gave no answer within {} s", time_limit.as_secs())));
        };
        let read = read.with_context(|| format!("cannot read from {}", self.name))?;
        if read == 0 {
            return Err(self.exit_error().await);
        }
        serde_json::from_str(&line)
            .with_context(|| format!("{} sent an invalid reply: {:?}", self.name, truncate(&line)))
    }

    async fn exit_error(&self) -> anyhow::Error {
        match self.wait_for_exit().await {
            Some(exit) => self.error(&format!("ended ({exit})")),
            None => self.error("ended (stopped answering)"),
        }
    }

    async fn wait_for_exit(&self) -> Option<ExitDescription> {
        let child = self.child.0.clone();
        let waited = tokio::task::spawn_blocking(move || child.wait_timeout(EXIT_TIMEOUT)).await;
        waited.ok().flatten()
    }

    async fn shutdown(mut self) -> anyhow::Result<()> {
        drop(self.input.take());
        match self.wait_for_exit().await {
            Some(exit) if exit.success => Ok(()),
            Some(_) => Err(self.exit_error().await),
            None => Err(self.error("did not exit when its input was closed")),
        }
    }

    /// An error with the name of the process, `problem`, and the end of its stderr.
    fn error(&self, problem: &str) -> anyhow::Error {
        let length = self.stderr.metadata().map_or(0, |metadata| metadata.len());
        let offset = length.saturating_sub(MAX_STDERR_BYTES as u64);
        let mut tail = [0; MAX_STDERR_BYTES];
        let read = self.stderr.read_at(&mut tail, offset).unwrap_or(0);
        let tail = String::from_utf8_lossy(&tail[..read]);
        let lines = Vec::from_iter(tail.lines().filter(|line| !line.trim().is_empty()));
        let name = &self.name;
        if lines.is_empty() {
            return anyhow!("{name} {problem}");
        }
        anyhow!(
            "{name} {problem}; its last output:\n  {}",
            lines.join("\n  ")
        )
    }
}

fn truncate(line: &str) -> String {
    line.trim_end().chars().take(200).collect()
}

#[cfg(test)]
mod tests;
