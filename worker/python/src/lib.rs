//! The worker for Python jobs, built as an extension module that the user's Python loads. It
//! combines `convoy_runtime` with an engine that runs a PyTorch script. Rust controls training and
//! runs the all-reduces; the embedded Python package `convoy_worker` calls the script and torch.
//!
//! **Invariant:** the GIL is held only while Python computes, never while waiting for other
//! workers.
//! **Absent:** this crate links neither libtorch nor libpython. It accesses tensors through their
//! memory addresses (see `tensor`).

mod batches;
mod checks;
mod compilation;
mod control;
mod dropped_samples;
mod engine;
mod evaluation;
mod exchange;
mod failure;
mod finish;
mod gpu_kernels;
mod gradient_buckets;
mod host_buckets;
mod inspection;
mod interface;
mod interruption;
mod latest_step;
mod link;
mod load;
mod native;
mod rank_step;
mod raw_source;
mod reader_batches;
mod sampling;
mod script_batches;
mod shard_sizes;
mod slot;
mod spares;
mod stacks;
mod standby;
mod state;
mod step;
mod teardown;
mod tensor;
mod terminate;
mod trial;
mod verify_port;
mod watchdog;

use std::ffi::OsString;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use clap::{Parser, Subcommand};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::Reproducibility;
use convoy_engine::EngineLoader;
use convoy_output::eprint_line;
use convoy_process::{Signal, die_with_parent};
use convoy_runtime::{ReplayArguments, WorkerArguments};
use pyo3::prelude::*;

use crate::finish::FinishArguments;
use crate::interface::calls;
use crate::load::ScriptLoader;
use crate::standby::StandbyArguments;
use crate::trial::TrialArguments;
use crate::verify_port::VerifyPortArguments;

/// How long the process may take to exit. A script's exit handlers may need time to upload logs.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// One worker of a Python job. It is started by an agent and is not meant to be run by hand.
#[derive(Parser)]
#[command(subcommand_negates_reqs = true, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    worker: WorkerArguments,
}

#[derive(Subcommand)]
enum Command {
    /// Check that a script meets Convoy's requirements.
    Check(TrialArguments),
    /// Recompute steps of a job.
    Replay(ReplayArguments),
    /// Run the rest of a Trainer script, with the result of its job.
    Finish(FinishArguments),
    /// Prepare to become a worker.
    StandBy(StandbyArguments),
    /// Compare a ported script with its recorded original.
    VerifyPort(VerifyPortArguments),
}

#[pymodule(gil_used = true)]
fn convoy_native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(run_worker, module)?)?;
    module.add_function(wrap_pyfunction!(interface::install_package, module)?)?;
    native::register(module)
}

/// Runs the command line in `sys.argv`, and exits Python.
#[pyfunction(name = "main", pass_module)]
fn run_worker(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    let words: Vec<OsString> = py.import("sys")?.getattr("argv")?.extract()?;
    // `argv` is `-c`, this library's path, then the flags. Clap takes the path as the program name.
    let arguments = Arguments::parse_from(words.into_iter().skip(1));
    interface::install_package(module)?;
    interface::prepare_process(py)?;
    let code = py.detach(|| run_and_report(arguments));
    interface::exit(py, code)
}

/// Returns the exit code.
fn run_and_report(arguments: Arguments) -> u8 {
    let trial = match &arguments.command {
        Some(Command::Check(trial)) => Some(trial.clone()),
        Some(
            Command::Replay(_) | Command::Finish(_) | Command::StandBy(_) | Command::VerifyPort(_),
        )
        | None => None,
    };
    let mut exit_code = 0;
    let result = convoy_runtime::catch_failure(|| {
        exit_code = run(arguments)?;
        Ok(())
    });
    let Err(failure) = result else {
        return exit_code;
    };
    match trial {
        Some(trial) => trial::report_failure(&trial, failure),
        None => convoy_runtime::report_failure(&failure),
    }
}

/// Returns the exit code.
fn run(arguments: Arguments) -> anyhow::Result<u8> {
    let parent = match &arguments.command {
        Some(Command::Check(trial)) => trial.parent_pid,
        Some(Command::Replay(replay)) => replay.parent_pid,
        Some(Command::Finish(finish)) => finish.parent_pid,
        Some(Command::StandBy(standby)) => standby.parent_pid,
        Some(Command::VerifyPort(verify)) => verify.parent_pid,
        None => arguments.worker.parent_pid,
    };
    if let Some(parent) = parent {
        die_with_parent(parent, Signal::KILL)?;
    }
    match arguments.command {
        Some(Command::Check(trial)) => trial::run(&trial)?,
        Some(Command::Finish(finish)) => return finish::run(&finish),
        Some(Command::VerifyPort(verify)) => return verify_port::run(&verify),
        Some(Command::Replay(replay)) => {
            // Replay already runs on the main thread, so the channel to that thread is unused.
            let (on_gpu, main_thread) = (replay.gpu, mpsc::channel().0);
            convoy_runtime::serve_replay(
                &replay,
                &ScriptLoader {
                    on_gpu,
                    main_thread,
                },
            )?;
        }
        Some(Command::StandBy(standby)) => {
            standby::take_socket()?;
            stand_by(&standby)?;
        }
        None => {
            standby::take_socket()?;
            work(arguments.worker)?;
        }
    }
    Ok(0)
}

fn work(arguments: WorkerArguments) -> anyhow::Result<()> {
    run_with_session(arguments.gpu, |loader| {
        convoy_runtime::run(arguments, || Ok(loader))
    })
}

fn stand_by(arguments: &StandbyArguments) -> anyhow::Result<()> {
    let spec = convoy_runtime::read_spec(&arguments.spec_file)?;
    let agent = arguments.parent_pid;
    if arguments.only_imports {
        calls::import_torch(spec.training.reproducibility == Reproducibility::Bitwise)?;
        let activation = standby::wait_for_activation(agent);
        calls::update_environment(activation.environment)?;
        return work(activation.arguments);
    }
    calls::find_temporary_folder()?;
    standby::forbid_effects()?;
    let on_gpu = false;
    run_with_session(on_gpu, move |loader| {
        let activation = move || standby::wait_for_activation(agent);
        convoy_runtime::stand_by(spec, agent, loader, activation)
    })
}

/// Runs the session on a new thread, and the script on this one: scripts expect Python's main
/// thread, for example to set signal handlers.
fn run_with_session(
    on_gpu: bool,
    session: impl FnOnce(Arc<dyn EngineLoader>) -> anyhow::Result<()> + Send + 'static,
) -> anyhow::Result<()> {
    // Deferred teardown is for CPU workers only: it would keep a GPU busy after the agent has seen
    // the exit and considers the GPU free.
    if !on_gpu && let Err(error) = teardown::defer() {
        eprint_line(format_args!(
            "cannot set up fast exit: {error}; if this worker is killed, other workers will take \
             slightly longer to notice"
        ));
    }
    let (main_thread, tasks) = mpsc::channel();
    let loader = Arc::new(ScriptLoader {
        on_gpu,
        main_thread,
    });
    let session = std::thread::Builder::new()
        .name("session".to_owned())
        .spawn(move || session(loader).inspect_err(|_| exit_soon()))?;
    // Run the tasks that the session sends through `loader`, until the loader is dropped.
    tasks.into_iter().for_each(|task| task());
    let result = session.join();
    exit_soon();
    result.unwrap_or_else(|_| anyhow::bail!(Diagnostic::bug("the session thread panicked")))
}

/// Ends the process after `EXIT_TIMEOUT`, even if the script is still running or an exit handler
/// hangs.
fn exit_soon() {
    if let Err(error) = convoy_process::force_exit_after(EXIT_TIMEOUT) {
        tracing::warn!(%error, "cannot set a timeout for this worker's exit");
    }
}
