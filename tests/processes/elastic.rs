//! Tests of elastic training and resuming. When workers are lost, the survivors continue without a
//! restart and replacements join. The final state must be bit-identical to a fault-free run.

use std::fs;
use std::path::Path;
use std::process::Command;

use convoy_checkpoint::find_manifest;
use harness::{Run, signal};

use crate::job_fixture::{
    EPOCHS, JobShape, Network, SPEC_FILE, TrainingJob, assert_clean_exit, bench, reference_digest,
    state_sha256,
};
use crate::leaders::completed_steps;

const WORKERS: u32 = 3;

fn start(workers: u32) -> TrainingJob {
    TrainingJob::start(JobShape::new(workers, 5))
}

#[test]
#[ignore = "half a minute"]
fn long_job_survives_the_loss_of_two_workers_at_once() {
    let training = start(WORKERS);
    let processes = training.worker_processes();
    let (victims, survivor) = processes.split_at(2);
    for process in victims {
        signal(process.pid, "KILL");
    }
    for process in victims {
        training.wait_for_replacement(*process);
    }
    training.finish(survivor);
}

#[test]
#[ignore = "half a minute"]
fn long_job_with_a_custom_network_survives_the_loss_of_a_worker() {
    let training = TrainingJob::start(JobShape {
        network: Network::Custom,
        ..JobShape::new(2, 5)
    });
    let processes = training.worker_processes();
    signal(processes[0].pid, "KILL");
    training.wait_for_replacement(processes[0]);
    training.finish(&processes[1..]);
}

#[test]
fn job_that_loses_its_only_worker_reports_why_and_restores_an_intact_checkpoint() {
    let training = start(1);
    training.wait_until("a checkpoint to go back to, and one before", |view| {
        (view.checkpoints.len() > 1).then_some(())
    });
    let worker = training.worker_processes()[0];
    // Freeze the worker, so that it writes no newer checkpoint.
    signal(worker.pid, "STOP");
    let corrupt_step = training.corrupt_newest_checkpoint();
    signal(worker.pid, "KILL");
    training.wait_for_reason("generation 1 lost worker 0");
    assert_eq!(training.wait_for_replacement(worker).worker, 0);
    // Either the worker or the agent finds the damage first.
    training.wait_until("the way back to an older checkpoint", |_| {
        let phrase = "continues from the checkpoint of step ";
        let logs = training.grep_coordinator_logs(phrase);
        let mut steps = logs.split(phrase).skip(1).filter_map(|rest| {
            rest.split(|letter: char| !letter.is_ascii_digit())
                .next()?
                .parse::<u64>()
                .ok()
        });
        steps.find(|step| *step < corrupt_step)
    });
    let logs = training.grep_coordinator_logs("a copy of a checkpoint is lost");
    assert!(logs.contains(&format!("step-{corrupt_step:08}/")), "{logs}");
    let goodput = training.finish(&[]);
    assert!(goodput.waiting_seconds > 0.0, "{goodput:?}");
    assert!(goodput.share < Some(1.0), "{goodput:?}");
}

#[test]
#[ignore = "half a minute"]
fn long_job_whose_only_node_is_drained_continues_elsewhere_without_losing_a_step() {
    let mut training = start(2);
    let old_processes = training.worker_processes();
    let first = training.add_node();
    training.run_cli(&["drain", "n1", "--reason", "new disks"]);
    let last_step = completed_steps(&training.view());
    for process in old_processes {
        training.wait_for_replacement(process);
    }
    training.wait_for_step(last_step);
    signal(first.pid(), "TERM");
    assert_clean_exit(first);
    let goodput = training.finish(&[]);
    assert!(goodput.rework_seconds <= 0.0, "{goodput:?}");
}

#[test]
fn run_that_was_interrupted_is_resumed_without_a_lost_step() {
    let (bench, _) = bench(5, EPOCHS);
    let spec = bench.folder.path().join(SPEC_FILE);
    let mut run = bench.run(&spec, 2, &[]);
    run.wait_for_line("training");
    signal(run.pid(), "TERM");
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(143), "{}", outcome.text);
    let summary = bench.summary();
    assert_eq!(summary["outcome"], "interrupted", "{summary:#}");
    let resume_message = format!("to continue after step {}", summary["steps"]);
    assert!(
        summary["reason"]
            .as_str()
            .unwrap()
            .ends_with(&resume_message),
        "{summary:#}"
    );
    let mut rerun = bench.run(&spec, 2, &["--resume"]);
    rerun.wait_for_line("resuming from");
    signal(rerun.pid(), "INT");
    assert_eq!(rerun.wait().code, Some(130));
    assert_eq!(bench.summary()["outcome"], "interrupted", "nothing is lost");
    let resumed = bench.run(&spec, 1, &["--resume=tiny-1"]).wait();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    let summary = bench.summary();
    assert_eq!(summary["goodput"]["rework_seconds"], 0.0, "{summary:#}");
    let checkpoint = summary["checkpoint"].as_str().unwrap();
    assert_eq!(
        state_sha256(Path::new(checkpoint)),
        reference_digest(5, EPOCHS)
    );
}

#[test]
#[ignore = "half a minute"]
fn long_run_resumes_after_its_project_folder_is_moved() {
    let (bench, _) = bench(5, EPOCHS);
    let [old, new] = ["old", "new"].map(|name| bench.folder.path().join(name));
    fs::create_dir(&old).unwrap();
    fs::rename(bench.folder.path().join("data"), old.join("data")).unwrap();
    let spec = fs::read_to_string(bench.folder.path().join(SPEC_FILE)).unwrap();
    let absolute = format!("{}/", bench.folder.path().display());
    fs::write(old.join(SPEC_FILE), spec.replace(&absolute, "")).unwrap();
    let mut run = bench.run(&old.join(SPEC_FILE), 2, &["--resume-or-start"]);
    run.wait_for_line("training");
    signal(run.pid(), "TERM");
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(143), "{}", outcome.text);
    fs::rename(&old, &new).unwrap();
    let resume = || {
        bench
            .run(&new.join(SPEC_FILE), 2, &["--resume-or-start"])
            .wait()
    };
    let resumed = resume();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    assert!(resumed.text.contains("resuming from"), "{}", resumed.text);
    let checkpoint = bench.summary()["checkpoint"].as_str().unwrap().to_owned();
    assert!(Path::new(&checkpoint).starts_with(&new), "{checkpoint}");
    assert!(!old.exists(), "nothing is written to the old place");
    let rerun = resume();
    assert!(
        rerun.text.contains("has already finished"),
        "{}",
        rerun.text
    );
}

/// Sends SIGTERM twice to every process of a run, as `timeout` and batch systems do. Children get
/// it before their supervisors.
fn terminate_all(run: &Run) {
    let programs = ["convoy-worker", "convoy-agent"].into_iter();
    let children = programs.flat_map(|program| run.processes(program));
    for pid in children.chain([run.pid()]) {
        let script = "kill -s TERM $0; kill -s TERM $0";
        let pid = pid.to_string();
        let status = Command::new("sh").args(["-c", script, &pid]).status();
        assert!(status.unwrap().success());
    }
}

#[test]
#[ignore = "half a minute"]
fn long_resume_or_start_first_starts_then_resumes_then_does_nothing() {
    let (bench, _) = bench(5, EPOCHS);
    let spec = bench.folder.path().join(SPEC_FILE);
    let run = || bench.run(&spec, 2, &["--resume-or-start"]);
    let mut first = run();
    first.wait_for_line("training");
    terminate_all(&first);
    let outcome = first.wait();
    assert_eq!(outcome.code, Some(143), "{}", outcome.text);
    let summary = bench.summary();
    let resume_message = format!("to continue after step {}", summary["steps"]);
    let reason = summary["reason"].as_str().unwrap();
    assert!(reason.ends_with(&resume_message), "{}", outcome.text);

    let resumed = run().wait();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    let summary = bench.summary();
    assert_eq!(summary["job"], "tiny-1", "{summary:#}");
    assert_eq!(summary["goodput"]["rework_seconds"], 0.0, "{summary:#}");

    let rerun = run().wait();
    assert_eq!(rerun.code, Some(0), "{}", rerun.text);
    let phrase = "tiny-1 has already finished: nothing to do";
    assert!(rerun.text.contains(phrase), "{}", rerun.text);
    assert_eq!(bench.summary()["weights_sha256"], summary["weights_sha256"]);

    let text = fs::read_to_string(&spec).unwrap();
    fs::write(&spec, text.replace("momentum = 0.9", "momentum = 0.8")).unwrap();
    let changed = run().wait();
    assert_eq!(changed.code, Some(1), "{}", changed.text);
    let phrase = "job tiny-1 already finished with a different spec";
    assert!(changed.text.contains(phrase), "{}", changed.text);
}

#[test]
#[ignore = "half a minute"]
fn long_run_that_was_killed_is_resumed_with_fewer_workers_and_ends_with_the_same_bytes() {
    let (bench, _) = bench(5, EPOCHS);
    let spec = bench.folder.path().join(SPEC_FILE);
    let run = bench.run(&spec, 2, &[]);
    let checkpoint_folder = bench.folder.path().join("checkpoints/tiny-1");
    harness::eventually("a checkpoint", || find_manifest(&checkpoint_folder).is_ok());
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
    assert_eq!(
        state_sha256(Path::new(checkpoint)),
        reference_digest(5, EPOCHS)
    );
    let after_finish = bench.run(&spec, 1, &["--resume"]).wait();
    assert_ne!(after_finish.code, Some(0));
    assert!(
        after_finish.text.contains("there is nothing to resume"),
        "{}",
        after_finish.text
    );
}
