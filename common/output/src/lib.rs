//! Prints lines to stdout and stderr, ignoring write errors. `println!` would panic on a closed
//! pipe (`convoy schema | head`) or a full disk.
//!
//! **Invariant:** a line may quote any job, so a terminal gets it through a [`TerminalWriter`].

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
