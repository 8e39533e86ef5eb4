//! Drives the processes of one benchmark competitor, one per rank, with JSON lines over stdin and
//! stdout.
//!
//! A *turn* is one timed run. Between its turns a group blocks on stdin while other groups run.
//!
//! **Invariant:** dropping a group kills its processes, and the kernel does so if this process
//! dies.

use std::io::{PipeReader, pipe};
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use convoy_process::{Child, Signal, Spawner};
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::sync::watch;
use tokio::time::timeout;

/// Enough for a result with a few thousand timings.
const MAX_LINE_BYTES: u64 = 256 << 10;
/// Enough for the end of a Python traceback.
const MAX_STDERR_BYTES: usize = 3_000;
/// Importing PyTorch takes ten seconds on a cold disk; more than this is a hang.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a process may take to exit after its stdin is closed or it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to keep reading the stderr pipe of an exited process.
const STDERR_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// One member's response to a turn.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct TurnResult {
    /// Timed portions of the turn.
    pub(super) seconds: Vec<f64>,
    /// The number of results that differ from the reference.
    #[serde(default)]
    pub(super) wrong: u64,
    /// The last loss, which shows whether all competitors train alike.
    #[serde(default)]
    pub(super) loss: Option<f64>,
    /// `None` if the competitor does not measure it.
    #[serde(default)]
    pub(super) parts: Option<StepBreakdown>,
    /// Timed steps that were computed more than once.
    #[serde(default)]
    pub(super) repeated: u64,
}

/// Mean seconds per phase of a step; see `convoy_training::StepTimes`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(super) struct StepBreakdown {
    /// Waiting for batches.
    pub(super) data: f64,
    pub(super) forward: f64,
    pub(super) backward: f64,
    /// Waiting for reductions that backward did not hide.
    pub(super) reduction: f64,
    pub(super) update: f64,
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
pub(super) struct ProcessGroup {
    name: String,
    members: Vec<RankProcess>,
    metadata: Value,
}

impl ProcessGroup {
    /// Starts `world` processes, exchanges their addresses and waits until all are ready.
    pub(super) async fn start(
        spawner: &Spawner,
        name: &str,
        world: u32,
        command: impl Fn() -> Command,
    ) -> anyhow::Result<Self> {
        let start = |rank: u32| {
            let mut command = command();
            command.args(["--rank", &rank.to_string(), "--world", &world.to_string()]);
            RankProcess::start(spawner, format!("{name}, process {rank}"), command)
        };
        let mut members = (0..world).map(start).collect::<anyhow::Result<Vec<_>>>()?;
        let receives = members
            .iter_mut()
            .map(|rank_process| rank_process.receive::<Listening>(START_TIMEOUT));
        let listening = try_join_all(receives).await?;
        let addresses: Vec<_> = listening
            .into_iter()
            .map(|message| message.listening)
            .collect();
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
    pub(super) fn metadata(&self) -> Value {
        json!({ "name": self.name, "processes": self.members.len(), "facts": self.metadata })
    }

    /// The highest peak resident memory of any member.
    pub(super) fn peak_bytes(&self) -> Option<u64> {
        let peak = |rank_process: &RankProcess| {
            crate::processes::peak_resident_bytes(rank_process.child.pid())
        };
        self.members.iter().filter_map(peak).max()
    }

    /// Runs one turn on every member and returns the results by rank.
    pub(super) async fn run_turn(
        &mut self,
        turn: &impl Serialize,
        limit: Duration,
    ) -> anyhow::Result<Vec<TurnResult>> {
        let results: Vec<TurnResult> = self.request_all(turn, limit).await?;
        if results.iter().any(|result| result.seconds.is_empty()) {
            bail!("{} answered without a time", self.name);
        }
        Ok(results)
    }

    async fn request_all<T: for<'a> Deserialize<'a>>(
        &mut self,
        request: &impl Serialize,
        limit: Duration,
    ) -> anyhow::Result<Vec<T>> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        let line = line.as_slice();
        // Concurrently, so that a crashed member is noticed even while its peers block on it.
        let requests = self.members.iter_mut().map(|rank_process| async move {
            rank_process.send(line).await?;
            rank_process.receive(limit).await
        });
        try_join_all(requests).await
    }

    /// Closes each member's stdin and checks that all exit cleanly.
    pub(super) async fn shutdown(self) -> anyhow::Result<()> {
        let shutdowns = self.members.into_iter().map(RankProcess::shutdown);
        join_all(shutdowns).await.into_iter().collect()
    }
}

struct RankProcess {
    name: String,
    child: Child,
    input: Option<Sender>,
    output: BufReader<Receiver>,
    stderr_tail: Arc<Mutex<Vec<u8>>>,
    /// Closes when stderr reaches EOF.
    stderr_done: watch::Receiver<()>,
}

impl RankProcess {
    fn start(spawner: &Spawner, name: String, mut command: Command) -> anyhow::Result<Self> {
        let pipe_error = || format!("cannot make the pipes of {name}");
        let (child_stdin, input) = pipe().with_context(pipe_error)?;
        let (output, child_stdout) = pipe().with_context(pipe_error)?;
        let (error_output, child_stderr) = pipe().with_context(pipe_error)?;
        command
            // One thread per process, whatever the libraries' defaults.
            .env("OMP_NUM_THREADS", "1")
            .env("MKL_NUM_THREADS", "1")
            .stdin(Stdio::from(child_stdin))
            .stdout(Stdio::from(child_stdout))
            .stderr(Stdio::from(child_stderr));
        let input = Sender::from_owned_fd(OwnedFd::from(input)).with_context(pipe_error)?;
        let output = Receiver::from_owned_fd(OwnedFd::from(output)).with_context(pipe_error)?;
        let stderr_tail = Arc::new(Mutex::new(Vec::new()));
        let stderr_done =
            capture_stderr_tail(error_output, Arc::clone(&stderr_tail)).with_context(pipe_error)?;
        let child = spawner.spawn_with_input(command, |_| {})?;
        Ok(Self {
            name,
            child,
            input: Some(input),
            output: BufReader::new(output),
            stderr_tail,
            stderr_done,
        })
    }

    async fn send(&mut self, line: &[u8]) -> anyhow::Result<()> {
        let is_sent = match self.input.as_mut() {
            Some(input) => input.write_all(line).await.is_ok(),
            None => false,
        };
        if is_sent {
            Ok(())
        } else {
            Err(self.exit_error().await)
        }
    }

    async fn receive<T: for<'a> Deserialize<'a>>(&mut self, limit: Duration) -> anyhow::Result<T> {
        let mut line = String::new();
        let mut limited = (&mut self.output).take(MAX_LINE_BYTES);
        let Ok(read) = timeout(limit, limited.read_line(&mut line)).await else {
            bail!(
                "{} gave no answer within {} s{}",
                self.name,
                limit.as_secs(),
                self.format_stderr_tail()
            );
        };
        let read = read.with_context(|| format!("cannot hear {}", self.name))?;
        if read == 0 {
            return Err(self.exit_error().await);
        }
        serde_json::from_str(&line)
            .with_context(|| format!("{} answered {:?}", self.name, truncate(&line)))
    }

    async fn exit_error(&self) -> anyhow::Error {
        let status = match self.wait_for_exit().await {
            Some(exit) => exit,
            None => "stopped answering".to_owned(),
        };
        let mut stderr_done = self.stderr_done.clone();
        let read = async { while stderr_done.changed().await.is_ok() {} };
        // Another process may hold the pipe open, so report what has been read by the deadline.
        let _ = timeout(STDERR_DRAIN_TIMEOUT, read).await;
        anyhow!(
            "{} ended ({status}){}",
            self.name,
            self.format_stderr_tail()
        )
    }

    async fn wait_for_exit(&self) -> Option<String> {
        let child = self.child.clone();
        let waited = tokio::task::spawn_blocking(move || child.wait_timeout(EXIT_TIMEOUT)).await;
        waited.ok().flatten().map(|exit| exit.message)
    }

    async fn shutdown(mut self) -> anyhow::Result<()> {
        drop(self.input.take());
        if self.wait_for_exit().await.is_none() {
            bail!(
                "{} did not end with its input{}",
                self.name,
                self.format_stderr_tail()
            );
        }
        match self.child.exit() {
            Some(exit) if exit.success => Ok(()),
            Some(_) | None => Err(self.exit_error().await),
        }
    }

    fn format_stderr_tail(&self) -> String {
        let stderr_tail = self
            .stderr_tail
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let text = String::from_utf8_lossy(&stderr_tail);
        let lines: Vec<_> = text
            .lines()
            .filter(|line| !line.trim().is_empty())
            .collect();
        if lines.is_empty() {
            String::new()
        } else {
            format!("; its last words:\n  {}", lines.join("\n  "))
        }
    }
}

impl Drop for RankProcess {
    fn drop(&mut self) {
        // Signalling fails only for processes that we don't own; a killed one exits at once.
        if self.child.signal(Signal::KILL).unwrap_or(false) {
            let _ = self.child.wait_timeout(EXIT_TIMEOUT);
        }
    }
}

/// Spawns a thread that keeps the last `MAX_STDERR_BYTES` of `pipe` in `tail`. The returned channel
/// closes at EOF.
fn capture_stderr_tail(
    pipe: PipeReader,
    tail: Arc<Mutex<Vec<u8>>>,
) -> std::io::Result<watch::Receiver<()>> {
    let (done_sender, done) = watch::channel(());
    let read = move || {
        use std::io::Read;
        let _done_sender = done_sender;
        let mut pipe = pipe;
        let mut chunk = [0; 1_024];
        while let Ok(length @ 1..) = pipe.read(&mut chunk) {
            let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
            tail.extend_from_slice(&chunk[..length]);
            let surplus = tail.len().saturating_sub(MAX_STDERR_BYTES);
            tail.drain(..surplus);
        }
    };
    std::thread::Builder::new()
        .name("member-errors".to_owned())
        .spawn(read)
        .map(|_| done)
}

fn truncate(line: &str) -> String {
    line.trim_end().chars().take(200).collect()
}

#[cfg(test)]
mod tests;
