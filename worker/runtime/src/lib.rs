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

use std::sync::Arc;

use anyhow::Context;
use convoy_engine::EngineLoader;
use convoy_process::{ShutdownRequest, ShutdownSignal, listen_for_shutdown};
use convoy_telemetry::LogTarget;
use tokio::sync::mpsc;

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
    let config = arguments.config()?;
    let label = convoy_telemetry::init(&LogTarget::Stderr, "info")?;
    label.set(format!("worker {}", config.me.worker));
    out_of_memory::watch_panics();
    let signals = shutdown_signals(agent)?;
    let loader = prepare()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    runtime.block_on(session::run(config, loader, signals, &label))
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
