//! Runs one worker of a job: its session with the coordinator and its training loop. The
//! computation itself is left to an *engine*, which the caller supplies.
//!
//! `session` talks to the coordinator, the pure `convoy_membership` crate decides which group of
//! workers to join, and `training_thread` trains on its own thread. **Absent:** this crate does not
//! depend on libtorch or Python.

mod arguments;
mod convert;
mod current_task;
mod failure;
mod injected_faults;
pub mod json_lines;
pub mod kernel_assertions;
mod node_hints;
mod out_of_memory;
mod relay_port;
mod replay_server;
mod session;
mod training_thread;
pub mod watchdog;
mod write_retry;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use convoy_access::TOKEN_VARIABLE;
use convoy_common::spec::JobSpec;
use convoy_engine::EngineLoader;
use convoy_process::{ShutdownRequest, ShutdownSignal, listen_for_shutdown};
use convoy_telemetry::LogTarget;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};

use session::loading::Loading;

pub use arguments::{WorkerArguments, read_spec};
pub use failure::{catch_failure, diagnose_error, exit_code, report_failure};
pub use replay_server::{ReplayArguments, serve_replay};
pub use training_thread::gpu_timeouts;

/// The build version, which is exchanged when a session opens.
pub const BUILD: &str = env!("CARGO_PKG_VERSION");

/// Runs the worker until the coordinator orders it to finish or a signal arrives. `prepare` is
/// called once logging works and signals are handled.
///
/// # Errors
/// If the arguments are invalid, the coordinators are lost, or the worker fails.
pub fn run(
    arguments: WorkerArguments,
    prepare: impl FnOnce() -> anyhow::Result<Arc<dyn EngineLoader>>,
) -> anyhow::Result<()> {
    let agent = arguments.parent_pid;
    let config = arguments.config(std::env::var(TOKEN_VARIABLE).ok())?;
    let label = convoy_telemetry::init(&LogTarget::Stderr, "info")?;
    label.set(format!("worker {}", config.me.worker));
    out_of_memory::watch_panics();
    let signals = shutdown_signals(agent)?;
    let loader = prepare()?;
    async_runtime()?.block_on(session::run(config, loader, None, signals, &label))
}

/// What makes a standby a worker: the flags and the environment that a new worker would get.
pub struct Activation {
    pub arguments: WorkerArguments,
    pub environment: BTreeMap<String, String>,
}

/// Like [`run`] for a *standby*, which loads the job while it waits for `activation` to return.
/// Until then it has no port, no token and no session.
///
/// # Errors
/// As [`run`].
pub fn stand_by(
    spec: JobSpec,
    agent: Option<u32>,
    loader: Arc<dyn EngineLoader>,
    activation: impl FnOnce() -> Activation + Send + 'static,
) -> anyhow::Result<()> {
    let label = convoy_telemetry::init(&LogTarget::Stderr, "info")?;
    label.set("standby".to_owned());
    out_of_memory::watch_panics();
    let signals = shutdown_signals(agent)?;
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("activation".to_owned())
        .spawn(move || drop(sender.send(activation())))?;
    async_runtime()?.block_on(async {
        let mut loading = Loading::start(spec, Arc::clone(&loader))?;
        let mut activation = tokio::select! {
            activation = receiver => activation?,
            failure = loading.failure() => {
                tracing::warn!(%failure, "a standby can't load this job");
                // The script's exit handlers must not run.
                convoy_process::force_exit();
            }
        };
        let token = activation.environment.remove(TOKEN_VARIABLE);
        let config = activation.arguments.config(token)?;
        label.set(format!("worker {}", config.me.worker));
        session::run(config, loader, Some(loading), signals, &label).await
    })
}

fn async_runtime() -> anyhow::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .context("cannot start the async runtime")
}

/// Returns the signals on which this worker shuts down. While its agent is alive, signals from
/// other senders are left to the agent, which knows whether state must be saved first.
fn shutdown_signals(agent: Option<u32>) -> anyhow::Result<mpsc::UnboundedReceiver<ShutdownSignal>> {
    let (sender, signals) = mpsc::unbounded_channel();
    let on_signal = move |request: ShutdownRequest| {
        if request.applies_to_child_of(agent) {
            // The session may have ended.
            let _ = sender.send(request.signal);
        } else {
            tracing::info!(signal = %request.signal, "ignoring a signal; the agent decides when this worker stops");
        }
    };
    listen_for_shutdown(on_signal).context("cannot listen for signals")?;
    Ok(signals)
}
