//! Tests that a member who uses all that the cluster allows harms no other user's job.

use harness::{SharedNode, User, eventually, spec};

use super::assert_fails_with;

const SUBMIT_LARGE: &str = "convoy submit large/job.toml --workers 1";

fn wait_for_state(node: &SharedNode, job: &str, state: &str) {
    eventually(&format!("{job} to be {state}"), || {
        let description = node.json(&format!("convoy describe {job}"));
        assert_ne!(description["state"], "failed", "{}", description["reason"]);
        description["state"] == state
    });
}

/// Writes the spec `NAME/job.toml` of a shell script. `keys` are further keys of `[command]`.
fn write_command(node: &SharedNode, name: &str, script: &str, keys: &str) {
    let spec = format!("name = '{name}'\n[command]\narguments = ['sh', 'job.sh']\n{keys}\n");
    node.write(&format!("{name}/job.toml"), &spec);
    node.write(&format!("{name}/job.sh"), script);
}

/// Starts five commands whose specs together exceed 4 MiB.
fn start_large_commands(node: &SharedNode) {
    let argument = format!("'{}',", "x".repeat(100_000));
    let keys = format!(
        "resumable = true\nrestart_arguments = [{}]",
        argument.repeat(9)
    );
    write_command(node, "large", "exec sleep 600", &keys);
    for _ in 0..5 {
        wait_for_state(node, &node.run(User::Member, SUBMIT_LARGE), "running");
    }
}

#[test]
#[ignore = "starts a cluster and six jobs"]
fn long_commands_with_large_specs_run_beside_a_job_that_finishes() {
    let Some(mut node) = SharedNode::join("slots = 8") else {
        return;
    };
    node.start("exec \"$@\"", |_| ());
    if !node.has_sandbox() {
        return;
    }
    start_large_commands(&node);
    node.write("tiny.toml", &spec(1));
    let neighbour = node.run(User::Admin, "convoy submit tiny.toml --workers 1");
    assert_eq!(node.wait_for_end(&neighbour)["state"], "finished");
}

/// Starts a command that prints more than its log keeps, and then goes on printing.
fn start_flood(node: &SharedNode) {
    let line = "x".repeat(1_000);
    let script = format!("yes {line} | head -n 250000; while echo flooded; do sleep 0.01; done");
    write_command(node, "flood", &script, "");
    let job = node.run(User::Member, "convoy submit flood/job.toml --workers 1");
    eventually("the flood to be written", || {
        let (_, [log, _]) = node.try_run(User::Member, &format!("convoy logs {job} --tail 1"));
        log.contains("flooded")
    });
}

fn assert_refused(node: &SharedNode, line: &str, phrase: &str) {
    let (is_accepted, [_, error]) = node.try_run(User::Member, line);
    assert!(!is_accepted && error.contains(phrase), "{line}: {error}");
}

#[test]
#[ignore = "fills a disk, and trains twice"]
fn long_member_at_every_limit_at_once_leaves_another_members_weights_unchanged() {
    /// Five large commands, and one each for output, restarts and the disk.
    const RUNNING: usize = 8;
    const QUEUED: usize = 12;
    let Some(mut node) = SharedNode::join("slots = 9") else {
        return;
    };
    let mount = "mkdir -p work; mount -t tmpfs -o size=400m none work; exec \"$@\"";
    node.start(mount, |_| ());
    if !node.has_sandbox() {
        return;
    }
    let login = node.run(User::Admin, "convoy user add bob");
    node.run(User::OtherMember, &login);
    node.write("tiny.toml", &spec(200));
    let train = || node.run(User::OtherMember, "convoy submit tiny.toml --workers 1");
    let undisturbed_weights = node.weights(&train());

    let jobs = RUNNING + QUEUED;
    let limits = format!("--max-slots {RUNNING} --max-jobs {jobs} --max-stored-mb 5");
    node.run(User::Admin, &format!("convoy limit set ada {limits}"));
    start_large_commands(&node);
    assert_refused(&node, SUBMIT_LARGE, "may take 5.0 MB");
    start_flood(&node);
    write_command(&node, "fail", "exit 1", "max_restarts = 1000");
    let failing = node.run(User::Member, "convoy submit fail/job.toml --workers 1");
    // No node has this label, so these jobs stay in the queue.
    let submit_queued = "convoy submit fail/job.toml --workers 1 --require rack=none";
    for _ in 0..QUEUED {
        node.run(User::Member, submit_queued);
    }
    let last = node.run(User::Member, submit_queued);
    assert_refused(&node, submit_queued, "too many unfinished jobs");
    // The command that fills the disk takes its place.
    node.run(User::Member, &format!("convoy cancel {last}"));

    let disturbed = train();
    wait_for_state(&node, &disturbed, "training");
    let fill = "while head -c 1M /dev/zero >> file; do sleep 0.02; done";
    write_command(&node, "fill", fill, "max_restarts = 3");
    let filling = node.run(User::Member, "convoy submit fill/job.toml --workers 1");
    assert_fails_with(&node, &filling, "it was filling the disk");
    assert_eq!(node.weights(&disturbed), undisturbed_weights);
    let restarts = |job| node.json(&format!("convoy describe {job}"))["command"]["restarts"].take();
    assert_eq!(restarts(&filling), 0);
    assert!(restarts(&failing).as_u64().unwrap() > 0);

    let open_jobs = || node.json("convoy ps")["jobs"].as_array().unwrap().len();
    assert_eq!(open_jobs(), jobs - 1);
    node.run(User::Admin, "convoy cancel --owner ada");
    assert_eq!(open_jobs(), 0);
}
