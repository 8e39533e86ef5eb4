//! The program `convoy-bench`, an alias of `convoy bench`.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use convoy_cli::failure::emit;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_process::sibling_binary;

fn main() -> ExitCode {
    match sibling_binary("convoy") {
        Ok(convoy) => {
            let arguments = std::env::args_os().skip(1);
            let error = Command::new(&convoy).arg("bench").args(arguments).exec();
            emit(&Diagnostic::error(
                Code::MISSING_PROGRAM,
                format!("cannot start {}: {error}", convoy.display()),
            ));
        }
        Err(error) => emit(&Diagnostic::error(Code::MISSING_PROGRAM, error)),
    }
    ExitCode::FAILURE
}
