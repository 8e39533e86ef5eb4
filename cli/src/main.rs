//! The `convoy` command: parses the arguments and dispatches to a subcommand.
//!
//! **Boundary:** user interface only. This crate does no training or scheduling.

mod arguments;
mod bucket_files;
mod checkpoints;
mod commands;
mod html;
mod job_code;
mod job_history;
mod job_locator;
mod job_polling;
mod loss_files;
mod metric_rows;
mod not_found;
mod operator_table;
mod output_files;
mod own_program;
mod ranking;
mod replay_worker;
mod rest_of_script;
mod script_check;
mod search_space;
mod shards;
mod spec_diff;
mod spec_source;
mod trust;
mod version;

use std::panic;
use std::process::ExitCode;

use convoy_cli::failure;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::panics::{EXIT_PANIC, panic_message};

use arguments::Arguments;

fn main() -> ExitCode {
    // Not a panic hook, which would also see the panics of libraries that are caught on purpose.
    let result = panic::catch_unwind(run);
    convoy_cli::shared_locks::delete();
    result.unwrap_or_else(|payload| {
        failure::emit(&Diagnostic::bug(panic_message(&*payload)));
        ExitCode::from(EXIT_PANIC)
    })
}

fn run() -> ExitCode {
    let mut arguments = match Arguments::from_command_line() {
        Ok(arguments) => arguments,
        Err(error) => {
            // Also reached for --help and --version, with code 0.
            let code = u8::try_from(error.exit_code()).unwrap_or(failure::EXIT_USAGE);
            arguments::print_error(error);
            return ExitCode::from(code);
        }
    };
    let result = commands::dispatch(&mut arguments.command);
    result.unwrap_or_else(|error| failure::report(&error))
}
