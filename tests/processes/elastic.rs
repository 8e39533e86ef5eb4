//! Jobs whose workers are killed and stand still: the others train on in the same processes, others take the empty places, and the
//! weights in the end are the bytes of a run to which nothing happened.

use std::fs;
use std::path::Path;
use std::process::Command;

use convoy_checkpoint::find_manifest;
use harness::{Run, signal};

use crate::disturbed_job::{
    EPOCHS, Network, SPEC, Shape, Training, bench, is_gone, state_sha256, undisturbed,
};
use crate::leaders::step;

const WORKERS: u32 = 3;

fn start(workers: u32) -> Training {
    Training::start(Shape::new(workers, 5))
}

#[test]
fn job_survives_the_loss_of_two_workers_at_once() {
    let training = start(WORKERS);
    let lives = training.lives();
    let (lost, survivor) = lives.split_at(2);
    for life in lost {
        signal(life.pid, "KILL");
    }
    for life in lost {
        training.next_life(*life);
    }
    training.finish(survivor);
}

#[test]
fn job_with_a_network_of_the_users_own_survives_the_loss_of_a_worker() {
    let training = Training::start(Shape {
        network: Network::Own,
        ..Shape::new(2, 5)
    });
    let lives = training.lives();
    signal(lives[0].pid, "KILL");
    training.next_life(lives[0]);
    training.finish(&lives[1..]);
}

#[test]
fn job_without_a_worker_says_what_it_waits_for_and_goes_back_to_a_checkpoint_that_is_whole() {
    let training = start(1);
    training.until("a checkpoint to go back to, and one before", |view| {
        (view.checkpoints.len() > 1).then_some(())
    });
    let only = training.lives()[0];
    // It writes no other one meanwhile.
    signal(only.pid, "STOP");
    let damaged = training.damage_newest_checkpoint();
    signal(only.pid, "KILL");
    training.wait_for_reason("generation 1 lost worker 0");
    assert_eq!(training.next_life(only).worker, 0);
    // Either the worker or the agent finds the damage first.
    training.until("the way back to an older checkpoint", |_| {
        let words = "continues from the checkpoint of step ";
        let logs = training.coordinators_say(words);
        let mut steps = logs.split(words).skip(1).filter_map(|rest| {
            rest.split(|letter: char| !letter.is_ascii_digit())
                .next()?
                .parse::<u64>()
                .ok()
        });
        steps.find(|step| *step < damaged)
    });
    let logs = training.coordinators_say("a copy of a checkpoint is lost");
    assert!(logs.contains(&format!("step-{damaged:08}/")), "{logs}");
    let goodput = training.finish(&[]);
    assert!(goodput.waiting_seconds > 0.0, "{goodput:?}");
    assert!(goodput.share < Some(1.0), "{goodput:?}");
}

#[test]
fn job_whose_only_node_is_drained_goes_on_elsewhere_from_the_very_step() {
    let mut training = start(2);
    let before = training.lives();
    let first = training.add_node();
    training.order(&["drain", "n1", "--reason", "new disks"]);
    let left = step(&training.view());
    for life in before {
        training.next_life(life);
    }
    training.wait_for_step(left);
    signal(first.pid(), "TERM");
    is_gone(first);
    let goodput = training.finish(&[]);
    assert!(goodput.rework_seconds <= 0.0, "{goodput:?}");
}

#[test]
fn run_that_was_interrupted_is_resumed_without_a_lost_step() {
    let (bench, _) = bench(5, EPOCHS);
    let spec = bench.folder.path().join(SPEC);
    let mut run = bench.run(&spec, 2, &[]);
    run.wait_for_line("training");
    signal(run.pid(), "TERM");
    let ended = run.wait();
    assert_eq!(ended.code, Some(143), "{}", ended.text);
    let summary = bench.summary();
    assert_eq!(summary["outcome"], "interrupted", "{summary:#}");
    let goes_on = format!("continues after step {}", summary["steps"]);
    assert!(
        summary["reason"].as_str().unwrap().ends_with(&goes_on),
        "{summary:#}"
    );
    let mut again = bench.run(&spec, 2, &["--resume"]);
    again.wait_for_line("resumed");
    signal(again.pid(), "INT");
    assert_eq!(again.wait().code, Some(130));
    assert_eq!(bench.summary()["outcome"], "interrupted", "nothing is lost");
    let resumed = bench.run(&spec, 1, &["--resume=tiny-1"]).wait();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    let summary = bench.summary();
    assert_eq!(summary["goodput"]["rework_seconds"], 0.0, "{summary:#}");
    let checkpoint = summary["checkpoint"].as_str().unwrap();
    assert_eq!(state_sha256(Path::new(checkpoint)), undisturbed(5, EPOCHS));
}

#[test]
fn run_goes_on_where_its_project_was_moved_to() {
    let (bench, _) = bench(5, EPOCHS);
    let [old, new] = ["old", "new"].map(|name| bench.folder.path().join(name));
    fs::create_dir(&old).unwrap();
    fs::rename(bench.folder.path().join("data"), old.join("data")).unwrap();
    let spec = fs::read_to_string(bench.folder.path().join(SPEC)).unwrap();
    let absolute = format!("{}/", bench.folder.path().display());
    fs::write(old.join(SPEC), spec.replace(&absolute, "")).unwrap();
    let mut run = bench.run(&old.join(SPEC), 2, &["--resume-or-start"]);
    run.wait_for_line("training");
    signal(run.pid(), "TERM");
    let ended = run.wait();
    assert_eq!(ended.code, Some(143), "{}", ended.text);
    fs::rename(&old, &new).unwrap();
    let resume = || bench.run(&new.join(SPEC), 2, &["--resume-or-start"]).wait();
    let resumed = resume();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    assert!(resumed.text.contains("resumed"), "{}", resumed.text);
    let checkpoint = bench.summary()["checkpoint"].as_str().unwrap().to_owned();
    assert!(Path::new(&checkpoint).starts_with(&new), "{checkpoint}");
    assert!(!old.exists(), "nothing is written to the old place");
    let again = resume();
    assert!(again.text.contains("finished before"), "{}", again.text);
}

/// Tells all processes of a run to end, twice, as `timeout` and batch systems do: those first that others look after.
fn terminate_all(run: &Run) {
    let programs = ["convoy-worker", "convoy-agent"].into_iter();
    let children = programs.flat_map(|program| run.processes(program));
    for pid in children.chain([run.pid()]) {
        let script = "kill -s TERM $0; kill -s TERM $0";
        let pid = pid.to_string();
        let sent = Command::new("sh").args(["-c", script, &pid]).status();
        assert!(sent.unwrap().success());
    }
}

#[test]
fn script_that_runs_again_begins_goes_on_without_a_lost_step_and_has_nothing_to_do_in_the_end() {
    let (bench, _) = bench(5, EPOCHS);
    let spec = bench.folder.path().join(SPEC);
    let run = || bench.run(&spec, 2, &["--resume-or-start"]);
    let mut first = run();
    first.wait_for_line("training");
    terminate_all(&first);
    let ended = first.wait();
    assert_eq!(ended.code, Some(143), "{}", ended.text);
    let summary = bench.summary();
    let goes_on = format!("continues after step {}", summary["steps"]);
    let reason = summary["reason"].as_str().unwrap();
    assert!(reason.ends_with(&goes_on), "{}", ended.text);

    let resumed = run().wait();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    let summary = bench.summary();
    assert_eq!(summary["job"], "tiny-1", "{summary:#}");
    assert_eq!(summary["goodput"]["rework_seconds"], 0.0, "{summary:#}");

    let again = run().wait();
    assert_eq!(again.code, Some(0), "{}", again.text);
    let words = "tiny-1 finished before: there is nothing left to do";
    assert!(again.text.contains(words), "{}", again.text);
    assert_eq!(bench.summary()["weights_sha256"], summary["weights_sha256"]);

    let text = fs::read_to_string(&spec).unwrap();
    fs::write(&spec, text.replace("momentum = 0.9", "momentum = 0.8")).unwrap();
    let changed = run().wait();
    assert_eq!(changed.code, Some(1), "{}", changed.text);
    let words = "job tiny-1 finished, and began with another spec than this one";
    assert!(changed.text.contains(words), "{}", changed.text);
}

#[test]
fn run_that_was_killed_is_resumed_with_fewer_workers_and_ends_with_the_same_bytes() {
    let (bench, _) = bench(5, EPOCHS);
    let spec = bench.folder.path().join(SPEC);
    let run = bench.run(&spec, 2, &[]);
    let saved = bench.folder.path().join("checkpoints/tiny-1");
    harness::eventually("a checkpoint", || find_manifest(&saved).is_ok());
    signal(run.pid(), "KILL");
    let killed = run.wait();
    assert_eq!(killed.code, None, "{}", killed.text);
    let resumed = bench.run(&spec, 1, &["--resume"]).wait();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    let summary = bench.summary();
    assert_eq!(summary["job"], "tiny-1", "{summary:#}");
    assert_eq!(summary["workers"], 1, "{summary:#}");
    let audit = summary["audit"].as_str().unwrap();
    assert!(audit.starts_with("exactly once"), "{audit}");
    let checkpoint = summary["checkpoint"].as_str().unwrap();
    assert_eq!(state_sha256(Path::new(checkpoint)), undisturbed(5, EPOCHS));
    let over = bench.run(&spec, 1, &["--resume"]).wait();
    assert_ne!(over.code, Some(0));
    assert!(
        over.text.contains("there is nothing to resume"),
        "{}",
        over.text
    );
}
