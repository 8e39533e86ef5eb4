//! Tests of jobs without steps, on a cluster whose hosts have their own networks and folders.

mod lab;
mod outages;
mod packages;
mod torchrun;
mod watch;

use convoy_common::command::LOST_NODE_TIMEOUT;
use harness::{Site, eventually_within, signal};

use lab::{Lab, NODE_HOSTS, User};

/// Holds a lock in a detached child, so that the next run notices any survivor.
const HOLD_LOCK: &str = "exec 9>lock; flock -n 9 || exit 99; setsid sleep 1000 &";

#[test]
fn command_runs_in_a_copy_of_its_folder_and_returns_its_output_files_and_exit_code() {
    let Some(lab) = Lab::start() else { return };
    lab.write("input.txt", "original\n");
    lab.write("checkpoints/best.pt", "weights");
    lab.write("run.sh", "#!/bin/sh -e\ntest -f checkpoints/best.pt; mkdir out; cp -p input.txt out; echo \"$GREETING $1\" | tee -a input.txt; exit 7\n");
    let ended = lab.convoy(
        User::Member,
        "exec --env GREETING=hello -- ./run.sh --world",
    );
    assert_eq!(ended.code, Some(7), "{}", ended.stderr);
    assert_eq!(ended.stdout, "hello --world");
    assert_eq!(lab.read("input.txt"), "original\n");

    lab.run(User::Member, "rm run-1");
    lab.run(User::Member, "fetch run-1");
    assert_eq!(
        lab.read("run-1-files/input.txt"),
        "original\nhello --world\n"
    );
    assert_eq!(lab.read("run-1-files/out/input.txt"), "original\n");
    assert!(!lab.path("run-1-files/run.sh").exists());
    for line in [
        "audit run-1",
        "replay run-1 --step 1",
        "fork run-1",
        "fetch run-1 --best --force",
    ] {
        let error = lab.convoy(User::Member, line).stderr;
        assert!(error.contains("port-a-ddp-script.md"), "{line}: {error}");
    }
    assert!(lab.has_file_on_a_node("run-1", "out/input.txt"));
    lab.run(User::Member, "rm run-1 --files");
    assert!(!lab.has_file_on_a_node("run-1", "out/input.txt"));

    lab.write(
        "twice.sh",
        "echo run $CONVOY_RESTART_COUNT; exit $((1 - CONVOY_RESTART_COUNT))",
    );
    assert_eq!(
        lab.run(User::Member, "exec --max-restarts 1 sh twice.sh"),
        "run 0\nrun 1"
    );
    let usage = lab.run(User::Member, "usage --by job -o csv");
    assert!(usage.contains("\nada,run-1,0.0"), "{usage}");
    assert_eq!(
        lab.convoy(User::Admin, "exec no-such-program").code,
        Some(127)
    );
}

#[test]
fn restart_comes_after_the_end_of_all_old_processes_and_finds_their_files() {
    let Some(lab) = Lab::start() else { return };
    let script = "[ \"$1\" = again ] && exec cat saved\necho state of $CONVOY_WORKER > saved; echo ready; wait";
    lab.write("run.sh", &format!("{HOLD_LOCK}\n{script}"));
    let job = lab.run(
        User::Admin,
        "exec -d --workers 2 --slots 2 --max-restarts 1 --restart-arg again sh run.sh",
    );
    lab.await_output(&job, "ready", 2);
    for line in ["scale run-1 1", "pause run-1"] {
        assert_eq!(lab.convoy(User::Admin, line).code, Some(1), "{line}");
    }
    let supervisor = lab.describe(&job)["workers"][1]["pid"].as_u64().unwrap();
    signal(supervisor.try_into().unwrap(), "KILL");
    let ended = lab.await_end(&job);
    assert_eq!(ended["state"], "finished", "{}", ended["reason"]);
    assert_eq!(ended["command"]["restarts"], 1);
    assert_eq!(
        lab.run(User::Admin, "logs run-1 --worker 1"),
        "state of 1\nconvoy: stopping the processes that the command left running"
    );
}

#[test]
fn command_that_exits_with_0_after_a_sigterm_to_all_its_processes_has_not_finished() {
    let Some(lab) = Lab::start() else { return };
    // Slurm and systemd signal the supervisor and its ranks alike.
    lab.write(
        "run.sh",
        "trap 'exit 0' TERM; kill $PPID; kill $$; sleep 1000 & wait",
    );
    let ended = lab.convoy(User::Admin, "exec sh run.sh");
    assert_eq!(ended.code, Some(1), "{}", ended.stderr);
    assert!(
        ended.stderr.contains("stopped by a signal"),
        "{}",
        ended.stderr
    );
}

#[test]
fn output_that_a_child_still_forwards_is_not_lost() {
    let site = Site::start(&["n1"]);
    let script = "exec > >(sleep 0.5; tee out.txt) 2>&1; echo result";
    std::fs::write(site.laptop().join("run.sh"), script).unwrap();
    let output = site.command("exec bash run.sh").output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "result\n");
}

#[test]
#[ignore = "waits for a time limit"]
fn long_time_limit_ends_a_command_that_keeps_restarting() {
    let site = Site::start(&["n1"]);
    site.convoy("exec -d --time-limit 3s --max-restarts 1000 false")
        .unwrap();
    let view = site.wait_for_job("false-1", "the end", |view| view["state"] == "failed");
    assert_eq!(view["command"]["exit_code"], 124, "{view}");
}

#[test]
#[ignore = "stops many commands, since a lost signal is a race"]
fn long_every_sandboxed_command_gets_sigterm_and_can_open_a_terminal() {
    let Some(lab) = Lab::start() else { return };
    lab.write(
        "run.sh",
        "trap 'echo terminated; exit' TERM; echo ready; sleep 1000 & wait",
    );
    for _ in 0..4 {
        let jobs = [(); 4].map(|()| lab.run(User::Member, "exec -d sh run.sh"));
        jobs.iter()
            .for_each(|job| lab.await_output(job, "ready", 1));
        lab.run(User::Member, &format!("cancel {}", jobs.join(" ")));
        for job in jobs {
            assert!(
                lab.run(User::Member, &format!("logs -f {job}"))
                    .contains("terminated"),
                "{job}"
            );
        }
    }
    assert!(
        lab.run(User::Member, "exec script -qec tty /dev/null")
            .contains("/dev/pts/0")
    );
}

#[test]
#[ignore = "waits for a time limit, a preemption and a drain"]
fn long_limits_preemption_and_drains_apply_to_commands() {
    let Some(lab) = Lab::start() else { return };
    lab.run(
        User::Admin,
        "limit set ada --max-priority normal --command-time-limit 2s",
    );
    assert_eq!(lab.convoy(User::Member, "exec sleep 1000").code, Some(124));
    let refused = lab.convoy(User::Member, "exec --priority high true").stderr;
    assert!(refused.contains("priorities up to normal"), "{refused}");

    // It exits with 0 when it is stopped, which must not finish the job.
    lab.write(
        "run.sh",
        "trap 'echo saved >> state; exit 0' TERM; cat state; echo ready; sleep 1000 & wait",
    );
    lab.write(
        "job.toml",
        "name = 'resumable'\n[command]\narguments = ['sh', 'run.sh']\nresumable = true",
    );
    let job = lab.run(User::Admin, "submit job.toml --workers 1");
    lab.await_output(&job, "ready", 1);
    lab.run(User::Admin, "exec --workers 4 --priority high true");
    lab.await_output(&job, "saved\nready", 1);

    let node = lab.describe(&job)["workers"][0]["node"].clone();
    lab.run(User::Admin, &format!("pause {job}"));
    lab.run(User::Admin, &format!("drain {}", node.as_str().unwrap()));
    lab.run(User::Admin, &format!("resume {job}"));
    lab.await_output(&job, "saved\nsaved\nready", 1);
    assert_ne!(lab.describe(&job)["workers"][0]["node"], node);
    lab.run(User::Admin, &format!("fetch {job} --out files"));
    assert_eq!(lab.read("files/state"), "saved\nsaved\n");
}

#[test]
#[ignore = "waits two minutes for a lost node"]
fn long_node_that_is_cut_off_stops_its_command_before_that_restarts_elsewhere() {
    let Some(lab) = Lab::start() else { return };
    let shared = tempfile::tempdir_in("/var/tmp").unwrap();
    let script = "[ $CONVOY_RESTART_COUNT = 1 ] && exit 0; trap '' TERM; echo ready; sleep 1000";
    lab.write("run.sh", &format!("{HOLD_LOCK}\n{script}"));
    let line = format!(
        "exec -d --max-restarts 1 --files-in {} sh run.sh",
        shared.path().display()
    );
    let job = lab.run(User::Admin, &line);
    lab.await_output(&job, "ready", 1);
    let node = lab.describe(&job)["workers"][0]["node"].clone();
    let host = NODE_HOSTS
        .into_iter()
        .find(|host| node == format!("gpu-{host}"));
    lab.team.network().cut(host.unwrap());
    eventually_within(3 * LOST_NODE_TIMEOUT, "the restart", || {
        lab.describe(&job)["command"]["restarts"] == 1
    });
    let ended = lab.await_end(&job);
    assert_eq!(ended["state"], "finished", "{}", ended["reason"]);
}
