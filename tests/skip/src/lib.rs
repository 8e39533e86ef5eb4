//! How a test reports that this machine lacks what it needs.
//!
//! Rust's test runner can't skip a test at run time, and counts one that returns early as passed.
//! `cargo xtask test` reads these reports, and counts such a test as skipped.

use std::io::{Write, stderr};
use std::thread;

/// Begins a report. The name of the test, [`SEPARATOR`] and the reason follow on the same line.
pub const MARKER: &str = "SKIPPED test ";

/// Separates the test name from the reason.
pub const SEPARATOR: &str = ": ";

/// Reports that the calling test is skipped. Call it on the test's own thread, which is named after
/// the test.
pub fn report_skipped(reason: &str) {
    let thread = thread::current();
    let test = thread.name().unwrap_or("without a name");
    let reason = reason.trim().replace('\n', " ");
    // One write, so that other tests can't interrupt it. The runner would hide a macro's output.
    drop(stderr().write_all(format!("{MARKER}{test}{SEPARATOR}{reason}\n").as_bytes()));
}
