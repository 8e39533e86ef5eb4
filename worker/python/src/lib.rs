//! The worker as an extension module of the user's Python: `convoy_runtime` with an engine that
//! runs a PyTorch script. Rust decides and reduces; the package `convoy_worker`, whose sources are
//! embedded, calls the script and torch.
//!
//! **Invariant:** the GIL is held only while Python computes, never while a group is waited for.
//! **Absent:** libtorch and libpython; tensors are known by their addresses (`tensor`).

mod batches;
mod checks;
mod compilation;
mod control;
mod engine;
mod evaluation;
mod exchange;
mod failure;
mod idle_buckets;
mod inspection;
mod interpreter;
mod kernels;
mod link;
mod load;
mod native;
mod rank_step;
mod reader_batches;
mod shard_sizes;
mod slot;
mod spares;
mod stacks;
mod state;
mod step;
mod teardown;
mod tensor;
mod trial;
mod watchdog;

use std::ffi::OsString;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use clap::{Parser, Subcommand};
use convoy_process::{Signal, die_with_parent};
use convoy_runtime::{ReplayArguments, WorkerArguments};
use pyo3::prelude::*;

use crate::load::ScriptLoader;
use crate::trial::TrialArguments;

/// Enough for the exit handlers of a script, which may upload its logs.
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
    /// Check that a script keeps the rules.
    Check(TrialArguments),
    /// Compute steps of a job again.
    Replay(ReplayArguments),
}

#[pymodule(gil_used = true)]
fn convoy_native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(run_worker, module)?)?;
    native::register(module)
}

/// Runs the command line in `sys.argv`, and exits Python.
#[pyfunction(name = "main", pass_module)]
fn run_worker(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    let words: Vec<OsString> = py.import("sys")?.getattr("argv")?.extract()?;
    // After `-c`, the path of this library stands where a program's name would.
    let arguments = Arguments::parse_from(words.into_iter().skip(1));
    interpreter::install_package(module)?;
    let code = py.detach(|| convoy_runtime::report_exit(run(arguments)));
    py.import("convoy_worker.process")?
        .call_method1("exit_quickly", (code,))
        .map(drop)
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    let parent = match &arguments.command {
        Some(Command::Check(trial)) => trial.parent_pid,
        Some(Command::Replay(replay)) => replay.parent_pid,
        None => arguments.worker.parent_pid,
    };
    if let Some(parent) = parent {
        die_with_parent(parent, Signal::KILL)?;
    }
    match arguments.command {
        Some(Command::Check(trial)) => trial::run(&trial),
        Some(Command::Replay(replay)) => {
            // This is the main thread already.
            let (on_gpu, main_thread) = (replay.gpu, mpsc::channel().0);
            convoy_runtime::serve_replay(
                &replay,
                &ScriptLoader {
                    on_gpu,
                    main_thread,
                },
            )
        }
        None => work(arguments.worker),
    }
}

/// Runs the session on a new thread, and the script on this one: scripts expect Python's main
/// thread, for example to set signal handlers.
fn work(arguments: WorkerArguments) -> anyhow::Result<()> {
    // A GPU must be free when the agent learns of the exit, and its mappings would keep it busy.
    let deferred = (!arguments.gpu).then(teardown::defer).transpose();
    let (main_thread, tasks) = mpsc::channel();
    let loader = Arc::new(ScriptLoader {
        on_gpu: arguments.gpu,
        main_thread,
    });
    let prepare = move || {
        if let Err(error) = deferred {
            tracing::warn!(%error, "peers will notice a little later if this worker is killed");
        }
        Ok(loader as _)
    };
    let session = std::thread::Builder::new()
        .name("session".to_owned())
        .spawn(move || convoy_runtime::run(arguments, prepare).inspect_err(|_| exit_soon()))?;
    tasks.into_iter().for_each(|task| task());
    let result = session.join();
    exit_soon();
    result.unwrap_or_else(|_| anyhow::bail!("internal error: the session thread panicked"))
}

/// Ends the process even if the script goes on, or one of its exit handlers hangs.
fn exit_soon() {
    if let Err(error) = convoy_process::force_exit_after(EXIT_TIMEOUT) {
        tracing::warn!(%error, "cannot limit the time that this worker takes to exit");
    }
}
