//! `convoy-worker`, the worker program for built-in and exported networks. It combines
//! `convoy_runtime` with the libtorch engine of `convoy_graph`. Other Convoy commands also run it
//! to predict, estimate memory, replay and benchmark.

mod arguments;
mod bench;
mod check;
mod predict;

use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::memory::MemoryQuery;
use convoy_graph::{GraphLoader, estimate};
use convoy_process::{Signal, die_with_parent};
use convoy_runtime::{ReplayArguments, json_lines, serve_replay};
use convoy_torch::DeviceType;

use crate::arguments::{Arguments, HiddenCommand};

fn main() -> ExitCode {
    match convoy_runtime::catch_failure(|| run(Arguments::parse())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => convoy_runtime::report_failure(&failure).into(),
    }
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    // This applies to every mode: a `--check` must not outlive its agent either.
    if let Some(parent) = arguments.parent_pid() {
        die_with_parent(parent, Signal::KILL)?;
    }
    let device_type = device_type(arguments.worker.gpu);
    match arguments.hidden {
        Some(HiddenCommand::Bench(command)) => bench::run(&command),
        Some(HiddenCommand::Predict(arguments)) => predict::serve(&arguments),
        Some(HiddenCommand::Estimate) => serve_estimate(),
        Some(HiddenCommand::TryKernels { .. }) => check::try_kernels(),
        Some(HiddenCommand::Replay(arguments)) => replay(&arguments),
        None if arguments.check => check::check(device_type),
        None => convoy_runtime::run(arguments.worker, || {
            check::load_libtorch(device_type)?;
            Ok(Arc::new(GraphLoader(device_type)))
        }),
    }
}

fn device_type(is_gpu: bool) -> DeviceType {
    match is_gpu {
        true => DeviceType::Gpu,
        false => DeviceType::Cpu,
    }
}

fn replay(arguments: &ReplayArguments) -> anyhow::Result<()> {
    let device_type = device_type(arguments.gpu);
    check::load_libtorch(device_type)?;
    serve_replay(arguments, &GraphLoader(device_type))
}

/// `convoy-worker estimate`: reads one [`MemoryQuery`] and prints an estimate or an error.
fn serve_estimate() -> anyhow::Result<()> {
    let query: MemoryQuery = json_lines::receive()?
        .ok_or_else(|| Diagnostic::bug("the worker received no request on standard input"))?;
    convoy_torch::check_library()?;
    json_lines::send(&estimate(query).map_err(|error| Diagnostic::from_error(&error).to_string()))
}
