//! A member's standby starts in a sandbox, and trains there.

use std::fs;

use harness::python::{SPEC, TINY_SCRIPT};
use harness::{SharedNode, User, eventually, signal};

use super::{START, has_pytorch, worker_pid};

/// The first worker asks for a standby, and then waits to be killed.
const HOOKS: &str = "
import signal, sys, time
def after_step(model, progress):
    if 'stand-by' not in sys.orig_argv and progress.step == 2:
        time.sleep(10)
    if 'stand-by' not in sys.orig_argv and progress.step == 3:
        signal.pause()
";

#[test]
#[ignore = "waits for a standby"]
fn long_standby_in_a_sandbox_replaces_a_killed_worker_with_the_same_results() {
    let Some(mut node) = SharedNode::join("slots = 1").filter(|_| has_pytorch()) else {
        return;
    };
    node.start(START, |_| {});
    if !node.has_sandbox() {
        return;
    }
    node.write("code/train.py", TINY_SCRIPT);
    node.write("code/train.toml", SPEC);
    node.run(User::Admin, "convoy submit code/train.toml --workers 1");
    let reference = node.weights("train-1");
    node.write("code/train.py", &format!("{TINY_SCRIPT}{HOOKS}"));
    node.run(User::Member, "convoy submit code/train.toml --workers 1");
    let agent_log = || fs::read_to_string(node.path("agent.log")).unwrap();
    eventually("a standby", || agent_log().contains("started a standby"));
    signal(worker_pid(&node, "train-2").unwrap(), "KILL");
    assert_eq!(node.weights("train-2"), reference);
}
