//! Tests that a job which exceeds its share of a node fails alone, with that cause.

mod members;

use std::fs;
use std::path::PathBuf;

use harness::{SharedNode, User, eventually, report_forbidden, report_unsupported, spec};

use crate::sandbox::{has_pytorch, submit_script};

const MEMORY_MIB: u32 = 600;
const PROCESSES: u32 = 48;

/// Cgroups below the test's own, for one agent. They are removed on drop.
struct DelegatedCgroups(Vec<PathBuf>);

impl DelegatedCgroups {
    /// Returns `None` and reports a skip unless this user may create them in cgroup v1. In cgroup
    /// v2 the test's own cgroup, which has processes, can't pass on controllers.
    fn create() -> Option<Self> {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let mut cgroups = Self(Vec::new());
        for controller in ["memory", "pids", "cpu"] {
            let path = own.lines().find_map(|line| {
                let [_, listed, path] = *Vec::from_iter(line.splitn(3, ':')) else {
                    return None;
                };
                listed
                    .split(',')
                    .any(|name| name == controller)
                    .then_some(path)
            });
            let Some(path) = path else {
                report_unsupported("needs cgroup v1");
                return None;
            };
            let pid = std::process::id();
            let folder = format!("/sys/fs/cgroup/{controller}{path}/convoy-test-{pid}");
            if let Err(error) = fs::create_dir(&folder) {
                report_forbidden(&format!("cannot create the cgroup {folder}: {error}"));
                return None;
            }
            cgroups.0.push(folder.into());
        }
        Some(cgroups)
    }

    fn enter_script(&self) -> String {
        let enter = |folder: &PathBuf| format!("echo $$ > {}/cgroup.procs; ", folder.display());
        self.0.iter().map(enter).collect()
    }

    fn children(folder: &PathBuf) -> Vec<PathBuf> {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        entries
            .map(|entry| entry.path())
            .filter(|path| path.is_dir())
            .collect()
    }
}

impl Drop for DelegatedCgroups {
    fn drop(&mut self) {
        for folder in &self.0 {
            eventually("the test's cgroups to be empty", || {
                Self::children(folder)
                    .iter()
                    .for_each(|child| drop(fs::remove_dir(child)));
                fs::remove_dir(folder).is_ok()
            });
        }
    }
}

/// Code that runs `statement` in the third step.
fn in_third_step(statement: &str) -> String {
    format!(
        "import os, subprocess, tempfile, time\n\
         def after_step(model, progress):\n    if progress.step == 3:\n        {statement}\n"
    )
}

fn assert_fails_with(node: &SharedNode, job: &str, phrase: &str) {
    let description = node.wait_for_end(job);
    let reason = description["reason"].to_string();
    assert!(
        description["state"] == "failed" && reason.contains(phrase),
        "{reason}"
    );
}

/// Starts a job that trains for some seconds. Returns it with the weights of an earlier one.
fn start_neighbour(node: &SharedNode) -> (String, String) {
    node.write("tiny.toml", &spec(30));
    let submit = |user| node.run(user, "convoy submit tiny.toml --workers 1");
    let weights = node.weights(&submit(User::Admin));
    (submit(User::Member), weights)
}

#[test]
fn jobs_over_their_memory_and_their_processes_fail_beside_one_that_finishes() {
    let Some(cgroups) = has_pytorch().then(DelegatedCgroups::create).flatten() else {
        return;
    };
    let settings = format!(
        "slots = 3\nworker_memory_limit_mib = {MEMORY_MIB}\nworker_process_limit = {PROCESSES}"
    );
    let Some(mut node) = SharedNode::join(&settings) else {
        return;
    };
    node.start(
        &(cgroups.enter_script() + "exec \"$@\" --delegated-cgroup"),
        |_| (),
    );
    if !node.has_sandbox() {
        return;
    }
    // While it loads, since a job that trains gets three attempts.
    let allocate = format!("memory = b'1' * ({} << 20)", 2 * MEMORY_MIB);
    let fork = format!(
        "[subprocess.Popen(['sleep', '600']) for _ in range({})]",
        2 * PROCESSES
    );
    let memory = submit_script(&node, User::Member, "memory", &allocate);
    let processes = submit_script(&node, User::Member, "processes", &in_third_step(&fork));
    let (neighbour, weights) = start_neighbour(&node);
    assert_fails_with(
        &node,
        &memory,
        &format!("more than the {MEMORY_MIB} MiB of memory"),
    );
    assert_fails_with(
        &node,
        &processes,
        &format!("{PROCESSES} processes and threads"),
    );
    assert_eq!(node.weights(&neighbour), weights);
    eventually("only the agent to have a cgroup", || {
        cgroups
            .0
            .iter()
            .all(|folder| DelegatedCgroups::children(folder).len() == 1)
    });
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_jobs_that_fill_the_disk_with_logs_or_files_fail_beside_one_that_finishes() {
    let Some(mut node) = has_pytorch()
        .then(|| SharedNode::join("slots = 2"))
        .flatten()
    else {
        return;
    };
    node.start(
        "mkdir -p work; mount -t tmpfs -o size=200m none work; exec \"$@\"",
        |_| (),
    );
    if !node.has_sandbox() {
        return;
    }
    for file in [
        "tempfile.TemporaryFile()",
        "open(os.environ['HOME'] + '/file', 'wb')",
        "open(1, 'wb')",
    ] {
        let fill = format!(
            "file = {file}; [(file.write(b'1' * (1 << 18) + b'\\n'), time.sleep(0.02)) for _ in range(999)]"
        );
        let job = submit_script(&node, User::Member, "disk", &in_third_step(&fill));
        let (neighbour, weights) = start_neighbour(&node);
        assert_fails_with(&node, &job, "it was filling the disk");
        assert_eq!(node.weights(&neighbour), weights);
    }
}

#[test]
#[ignore = "fills a disk twice"]
fn long_command_that_fills_the_disk_is_not_restarted_even_if_each_run_is_short() {
    let fill_at_once = "while head -c 1M /dev/zero >> file; do sleep 0.01; done";
    let fill_in_runs = "head -c 8M /dev/zero >> file; exit 1";
    for (script, size) in [(fill_at_once, "400m"), (fill_in_runs, "160m")] {
        let Some(mut node) = SharedNode::join("slots = 2") else {
            return;
        };
        let mount = format!("mkdir -p work; mount -t tmpfs -o size={size} none work; exec \"$@\"");
        node.start(&mount, |_| ());
        if !node.has_sandbox() {
            return;
        }
        node.write("fill.sh", script);
        let job = node.run(User::Member, "convoy exec -d --max-restarts 100 sh fill.sh");
        assert_fails_with(&node, &job, "it was filling the disk");
        let restarts = &node.wait_for_end(&job)["command"]["restarts"];
        assert_eq!(restarts == 0, script == fill_at_once, "{restarts}");
    }
}
