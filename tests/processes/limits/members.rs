//! Tests that a member who uses all that the cluster allows harms no other user's job.

use harness::{SharedNode, User, eventually, spec};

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
