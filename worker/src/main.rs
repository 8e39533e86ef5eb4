//! One worker process: its session with the coordinator and its training loop.
//!
//! Three parts: [`session`] speaks with the coordinator, `convoy_membership` decides (pure), [`replica`] computes on a
//! thread of its own. This file starts them and says how the process ended.

mod arguments;
mod bench;
mod check;
mod convert;
mod door;
mod line;
mod out_of_memory;
mod predict;
mod replica;
mod room;
mod session;
mod trainer_spec;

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
            // The agent passes on the last lines of this process, so that they must say everything.
            eprint_line(format_args!("error: {error:#}"));
            out_of_memory::exit_code(&format!("{error:#}"))
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    // In every mode: a check whose agent was killed must not stay either.
    let parent = arguments.parent_pid();
    if let Some(parent) = parent {
        die_with_parent(parent, Signal::KILL)?;
    }
    match arguments.mode()? {
        Mode::Check(processor) => check::check(processor),
        Mode::Bench(command) => bench::run(&command),
        Mode::Predict(arguments) => predict::serve(&arguments),
        Mode::Estimate => trainer_spec::serve_estimate(),
        Mode::Work(work) => {
            let label = convoy_telemetry::init(&LogTarget::Stderr, "info")?;
            label.set(format!("worker {}", work.me.worker));
            out_of_memory::watch_panics();
            let ends = hear_ends(parent)?;
            check::library(work.processor)?;
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .context("could not start the runtime of the session")?;
            runtime.block_on(session::run(*work, ends, &label))
        }
    }
}

/// The signals for which this worker should end. Those of others are left to its agent while that lives: it knows whether there is
/// something to save first.
fn hear_ends(agent: Option<u32>) -> anyhow::Result<mpsc::UnboundedReceiver<ShutdownSignal>> {
    let (told, ends) = mpsc::unbounded_channel();
    let tell = move |request: ShutdownRequest| {
        if request.applies_to_child_of(agent) {
            // The session may have ended.
            let _ = told.send(request.signal);
        } else {
            tracing::info!(signal = %request.signal, "left to the agent");
        }
    };
    listen_for_shutdown(tell).context("cannot listen for signals")?;
    Ok(ends)
}
