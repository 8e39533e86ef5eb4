//! The agent of a node: starts, watches and ends one worker process per device slot.
//!
//! `arguments` and `settings` turn flags or a configuration file into what it works with. Which workers run, and when the agent may go,
//! is decided purely, in `convoy_session::agent`; `agent` feeds that and performs; `life` is one worker process from start to exit, which `inputs` brings its files first. `fitness` says which slots can be offered, by what `trial` finds out. `load` measures how busy the node is, `status`
//! tells it, and whether the agent is well, to who asks over HTTP. The session with the leader is `convoy_client`'s. `chaos` causes
//! faults on purpose, where that is allowed. `confinement` says what the jobs of members may read and write.
//!
//! **Invariant:** no worker outlives the agent, however the agent ends.
//!
//! **Invariant:** an incarnation is started at most once, and its successor only after it was waited for.

mod agent;
mod arguments;
mod chaos;
mod cleaning;
mod confinement;
mod copies;
mod disk;
mod environment;
mod exit_cause;
mod fitness;
mod folders;
mod gpus;
mod inputs;
mod interface;
mod life;
mod links;
mod load;
mod log_file;
mod log_part;
mod members;
mod memory;
mod newest_checkpoint;
mod oom_kills;
mod preflight;
mod renewal;
mod settings;
mod slice_part;
mod spec_file;
mod status;
mod trial;
mod wire;

use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use convoy_output::eprint_line;
use convoy_process::{
    ShutdownRequest, ShutdownSignal, Signal, SignalDebouncer, Spawner, die_with_parent,
    listen_for_shutdown,
};
use convoy_telemetry::LogTarget;
use tokio::sync::mpsc;

use arguments::Arguments;
use settings::Settings;

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprint_line(format_args!("convoy-agent: {error:#}"));
            convoy_documents::exit_code(&error)
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    let parent = arguments.parent_pid;
    if let Some(parent) = parent {
        // SIGTERM leaves the agent time to end its workers in order. Its own limit on that makes the end certain.
        die_with_parent(parent, Signal::TERM)?;
    }
    convoy_process::check_timeouts()?;
    let (tries_workers, specs_from) = (!arguments.untried, arguments.specs_from.clone());
    let only_checks = arguments.check;
    let config = arguments.into_config()?;
    let label = convoy_telemetry::init(&LogTarget::Stderr, "info")?;
    label.set(format!("agent {}", config.node_id));
    let ends = hear_ends(parent)?;
    let mut settings = Settings {
        tries_workers,
        ..Settings::of(config, Spawner::start()?)?
    };
    if only_checks {
        convoy_output::print_line("the configuration is valid");
        return Ok(());
    }
    if let Some(folder) = specs_from {
        settings.workplace.specs_from = folder;
        settings.workplace.folders.is_prepared = true;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        // The session, the exits and the signals; none of them computes.
        .worker_threads(2)
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    runtime.block_on(agent::run(settings, ends))
}

/// The signals for which this agent should end. Those of others are left to whoever started it, as `convoy run` does, while that lives:
/// it has the job's state saved first.
fn hear_ends(parent: Option<u32>) -> anyhow::Result<mpsc::UnboundedReceiver<ShutdownSignal>> {
    let (told, ends) = mpsc::unbounded_channel();
    let mut insistence = SignalDebouncer::default();
    let tell = move |request: ShutdownRequest| {
        let signal = request.signal;
        if !request.applies_to_child_of(parent) {
            tracing::info!(%signal, "left to the process that started this one");
        } else if parent.is_some() || insistence.is_new(&request) {
            // The agent may have ended.
            let _ = told.send(signal);
        }
    };
    listen_for_shutdown(tell).context("cannot listen for signals")?;
    Ok(ends)
}
