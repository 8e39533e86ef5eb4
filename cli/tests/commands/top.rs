//! Tests of `convoy top` on a pseudo-terminal provided by `script`, which every Debian has.
#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests; clippy's allowance reaches only test functions"
)]

use std::fs;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::cluster::TestCluster;
use crate::fixture::TestDir;

/// The escape sequences that enter and leave the alternate screen.
const ENTER_ALT_SCREEN: &str = "\u{1b}[?1049h";
const LEAVE_ALT_SCREEN: &str = "\u{1b}[?1049l";

/// Only a hang takes this long.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Starts `convoy top` and waits until it shows the cluster. Returns `script` and the output so
/// far.
fn start_top(cluster: &TestCluster) -> (Child, String) {
    let command = format!(
        "stty cols 80 rows 24; exec {} top",
        env!("CARGO_BIN_EXE_convoy")
    );
    let mut script = Command::new("script")
        .args(["--quiet", "--return", "--command", &command, "/dev/null"])
        .current_dir(cluster.dir.path())
        .env("CONVOY_COORDINATORS", &cluster.address)
        .env("SHELL", "/bin/sh")
        .env("TERM", "xterm")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut out = script.stdout.take().unwrap();
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut output = String::new();
        let mut bytes = [0; 1];
        // Only changed cells are redrawn, so a longer text may arrive in pieces.
        while !output.contains("leads") {
            assert_eq!(out.read(&mut bytes).unwrap(), 1, "{output}");
            output.push(char::from(bytes[0]));
        }
        sender.send((out, output))
    });
    let Ok((out, output)) = receiver.recv_timeout(TIMEOUT) else {
        script.kill().unwrap();
        let status = script.wait().unwrap();
        panic!("`convoy top` did not show the leading coordinator ({status})");
    };
    script.stdout = Some(out);
    assert!(output.contains(ENTER_ALT_SCREEN), "{output}");
    (script, output)
}

/// Returns the exit code and the remaining output.
fn wait_for_exit(mut script: Child) -> (Option<i32>, String) {
    let mut rest = Vec::new();
    let mut out = script.stdout.take().unwrap();
    out.read_to_end(&mut rest).unwrap();
    let code = script.wait().unwrap().code();
    (code, String::from_utf8_lossy(&rest).into_owned())
}

/// The pid of the child of `script`.
fn convoy_pid(script: &Child) -> String {
    let pid = script.id();
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    children.unwrap().trim().to_owned()
}

#[test]
fn terminal_is_restored_on_quit() {
    let cluster = TestCluster::start();
    let (mut script, _) = start_top(&cluster);
    script.stdin.as_mut().unwrap().write_all(b"q").unwrap();
    let (code, rest) = wait_for_exit(script);
    assert_eq!(code, Some(0), "{rest}");
    assert!(rest.contains(LEAVE_ALT_SCREEN), "{rest}");
}

#[test]
fn terminal_is_restored_on_sigterm() {
    let cluster = TestCluster::start();
    let (script, _) = start_top(&cluster);
    let killed = Command::new("kill")
        .arg(convoy_pid(&script))
        .status()
        .unwrap();
    assert!(killed.success());
    let (code, rest) = wait_for_exit(script);
    assert_eq!(code, Some(143), "{rest}");
    assert!(rest.contains(LEAVE_ALT_SCREEN), "{rest}");
}

#[test]
fn error_without_a_terminal_suggests_other_commands() {
    let output = TestDir::new().convoy(&["top"]);
    assert_eq!((output.code, output.stdout.as_str()), (Some(2), ""));
    assert!(output.stderr.contains("`convoy ps`"), "{}", output.stderr);
}
