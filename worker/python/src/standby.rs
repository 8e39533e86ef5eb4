//! A *standby* is a process that the agent starts ahead of a failure, and that becomes the job's
//! next worker on its node. This is the worker's end of the socket through which the agent learns
//! when to start one, and activates it. The other end is in
//! `worker/agent/src/worker_process/standbys.rs`.
//!
//! A standby loads the whole job, unless that would have *effects* (`redirect/standby.h`) or needs
//! a GPU. Then it only imports torch.
#![expect(unsafe_code, reason = "calls the preloaded library of `redirect`")]

use std::collections::BTreeMap;
use std::ffi::{CStr, OsString, c_void};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Parser;
use convoy_runtime::{Activation, WorkerArguments};
use pyo3::prelude::*;
use serde::Deserialize;

/// A worker asks for a standby once it has trained for this long. So the standby never delays a
/// first step, and short jobs don't pay for one.
const TRAINING_BEFORE_REQUEST: Duration = Duration::from_secs(10);

static AGENT: OnceLock<File> = OnceLock::new();
/// Exists in a standby that loads the job, and is set when that becomes a worker.
static ACTIVATED: OnceLock<OnceLock<()>> = OnceLock::new();

#[derive(clap::Args)]
pub(crate) struct StandbyArguments {
    #[arg(long)]
    pub(crate) spec_file: PathBuf,
    #[arg(long)]
    pub(crate) only_imports: bool,
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
}

/// One line of JSON from the agent.
#[derive(Deserialize)]
struct Message {
    arguments: Vec<OsString>,
    environment: BTreeMap<String, String>,
}

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Flags {
    #[command(flatten)]
    worker: WorkerArguments,
}

/// Moves the agent's socket away from the standard input, which scripts must find empty.
pub(crate) fn take_socket() -> io::Result<()> {
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    AGENT.get_or_init(|| socket.into());
    Ok(rustix::stdio::dup2_stdin(File::open("/dev/null")?)?)
}

/// Asks the agent for a standby, once.
#[derive(Default)]
pub(crate) struct StandbyRequest {
    first_step_at: Option<Instant>,
    is_sent: bool,
}

impl StandbyRequest {
    pub(crate) fn after_step(&mut self) {
        let first_step_at = self.first_step_at.get_or_insert_with(Instant::now);
        if self.is_sent || first_step_at.elapsed() < TRAINING_BEFORE_REQUEST {
            return;
        }
        self.is_sent = true;
        if let Some(Err(error)) = AGENT.get().map(|mut agent| agent.write_all(&[0])) {
            tracing::debug!(%error, "cannot ask the agent for a standby");
        }
    }
}

pub(crate) fn forbid_effects() -> anyhow::Result<()> {
    ACTIVATED.get_or_init(OnceLock::new);
    call_preloaded(c"convoy_forbid_effects")
}

/// Blocks while this process is a standby.
#[pyfunction]
pub(crate) fn wait_until_worker(py: Python<'_>) {
    if let Some(activated) = ACTIVATED.get() {
        py.detach(|| activated.wait());
    }
}

/// Blocks until the agent activates this process, and then allows its effects. If the agent closes
/// the socket instead, the process ends without running any of the script's exit handlers.
pub(crate) fn wait_for_activation(parent_pid: Option<u32>) -> Activation {
    let message = receive().filter(|_| call_preloaded(c"convoy_activate").is_ok());
    let Some(message) = message else {
        convoy_process::force_exit();
    };
    ACTIVATED.get_or_init(OnceLock::new).get_or_init(|| ());
    let mut arguments = Flags::parse_from(message.arguments).worker;
    arguments.parent_pid = parent_pid;
    Activation {
        arguments,
        environment: message.environment,
    }
}

fn receive() -> Option<Message> {
    let mut line = String::new();
    BufReader::new(AGENT.get()?).read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}

/// Calls a function of `redirect/standby.h`.
fn call_preloaded(name: &CStr) -> anyhow::Result<()> {
    // SAFETY: the name ends with NUL.
    let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    // SAFETY: both functions have this type, and null becomes `None`.
    let function =
        unsafe { std::mem::transmute::<*mut c_void, Option<extern "C" fn() -> bool>>(address) };
    let function = function.context("a standby needs the job's pinned code")?;
    ensure!(function(), "{name:?} has failed");
    Ok(())
}
