//! Tests of commands on spot machines.

use std::fs;

use harness::{Daemon, Site, eventually, signal};

use super::{Metadata, NOTICE, start_spot_node};

/// Saves a line when it is stopped. Its third run prints what the earlier ones left, and succeeds.
const RESUMABLE: &str = r#"
save() { echo saved >> state; ln -sf state latest; echo edited >> notes.txt; exit; }
trap save TERM
[ "$(wc -l < latest)" = 2 ] && exec cat latest notes.txt
echo ready
sleep 1000 & wait
"#;

fn submit(site: &Site, name: &str, flags: &str, script: &str) {
    fs::write(site.laptop().join(format!("{name}.sh")), script).unwrap();
    site.convoy(&format!("exec {flags} sh {name}.sh")).unwrap();
}

fn logs(site: &Site, job: &str) -> String {
    let output = site.command(&format!("logs {job}")).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn wait_until_ready_on(site: &Site, job: &str, node: &str) {
    site.wait_for_job(job, "the command to be ready", |view| {
        let is_running = view["state"] == "running" && view["workers"][0]["node"] == node;
        is_running && logs(site, job).contains("ready")
    });
}

/// Waits for the agent to exit by itself, and then deletes the node's disk.
fn reclaim(site: &Site, node: &str, mut agent: Daemon) {
    assert_eq!(agent.wait(), Some(0), "{}", agent.last_lines());
    fs::remove_dir_all(site.node(node)).unwrap();
}

/// Drains `node`, which would wait for a command that is not paused.
fn move_command(site: &Site, job: &str, node: &str) {
    site.convoy(&format!("pause {job}")).unwrap();
    site.convoy(&format!("drain {node} --wait")).unwrap();
    site.convoy(&format!("resume {job}")).unwrap();
}

fn fetch(site: &Site, job: &str, file: &str) -> String {
    site.convoy(&format!("fetch {job} --out {job}")).unwrap();
    fs::read_to_string(site.laptop().join(job).join(file)).unwrap()
}

#[test]
fn files_of_ended_and_running_commands_survive_a_notice() {
    let mut site = Site::start(&[]);
    let metadata = Metadata::start();
    let agent = start_spot_node(&site, "spot", 1, &metadata);
    submit(&site, "ended", "--slots 1", "echo result > out.txt");
    let saves = "trap 'echo saved > out.txt; exit' TERM; echo ready; sleep 1000 & wait";
    submit(&site, "running", "--detach", saves);
    wait_until_ready_on(&site, "running-2", "spot");
    site.add_nodes(&["stable"], &[]);

    metadata.give_notice();
    reclaim(&site, "spot", agent);
    assert_eq!(fetch(&site, "ended-1", "out.txt"), "result\n");
    assert_eq!(fetch(&site, "running-2", "out.txt"), "saved\n");
    let reason = site.json("describe running-2")["reason"].to_string();
    assert!(reason.contains(NOTICE), "{reason}");
}

#[test]
#[ignore = "waits until a command that ignores SIGTERM is killed"]
fn long_files_survive_a_notice_although_a_command_and_the_coordinator_do_not_respond() {
    let mut site = Site::start(&[]);
    let metadata = Metadata::start();
    let agent = start_spot_node(&site, "spot", 1, &metadata);
    let ignores = "trap '' TERM; echo result > out.txt; echo ready; sleep 1000";
    submit(&site, "deaf", "--detach", ignores);
    wait_until_ready_on(&site, "deaf-1", "spot");
    site.add_nodes(&["stable"], &[]);

    site.kill_coordinator();
    metadata.give_notice();
    eventually("the command to be killed", || {
        agent.log().contains("killing a command")
    });
    site.restart_coordinator();
    reclaim(&site, "spot", agent);
    assert_eq!(fetch(&site, "deaf-1", "out.txt"), "result\n");
}

#[test]
#[ignore = "moves a command twice"]
fn long_resumable_command_takes_its_folder_from_one_spot_machine_to_the_next() {
    let mut site = Site::start(&[]);
    let notices = [Metadata::start(), Metadata::start()];
    let first = start_spot_node(&site, "first", 1, &notices[0]);
    fs::write(site.laptop().join("notes.txt"), "original\n").unwrap();
    submit(&site, "count", "--detach --resumable", RESUMABLE);
    wait_until_ready_on(&site, "count-1", "first");
    // The stable node receives the files, but has no free slot for the command.
    site.add_nodes(&["stable"], &[]);
    submit(&site, "busy", "--detach", "echo ready; sleep 1000");
    wait_until_ready_on(&site, "busy-2", "stable");

    notices[0].give_notice();
    reclaim(&site, "first", first);
    let second = start_spot_node(&site, "second", 1, &notices[1]);
    wait_until_ready_on(&site, "count-1", "second");
    let warnings = site.json("describe count-1")["warnings"].to_string();
    assert!(!warnings.contains("moved"), "{warnings}");

    site.convoy("cancel busy-2").unwrap();
    notices[1].give_notice();
    reclaim(&site, "second", second);
    site.wait_for_job("count-1", "the end", |view| view["state"] == "finished");
    assert_eq!(
        logs(&site, "count-1"),
        "saved\nsaved\noriginal\nedited\nedited\n"
    );
    assert_eq!(fetch(&site, "count-1", "state"), "saved\nsaved\n");
}

#[test]
#[ignore = "moves a command"]
fn long_worker_that_stays_waits_for_the_files_of_one_that_joins_it() {
    let mut site = Site::start(&[]);
    let notices = [Metadata::start(), Metadata::start()];
    let _staying = start_spot_node(&site, "a", 2, &notices[0]);
    submit(&site, "busy", "--detach", "echo ready; sleep 1000");
    wait_until_ready_on(&site, "busy-1", "a");
    let leaving = start_spot_node(&site, "b", 1, &notices[1]);
    let script = "[ -e started-$CONVOY_WORKER ] && exec test -e part-1-99
        for part in $(seq 10 99); do echo data > part-$CONVOY_WORKER-$part; done
        touch started-$CONVOY_WORKER; echo ready; sleep 1000";
    submit(&site, "pair", "--detach --resumable --workers 2", script);
    wait_until_ready_on(&site, "pair-2", "a");
    eventually("both workers to be ready", || {
        logs(&site, "pair-2").matches("ready").count() == 2
    });
    // This node receives the copy, but has no free slot.
    site.add_nodes(&["stable"], &[]);
    submit(&site, "other", "--detach", "echo ready; sleep 1000");
    wait_until_ready_on(&site, "other-3", "stable");
    site.convoy("cancel busy-1").unwrap();

    notices[1].give_notice();
    reclaim(&site, "b", leaving);
    site.wait_for_job("pair-2", "the end", |view| view["state"] == "finished");
}

#[test]
#[ignore = "waits until the agent gives up fetching the files"]
fn long_command_whose_copy_is_gone_starts_without_it_also_after_an_interrupted_start() {
    let mut site = Site::start(&[]);
    let metadata = Metadata::start();
    let spot = start_spot_node(&site, "spot", 1, &metadata);
    let script = r#"[ "$1" = again ] && exit; touch state; echo ready; sleep 1000"#;
    let flags = "--detach --resumable --restart-arg again";
    submit(&site, "moved", flags, script);
    wait_until_ready_on(&site, "moved-1", "spot");
    site.add_nodes(&["stable"], &[]);
    submit(&site, "busy", "--detach", "echo ready; sleep 1000");
    wait_until_ready_on(&site, "busy-2", "stable");
    metadata.give_notice();
    reclaim(&site, "spot", spot);

    let folder = site.node("stable").join("checkpoints/moved-1");
    fs::remove_dir_all(&folder).unwrap();
    site.convoy("cancel busy-2").unwrap();
    eventually("the agent to prepare the start", || folder.exists());
    site.kill_coordinator();
    signal(site.agent_pid("stable"), "INT");
    eventually("the agent to stop the start", || {
        let log = site.agent_log("stable");
        log.contains("it was stopped because the agent received SIGINT")
    });
    site.kill("stable");
    site.restart_coordinator();
    site.add_nodes(&["stable"], &[]);

    site.wait_for_job("moved-1", "the end", |view| view["state"] == "finished");
    let output = logs(&site, "moved-1");
    assert!(output.contains("no files of the command's earlier runs"));
}

#[test]
#[ignore = "waits for a notice"]
fn long_path_that_is_too_long_costs_no_other_file() {
    let mut site = Site::start(&[]);
    let metadata = Metadata::start();
    let agent = start_spot_node(&site, "spot", 1, &metadata);
    let deep = format!("{}/", "d".repeat(200)).repeat(5);
    let script = format!("mkdir -p {deep}; touch {deep}file; echo result > out.txt");
    submit(&site, "deep", "--slots 1", &script);
    let error = site.convoy("fetch deep-1 --out before").unwrap_err();
    assert!(error.contains("longer than 900 bytes"), "{error}");
    assert!(site.laptop().join("before/out.txt").exists());
    site.add_nodes(&["stable"], &[]);
    let error = site.convoy("drain spot --wait").unwrap_err();
    assert!(error.contains("longer than 900 bytes"), "{error}");

    metadata.give_notice();
    reclaim(&site, "spot", agent);
    let error = site.convoy("fetch deep-1 --out after").unwrap_err();
    assert!(error.contains("after/INCOMPLETE-COPY.txt"), "{error}");
    let read = |name| fs::read_to_string(site.laptop().join("after").join(name)).unwrap();
    assert_eq!(read("out.txt"), "result\n");
    let note = read("INCOMPLETE-COPY.txt");
    assert!(note.contains("longer than 900 bytes"), "{note}");
}

#[test]
#[ignore = "moves a command twice"]
fn long_moved_command_finds_its_files_whatever_their_types_and_times_were_before() {
    let mut site = Site::start(&[]);
    site.add_nodes(&["a"], &[]);
    fs::create_dir_all(site.laptop().join("was-folder/inner")).unwrap();
    fs::write(site.laptop().join("was-folder/inner/code"), "code\n").unwrap();
    fs::write(site.laptop().join("was-file"), "code\n").unwrap();
    let script = "echo run >> runs
        case $(wc -l < runs) in
        1)  rm -r was-file was-folder; mkdir was-file
            echo 1 > was-file/result; echo 2 > was-folder; echo stale > best ;;
        2)  echo 3 > best; touch -d 2001-01-01 best ;;
        3)  ls -d was-*; exec cat was-file/result was-folder best ;;
        esac
        echo ready $(wc -l < runs); sleep 1000";
    submit(&site, "types", "--detach --resumable", script);
    wait_until_ready_on(&site, "types-1", "a");
    site.add_nodes(&["b"], &[]);
    move_command(&site, "types-1", "a");
    eventually("the second run", || {
        logs(&site, "types-1").contains("ready 2")
    });
    site.convoy("drain a --undo").unwrap();
    move_command(&site, "types-1", "b");

    site.wait_for_job("types-1", "the end", |view| view["state"] == "finished");
    let output = logs(&site, "types-1");
    assert!(
        output.ends_with("was-file\nwas-folder\n1\n2\n3\n"),
        "{output}"
    );
    assert_eq!(fetch(&site, "types-1", "best"), "3\n");
}

#[test]
#[ignore = "writes and copies many files"]
fn long_job_with_many_files_is_copied_after_a_later_one_with_few() {
    let mut site = Site::start(&[]);
    let metadata = Metadata::start();
    let agent = start_spot_node(&site, "spot", 1, &metadata);
    submit(&site, "many", "--slots 1", "seq 5000 | xargs touch");
    submit(&site, "one", "--slots 1", "echo result > out.txt");
    site.add_nodes(&["stable"], &[]);

    metadata.give_notice();
    reclaim(&site, "spot", agent);
    let log = site.agent_log("stable");
    let mut copies = log
        .lines()
        .filter(|line| line.contains("copied the job's files"));
    assert!(copies.next().unwrap().contains("one-2"), "{log}");
    assert!(copies.next().unwrap().contains("many-1"), "{log}");
    assert_eq!(fetch(&site, "one-2", "out.txt"), "result\n");
}
