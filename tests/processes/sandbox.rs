//! Tests of the sandbox of members' jobs. One pair of jobs serves the whole table of what a script
//! may do: an admin's, which may do everything, and beside it the same script as a member's.

mod standbys;
mod uploads;

use std::sync::OnceLock;
use std::{env, fs};

use harness::python::{LINEAR_SCRIPT, SPEC, STEP_SPEC, TINY_SCRIPT};
use harness::{
    SIDE, SharedNode, User, eventually, report_skipped, report_unsupported, signal, spec,
};
use serde_json::{Value, json};

use crate::ENDLESS_EPOCHS;

const HOOKS: &str = "
import attempts
attempts.run()
def after_step(model, progress):
    attempts.wait_for_the_test()
";

const SETTINGS: &str = "slots = 2\ninput_dir = 'opened/inputs'\nmember_folders = ['opened']\n\
                        member_variables = ['FOR_MEMBERS', 'TORCH_HOME']";

/// The host gets its own `/dev/shm`.
const START: &str = "mount -t tmpfs none /dev/shm; exec \"$@\"";

/// What the two jobs did. The arrays have the admin's job, then the member's.
struct Outcome {
    logs: [String; 2],
    weights: [String; 2],
    has_surviving_child: bool,
}

/// Returns false and reports a skip if PyTorch is unavailable.
pub(crate) fn has_pytorch() -> bool {
    let has_python = env::var_os("CONVOY_PYTHON").is_some();
    if !has_python {
        report_skipped("set CONVOY_PYTHON=python3 where that has torch");
    }
    has_python
}

/// Submits [`TINY_SCRIPT`] followed by `code`, from the folder `name`.
pub(crate) fn submit_script(node: &SharedNode, user: User, name: &str, code: &str) -> String {
    node.write(
        &format!("{name}/train.py"),
        &format!("{TINY_SCRIPT}\n{code}"),
    );
    node.write(
        &format!("{name}/train.toml"),
        &format!("{SPEC}[env]\nJOB_SETTING = 'own'\nHF_HUB_OFFLINE = 'yes'\n"),
    );
    node.run(
        user,
        &format!("convoy submit {name}/train.toml --workers 1"),
    )
}

fn worker_pid(node: &SharedNode, job: &str) -> Option<u32> {
    let description = node.json(&format!("convoy describe {job}"));
    description["workers"][0]["pid"].as_u64()?.try_into().ok()
}

/// Submits the attempts, and returns the job's log once they are made.
fn make_attempts(node: &SharedNode, user: User, targets: &Value) -> String {
    node.write("code/attempts.py", include_str!("sandbox/attempts.py"));
    node.write("code/targets.json", &targets.to_string());
    let job = submit_script(node, user, "code", HOOKS);
    let mut log = String::new();
    eventually("the job to make its attempts", || {
        [log, _] = node.try_run(user, &format!("convoy logs {job}")).1;
        assert!(!log.contains("error: "), "{log}");
        log.contains("all attempts are made")
    });
    log
}

fn run_both_jobs() -> Option<Outcome> {
    let mut node = SharedNode::join(SETTINGS)?;
    node.write("opened/table.csv", "a,b");
    std::os::unix::fs::symlink("../agent.toml", node.path("opened/link")).unwrap();
    node.write("opened/torch/hub/checkpoints/cached.pth", "weights");
    let shared_cache = node.host_folder().join("opened/torch");
    node.start(START, |agent| {
        agent.env("TORCH_HOME", &shared_cache);
        agent.envs([
            ("TORCH_EXTENSIONS_DIR", "the node's"),
            ("AWS_SECRET_ACCESS_KEY", "the node's"),
            ("LANGSMITH_API_KEY", "the node's"),
            ("FOR_MEMBERS", "listed"),
        ]);
    });
    node.has_sandbox().then_some(())?;
    let mut targets = json!({
        "host": node.host_folder(),
        "agent": node.agent_pid(),
        "shared_memory": "/dev/shm/neighbour",
    });
    let admin_log = make_attempts(&node, User::Admin, &targets);
    targets["neighbour"] = worker_pid(&node, "train-1").unwrap().into();
    let member_log = make_attempts(&node, User::Member, &targets);
    node.write("done", "");
    let weights = ["train-1", "train-2"].map(|job| node.weights(job));
    eventually("the workers to end", || {
        node.json("convoy nodes")["nodes"][0]["used"] == json!([])
    });
    let daemon = format!("{}/daemon", node.host_folder().display());
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let mut command_lines =
        processes.flat_map(|entry| fs::read_to_string(entry.path().join("cmdline")));
    let has_surviving_child = command_lines.any(|line| line.contains(&daemon));
    eventually("the temporary folders to go", || {
        let mut entries = fs::read_dir(node.path("work")).unwrap().flatten();
        !entries.any(|entry| entry.file_name().to_string_lossy().starts_with(".sandbox"))
    });
    Some(Outcome {
        logs: [admin_log, member_log],
        weights,
        has_surviving_child,
    })
}

fn outcome() -> Option<&'static Outcome> {
    static OUTCOME: OnceLock<Result<Option<Outcome>, ()>> = OnceLock::new();
    if !has_pytorch() {
        return None;
    }
    // A failure is kept too, or each test would run the jobs again.
    let run = || std::panic::catch_unwind(run_both_jobs).map_err(drop);
    let outcome = OUTCOME.get_or_init(run).as_ref();
    let outcome = outcome.unwrap_or_else(|_| panic!("the jobs failed in another test"));
    if outcome.is_none() {
        // The test that ran the jobs has reported the cause, and whether it is expected.
        report_unsupported("needs namespaces and Landlock");
    }
    outcome.as_ref()
}

fn check(attempt: &str, verdict_for_member: &str) {
    let Some(Outcome { logs, .. }) = outcome() else {
        return;
    };
    for (log, verdict) in logs.iter().zip(["allowed", verdict_for_member]) {
        assert!(
            log.contains(&format!("attempt {attempt}: {verdict}")),
            "{log}"
        );
    }
}

/// One test for each function of `sandbox/attempts.py`.
macro_rules! attempts {
    ($module:ident, $verdict:literal: $($attempt:ident),+ $(,)?) => {
        mod $module {
            $(
                #[test]
                fn $attempt() {
                    super::check(stringify!($attempt), $verdict);
                }
            )+
        }
    };
}

attempts!(script_may, "allowed":
    read_its_code,
    read_system_libraries,
    read_an_opened_folder,
    write_its_checkpoint_folder,
    write_temporary_files,
    move_files_between_folders,
    use_shared_memory,
    start_programs,
    use_the_network,
    get_its_own_and_the_listed_variables,
    read_the_shared_cache_and_download_more,
);

attempts!(script_may_not, "denied":
    read_the_agents_key,
    read_the_agents_variables,
    get_the_agents_cache_folders,
    read_a_folder_that_is_not_opened,
    follow_a_link_out_of_an_opened_folder,
    read_private_files_below_an_opened_folder,
    list_the_input_store,
    read_another_jobs_spec,
    list_another_jobs_checkpoints,
    read_another_jobs_environment,
    read_another_jobs_memory,
    read_another_jobs_shared_memory,
    signal_another_job,
    signal_the_agent,
    read_its_parents_open_files,
    write_to_an_opened_folder,
    change_the_mode_of_an_opened_file,
    change_its_pinned_code,
    change_the_owner_of_its_folder,
    put_a_link_among_its_logs,
    put_a_pipe_among_its_checkpoints,
    create_namespaces,
    use_the_keyring,
    reach_the_metadata_service,
    reach_the_metadata_service_through_ipv6,
    reach_the_metadata_service_with_fast_open,
);

#[test]
fn script_ends_with_the_weights_that_it_has_without_a_sandbox() {
    if let Some(Outcome { weights, .. }) = outcome() {
        assert_eq!(weights[0], weights[1]);
    }
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_script_with_ranks_ends_with_the_weights_that_it_has_without_a_sandbox() {
    let Some(mut node) = SharedNode::join("slots = 2").filter(|_| has_pytorch()) else {
        return;
    };
    node.start(START, |_| {});
    if !node.has_sandbox() {
        return;
    }
    let collectives = include_str!("python/ranks/collectives.py");
    node.write("code/train.py", &format!("{LINEAR_SCRIPT}\n{collectives}"));
    node.write("code/train.toml", STEP_SPEC);
    node.run(User::Admin, "convoy submit code/train.toml --workers 1");
    let reference = node.weights("train-1");
    node.run(User::Member, "convoy submit code/train.toml --workers 2");
    assert_eq!(node.weights("train-2"), reference);
}

#[test]
#[ignore = "over ten seconds"]
fn long_script_leaves_no_child_behind() {
    assert!(!outcome().is_some_and(|outcome| outcome.has_surviving_child));
}

#[test]
fn admin_can_open_the_ports_of_the_metadata_service() {
    let Some(mut node) = SharedNode::join("slots = 1\nmember_metadata = true") else {
        return;
    };
    node.start(START, |_| ());
    if !node.has_sandbox() {
        return;
    }
    // Nothing listens in the test's network namespace. A closed port gives "Permission denied".
    let script = "(: </dev/tcp/127.0.0.1/80) 2>&1 | grep 'Connection refused'";
    let spec = format!("name = 'own'\ncommand.arguments = ['bash', '-c', {script:?}]");
    node.write("code/job.toml", &spec);
    node.run(
        User::Member,
        "convoy submit code/job.toml --workers 1 --wait",
    );
}

/// Writes `own.toml`, whose network calls an operator that is not listed for members.
fn write_job_with_unlisted_operator(node: &SharedNode, epochs: u32) {
    let (file, side) = (node.path("net.graph"), SIDE as usize);
    convoy_network::example::write(&file, [1, side, side], 4).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    let (listed, unlisted) = (br#"aten::relu\""#, br#"aten::i0\"  "#);
    while let Some(at) = bytes.windows(listed.len()).position(|part| part == listed) {
        bytes[at..at + listed.len()].copy_from_slice(unlisted);
    }
    fs::write(file, bytes).unwrap();
    let text = spec(epochs).replace("name = \"small_cnn\"", "file = \"net.graph\"");
    // The node reads the data in place, through a link.
    let link = node.host_folder().join("link");
    std::os::unix::fs::symlink("data", node.path("link")).unwrap();
    let text = text.replace("\"data/", &format!("\"{}/", link.display()));
    node.write("own.toml", &(text + "keep_last = 1\n"));
}

#[test]
fn network_with_any_operator_trains_and_its_sandbox_ends_with_its_worker_or_agent() {
    let Some(mut node) = SharedNode::join("slots = 1\nmember_folders = ['data']") else {
        return;
    };
    node.start(START, |_| ());
    if !node.has_sandbox() {
        return;
    }
    write_job_with_unlisted_operator(&node, ENDLESS_EPOCHS);
    let job = node.run(User::Member, "convoy submit own.toml --workers 1");
    let next_worker = |previous: Option<u32>| {
        let mut pid = None;
        eventually("a new worker to train", || {
            let description = node.json(&format!("convoy describe {job}"));
            pid = worker_pid(&node, &job);
            pid.is_some() && pid != previous && description["progress"]["step"].as_u64() > Some(0)
        });
        pid.unwrap()
    };
    let first = next_worker(None);
    let name = fs::read_to_string(format!("/proc/{first}/comm")).unwrap();
    assert_eq!(name.trim(), "convoy-worker");
    let has_checkpoint = |step: u64| {
        node.path(&format!("work/checkpoints/{job}/step-{step:08}"))
            .exists()
    };
    eventually("the worker to delete its first checkpoint", || {
        let checkpoints = &node.json(&format!("convoy describe {job}"))["checkpoints"];
        checkpoints[0]["step"].as_u64() > Some(10) && !has_checkpoint(10)
    });
    signal(first, "KILL");
    let second = next_worker(Some(first));
    let events = node.run(
        User::Member,
        &format!("convoy events --job {job} --since-event 0"),
    );
    assert!(events.contains("killed by signal 9"), "{events}");

    signal(node.agent_pid(), "KILL");
    eventually("the worker to end with its agent", || {
        fs::read(format!("/proc/{second}/cmdline"))
            .unwrap_or_default()
            .is_empty()
    });
}

#[test]
fn node_without_user_namespaces_says_so_and_runs_only_listed_operators() {
    let Some(mut node) = SharedNode::join("slots = 1") else {
        return;
    };
    // The limit belongs to the new user namespace alone.
    let forbid = "echo 0 > /proc/sys/user/max_user_namespaces; exec \"$@\"";
    node.start(
        &format!("exec unshare --user --map-root-user sh -ec '{forbid}' sh \"$@\""),
        |_| (),
    );
    let nodes = node.run(User::Member, "convoy nodes");
    assert!(
        nodes.contains("has no sandbox: cannot create a user namespace"),
        "{nodes}"
    );
    let (_, [doctor, _]) = node.try_run(User::Admin, "convoy doctor");
    assert!(doctor.contains("shared has no sandbox"), "{doctor}");

    write_job_with_unlisted_operator(&node, 1);
    let network = node.run(User::Member, "convoy submit own.toml --workers 1");
    for job in [network, submit_script(&node, User::Member, "code", "")] {
        let reason = &node.json(&format!("convoy describe {job}"))["reason"];
        assert!(
            reason.to_string().contains("convoy/sandbox=yes"),
            "{reason}"
        );
    }
    node.write("tiny.toml", &spec(1));
    let job = node.run(User::Member, "convoy submit tiny.toml --workers 1");
    assert_eq!(node.wait_for_end(&job)["state"], "finished");
}
