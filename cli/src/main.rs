//! The `convoy` command: parses the arguments and dispatches to a subcommand.
//!
//! **Boundary:** user interface only. This crate does no training or scheduling.

mod arguments;
mod checkpoints;
mod commands;
mod differences;
mod job_locator;
mod not_found;
mod search_space;
mod shards;
mod spec_source;
mod top;
mod version;

use std::process::ExitCode;

use clap::Parser;
use convoy_cli::failure;

use arguments::{Arguments, CheckpointCommand, Command, DataCommand, ModelCommand};

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // Also reached for --help and --version, with code 0. A closed terminal is ignored.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(failure::EXIT_USAGE));
        }
    };
    dispatch(&arguments.command).unwrap_or_else(|error| failure::report(&error))
}

fn dispatch(command: &Command) -> anyhow::Result<ExitCode> {
    convoy_process::check_timeouts()?;
    match command {
        Command::Run(arguments) => commands::run(arguments),
        Command::Runs(arguments) => commands::runs(arguments),
        Command::Export(arguments) => commands::export_model(arguments),
        Command::Fork(arguments) => commands::fork(arguments),
        Command::Sweep(arguments) => commands::sweep(arguments),
        Command::Demo(arguments) => commands::demo(arguments),
        Command::Setup(arguments) => commands::setup(arguments),
        Command::Doctor(arguments) => commands::doctor(arguments),
        Command::Submit(arguments) => commands::submit(arguments),
        Command::Ps(arguments) => commands::ps(arguments),
        Command::Nodes(arguments) => commands::nodes(arguments),
        Command::Drain(arguments) => commands::drain(arguments),
        Command::Forget(arguments) => commands::forget(arguments),
        Command::Describe(arguments) => commands::describe(arguments),
        Command::Audit(arguments) => commands::audit(arguments),
        Command::Cancel(arguments) => commands::cancel(arguments),
        Command::Scale(arguments) => commands::scale(arguments),
        Command::Priority(arguments) => commands::priority(arguments),
        Command::Quota(arguments) => commands::quota(arguments),
        Command::Pause(arguments) => commands::pause(arguments),
        Command::Resume(arguments) => commands::resume(arguments),
        Command::Events(arguments) => commands::events(arguments),
        Command::Fetch(arguments) => commands::fetch(arguments),
        Command::New(arguments) => commands::new(arguments),
        Command::Predict(arguments) => commands::predict(arguments),
        Command::Evaluate(arguments) => commands::evaluate(arguments),
        Command::Logs(arguments) => commands::logs(arguments),
        Command::Resubmit(arguments) => commands::resubmit(arguments),
        Command::Rm(arguments) => commands::rm(arguments),
        Command::Prune(arguments) => commands::prune(arguments),
        Command::Validate(arguments) => commands::validate(arguments),
        Command::Schema => commands::schema(),
        Command::Checkpoint(CheckpointCommand::Ls(arguments)) => commands::ls(arguments),
        Command::Checkpoint(CheckpointCommand::Export(arguments)) => commands::export(arguments),
        Command::Checkpoint(CheckpointCommand::Show(arguments)) => commands::show(arguments),
        Command::Model(ModelCommand::Export(arguments)) => commands::export_network(arguments),
        Command::Data(DataCommand::Check(arguments)) => commands::check_data(arguments),
        Command::Data(DataCommand::Pack(arguments)) => commands::pack_data(arguments),
        Command::Data(DataCommand::Show(arguments)) => commands::show_data(arguments),
        Command::Top(arguments) => top::top(arguments),
        Command::Dashboard(arguments) => commands::dashboard(arguments),
        Command::Token(arguments) => commands::token(arguments),
        Command::Chaos(arguments) => convoy_testbed::chaos(arguments),
        Command::Cluster(arguments) => commands::cluster(arguments),
        Command::Join(arguments) => commands::join(arguments),
        Command::Login(arguments) => commands::login(arguments),
        Command::User(arguments) => commands::user(arguments),
        Command::Bench(command) => commands::bench(command),
        Command::Kubernetes(command) => commands::kubernetes(command),
        Command::Completions(arguments) => commands::completions(arguments),
    }
}
