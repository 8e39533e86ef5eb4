//! How a test reports that it lacks something that it needs.
//!
//! Rust's test runner can't skip a test at run time, and counts one that returns early as passed.
//! `cargo xtask test` reads these reports, counts such a test as skipped, and fails unless the skip
//! is expected on this machine.
//!
//! Call these functions on the test's own thread, which is named after the test.

use std::io::{Write, stderr};
use std::process::Command;
use std::thread;

/// Begins a report. Its kind, the name of the test and the reason follow on the same line.
const MARKER: &str = "SKIPPED test ";
const EXPECTED: &str = "(expected) ";
const UNEXPECTED: &str = "(unexpected) ";

/// Separates the test name from the reason.
const SEPARATOR: &str = ": ";

/// Why a test did not run.
#[derive(Clone, Debug, PartialEq)]
pub struct Skip {
    pub reason: String,
    /// Whether this machine can't run the test, whatever is installed.
    pub is_expected: bool,
}

/// A line of a test program's output that contains a report.
#[derive(Debug, PartialEq)]
pub struct Report<'a> {
    /// The start of another line, which the report has interrupted.
    pub preceding_text: &'a str,
    pub test: &'a str,
    pub skip: Skip,
}

impl<'a> Report<'a> {
    /// Returns `None` if `line` contains no report.
    #[must_use]
    pub fn parse(line: &'a str) -> Option<Self> {
        let (preceding_text, report) = line.split_once(MARKER)?;
        let is_expected = report.starts_with(EXPECTED);
        let report = report.strip_prefix(if is_expected { EXPECTED } else { UNEXPECTED })?;
        let (test, reason) = report.split_once(SEPARATOR)?;
        let reason = reason.to_owned();
        Some(Self {
            preceding_text,
            test,
            skip: Skip {
                reason,
                is_expected,
            },
        })
    }
}

/// The test lacks a program or a package. That is never expected: `cargo xtask test` installs them.
pub fn report_skipped(reason: &str) {
    write_report(UNEXPECTED, reason);
}

/// The test is for other hardware, or for a feature that this kernel or file system lacks.
pub fn report_unsupported(reason: &str) {
    write_report(EXPECTED, reason);
}

/// The test could not use namespaces, mounts, cgroups or ptrace. That is expected, except for a
/// root with full privileges.
pub fn report_forbidden(reason: &str) {
    let kind = if is_privileged() {
        UNEXPECTED
    } else {
        EXPECTED
    };
    write_report(kind, reason);
}

/// False for other users than root, and for root in an ordinary container.
fn is_privileged() -> bool {
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--mount", "true"]);
    unshare.output().is_ok_and(|output| output.status.success())
}

fn write_report(kind: &str, reason: &str) {
    let thread = thread::current();
    let test = thread.name().unwrap_or("without a name");
    let reason = reason.trim().replace('\n', " ");
    // One write, so that other tests can't interrupt it. The runner would hide a macro's output.
    drop(stderr().write_all(format!("{MARKER}{kind}{test}{SEPARATOR}{reason}\n").as_bytes()));
}
