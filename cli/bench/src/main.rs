//! The program `convoy-bench`, an alias of `convoy bench`.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use convoy_output::eprint_line;
use convoy_process::sibling_binary;

fn main() -> ExitCode {
    match sibling_binary("convoy") {
        Ok(convoy) => {
            let arguments = std::env::args_os().skip(1);
            let error = Command::new(&convoy).arg("bench").args(arguments).exec();
            eprint_line(format_args!(
                "error: cannot start {}: {error}",
                convoy.display()
            ));
        }
        Err(error) => eprint_line(format_args!("error: {error}")),
    }
    ExitCode::FAILURE
}
