//! Prints lines to stdout and stderr, ignoring write errors. `println!` would panic on a closed
//! pipe (`convoy schema | head`) or a full disk.

use std::fmt::Display;
use std::io::{Write, stderr, stdout};

/// Prints a line of a command's result to stdout.
pub fn print_line(line: impl Display) {
    drop(writeln!(stdout(), "{line}"));
}

/// Prints a progress or error message to stderr.
pub fn eprint_line(line: impl Display) {
    drop(writeln!(stderr(), "{line}"));
}

#[cfg(test)]
mod tests;
