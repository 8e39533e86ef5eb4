//! The node agent: starts, supervises and stops one worker process per device slot.
//!
//! `arguments` and `settings` load the configuration. The pure state machine in
//! `convoy_session::agent` decides which workers run and when the agent may exit; `agent` drives
//! it, over a leader session from `convoy_client`. `worker_process` runs one worker after `inputs`
//! has fetched its files. `node_health` decides which slots to offer, based on test starts of a
//! worker (`trial`). `load` measures the node's load, and `status` serves load and health over
//! HTTP. `chaos` injects faults if allowed. `limits` gives each slot its share of the node.
//!
//! `confinement` restricts what the specs of non-admin users may name, and `sandbox` what their
//! workers may do. For a job that runs an arbitrary command, the worker is this same program in the
//! role of a `supervisor`; `commands` starts it.
//!
//! **Invariant:** no worker outlives the agent, however the agent exits.
//!
//! **Invariant:** each incarnation (one process of a worker) is started at most once, and its
//! successor only after it has been reaped.

mod agent;
mod arguments;
mod chaos;
mod check_process;
mod cleaning;
mod cluster_file;
mod commands;
mod confinement;
mod copies;
mod disk;
mod environment;
mod errors;
mod exit_cause;
mod folders;
mod gpus;
mod health_check;
mod inputs;
mod interface;
mod limits;
mod links;
mod load;
mod log_file;
mod log_part;
mod loss_files;
mod memory;
mod migrations;
mod newest_checkpoint;
mod node_health;
mod oom_kills;
mod output_files;
mod packages;
mod preflight;
mod reaper;
mod renewal;
mod sandbox;
mod settings;
mod slice_part;
mod spec_file;
mod status;
mod supervisor;
mod sync;
mod tied_process;
mod trial;
mod wire;
mod worker_process;

use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use convoy_common::config::ConfigErrors;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::panics::{EXIT_PANIC, panic_message};
use convoy_output::eprint_line;
use convoy_process::{
    ShutdownRequest, ShutdownSignal, Signal, SignalDebouncer, Spawner, die_with_parent,
    listen_for_shutdown,
};
use convoy_telemetry::LogTarget;
use tokio::sync::mpsc;

use arguments::Arguments;
use limits::Cgroups;
use settings::Settings;

fn main() -> ExitCode {
    std::panic::catch_unwind(run_role).unwrap_or_else(|panic| {
        let bug = Diagnostic::bug("the agent panicked").cause(panic_message(&*panic));
        eprint_line(bug.render());
        ExitCode::from(EXIT_PANIC)
    })
}

fn run_role() -> ExitCode {
    let exit_of_other_role = convoy_sandbox::run_if_requested()
        .or_else(supervisor::run_if_requested)
        .or_else(reaper::run_if_requested);
    if let Some(code) = exit_of_other_role {
        return code;
    }
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprint_line(match error.downcast_ref::<ConfigErrors>() {
                Some(errors) => errors.render(),
                None => format!("convoy-agent: {}", errors::error_text(&error)),
            });
            convoy_toml_files::exit_code(&error)
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    let parent = arguments.parent_pid;
    if let Some(parent) = parent {
        // SIGTERM lets the agent stop its workers gracefully. Its shutdown timeout guarantees that
        // it exits.
        die_with_parent(parent, Signal::TERM)?;
    }
    convoy_process::check_timeouts()?;
    let runs_trials = !arguments.untried;
    let specs_from = arguments.specs_from.clone();
    let network_file = arguments.network_file.clone();
    let check_only = arguments.check;
    let run_access = arguments.run_access;
    let has_delegated_cgroup = arguments.delegated_cgroup;
    let config = arguments.into_config()?;
    let label = convoy_telemetry::init(&LogTarget::Stderr, "info")?;
    label.set(format!("agent {}", config.node_id));
    settings::warn_of_ineffective(&config, has_delegated_cgroup || check_only);
    let signals = shutdown_signals(parent)?;
    let mut settings = Settings {
        runs_trials,
        ..Settings::from_config(config, Spawner::start()?, run_access)?
    };
    if check_only {
        convoy_output::print_line("the configuration is valid");
        return Ok(());
    }
    if has_delegated_cgroup {
        let cgroups = Cgroups::take_over().inspect_err(|error| {
            tracing::warn!(%error, "cannot limit workers with cgroups: --delegated-cgroup needs cgroup v2 with Delegate=yes, or root");
        });
        settings.context.limits.cgroups = cgroups.ok();
    }
    // Only `convoy run` passes `--specs-from`.
    if let Some(folder) = specs_from {
        settings.context.spec_base_dir = folder;
        settings.context.network_file = network_file;
        settings.context.folders.is_under_convoy_run = true;
    } else {
        // A run has no other nodes to wait for, so there the installation reports what is missing.
        let python = settings.context.python.as_deref();
        packages::labels::add_to(&mut settings.hello.labels, python);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        // The session, process exits and signals need little CPU.
        .worker_threads(2)
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let result = runtime.block_on(agent::run(settings, signals));
    // Don't wait long for background tasks, since a transfer to or from a bucket may block for
    // minutes.
    runtime.shutdown_timeout(std::time::Duration::from_secs(3));
    result
}

/// Returns the signals on which the agent shuts down. While a `parent` such as `convoy run` is
/// alive, signals from other senders are left to it, so that it can save the job's state first.
fn shutdown_signals(
    parent: Option<u32>,
) -> anyhow::Result<mpsc::UnboundedReceiver<ShutdownSignal>> {
    let (sender, signals) = mpsc::unbounded_channel();
    let mut debouncer = SignalDebouncer::default();
    let on_signal = move |request: ShutdownRequest| {
        let signal = request.signal;
        if !request.applies_to_child_of(parent) {
            tracing::info!(%signal, "ignoring a signal that the agent's parent process will handle");
        } else if parent.is_some() || debouncer.is_new(&request) {
            // The receiver is gone if the agent has already shut down.
            let _ = sender.send(signal);
        }
    };
    listen_for_shutdown(on_signal).context("cannot listen for signals")?;
    Ok(signals)
}
