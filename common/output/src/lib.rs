//! Prints lines to stdout and stderr, ignoring write errors. `println!` would panic on a closed
//! pipe (`convoy schema | head`) or a full disk.
//!
//! **Invariant:** any line may contain untrusted text from a job, so all output goes through a
//! [`TerminalWriter`], which filters escape sequences.

mod terminal;

use std::fmt::Display;
use std::io::{Write, stderr, stdout};

pub use terminal::TerminalWriter;

/// Prints a line of a command's result to stdout.
pub fn print_line(line: impl Display) {
    drop(writeln!(TerminalWriter::new(stdout().lock()), "{line}"));
}

/// Prints a progress or error message to stderr.
pub fn eprint_line(line: impl Display) {
    drop(writeln!(TerminalWriter::new(stderr().lock()), "{line}"));
}

#[cfg(test)]
mod tests;
