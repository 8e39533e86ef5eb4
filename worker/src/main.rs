//! One worker process: its session with the coordinator and its training loop.
//!
//! [`session`] talks to the coordinator, `convoy_membership` makes the decisions (pure), and
//! [`replica`] trains on its own thread. This file starts them and sets the exit code.

mod arguments;
mod bench;
mod check;
mod convert;
mod json_lines;
mod out_of_memory;
mod predict;
mod relay_port;
mod replica;
mod session;
mod trainer_spec;
mod write_retry;

use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use convoy_output::eprint_line;
use convoy_process::{
    ShutdownRequest, ShutdownSignal, Signal, die_with_parent, listen_for_shutdown,
};
use convoy_telemetry::LogTarget;
use tokio::sync::mpsc;

use crate::arguments::{Arguments, Mode};

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The agent reports only the last lines of output, so they must contain the whole
            // error.
            eprint_line(format_args!("error: {error:#}"));
            out_of_memory::exit_code(&format!("{error:#}"))
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    // This applies to every mode: a `--check` must not outlive its agent either.
    let parent = arguments.parent_pid();
    if let Some(parent) = parent {
        die_with_parent(parent, Signal::KILL)?;
    }
    match arguments.mode()? {
        Mode::Check(device_type) => check::check(device_type),
        Mode::Bench(command) => bench::run(&command),
        Mode::Predict(arguments) => predict::serve(&arguments),
        Mode::Estimate => trainer_spec::serve_estimate(),
        Mode::Work(config) => {
            let label = convoy_telemetry::init(&LogTarget::Stderr, "info")?;
            label.set(format!("worker {}", config.me.worker));
            out_of_memory::watch_panics();
            let signals = shutdown_signals(parent)?;
            check::load_libtorch(config.device_type)?;
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .context("could not start the runtime of the session")?;
            runtime.block_on(session::run(*config, signals, &label))
        }
    }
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
            tracing::info!(signal = %request.signal, "left to the agent");
        }
    };
    listen_for_shutdown(on_signal).context("cannot listen for signals")?;
    Ok(signals)
}
