//! Re-executes this test binary with an unwritable stderr to check that printing does not panic.

use std::fs::OpenOptions;
use std::process::{Command, Stdio};

use crate::{eprint_line, print_line};

const ROLE_VARIABLE: &str = "CONVOY_OUTPUT_TEST_ROLE";

/// Not a real test: the entry point of the child process.
#[test]
fn role_in_a_child() {
    if std::env::var_os(ROLE_VARIABLE).is_some() {
        print_line("a line");
        eprint_line("a line");
    }
}

fn assert_child_succeeds(out: Stdio, err: Stdio) {
    let status = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "tests::role_in_a_child",
            "--nocapture",
            "--quiet",
        ])
        .env(ROLE_VARIABLE, "speaker")
        .stdout(out)
        .stderr(err)
        .status()
        .unwrap();
    // `out` must be writable, because the test harness prints to it.
    assert!(status.success(), "{status}");
}

#[test]
fn closed_pipe_and_full_disk_do_not_panic() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert_child_succeeds(Stdio::null(), writer.into());
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
    assert_child_succeeds(Stdio::null(), full.into());
}
