//! End-to-end tests of `convoy run`: complete runs, and runs whose processes are killed or
//! signalled.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{Run, RunOutcome, TestBench, binary, convoy, signal};

use super::{ENDLESS_EPOCHS, unchanged};
use crate::job_fixture::{bench, state_sha256, with_randomness_and_state};

#[test]
fn two_workers_train_and_leave_a_checkpoint_and_nothing_else() {
    let bench = TestBench::new();
    let result = bench.run(&bench.spec(2, unchanged), 2, &[]).wait();
    assert_eq!(result.code, Some(0), "{}", result.text);
    let summary = bench.summary();
    assert_eq!(summary["outcome"], "finished");
    assert_eq!(
        (&summary["epochs"], &summary["steps"]),
        (&2.into(), &20.into())
    );
    assert!(summary["images_per_second"].as_f64().unwrap() > 0.0);
    assert_eq!(summary["skipped_steps"]["count"], 0);
    assert_eq!(summary["workers"], 2);
    assert_eq!(summary["coordinator_waits"], 0);
    let checkpoint = summary["checkpoint"].as_str().unwrap().to_owned();
    let out = bench.folder.path().join("model.safetensors");
    let export = convoy()
        .args(["checkpoint", "export", &checkpoint, "--out"])
        .arg(&out)
        .output()
        .unwrap();
    assert!(
        export.status.success(),
        "{}",
        String::from_utf8_lossy(&export.stderr)
    );
    assert!(fs::metadata(out).unwrap().len() > 10_000);
}

#[test]
fn run_pauses_exactly_after_its_epoch_and_continues_to_the_same_weights() {
    let bench = TestBench::new();
    // Two steps an epoch. The first pause has no checkpoint of its own epoch, and the second has.
    let spec = bench.spec(5, |spec| {
        spec.replace("global_batch = 24", "global_batch = 120") + "every_epochs = 2\n"
    });
    let run = |flags: &[&str]| {
        let result = bench.run(&spec, 2, flags).wait();
        assert_eq!(result.code, Some(0), "{}", result.text);
        bench.summary()
    };
    // The last run starts beyond its epoch, so it takes no step.
    for (epoch, step) in [("1", 2), ("4", 8), ("3", 8)] {
        let paused = run(&["--resume-or-start", "--pause-after-epoch", epoch]);
        assert_eq!(paused["outcome"], "interrupted", "{paused:#}");
        assert_eq!(paused["steps"], step, "{paused:#}");
        assert_eq!(paused["epochs"], step / 2, "{paused:#}");
        let checkpoint = paused["checkpoint"].as_str().unwrap();
        assert!(
            checkpoint.contains(&format!("step-{step:08}")),
            "{paused:#}"
        );
    }
    let resumed = run(&["--resume"]);
    assert_eq!(resumed["outcome"], "finished");
    assert_eq!(resumed["weights_sha256"], run(&[])["weights_sha256"]);
}

#[test]
fn one_worker_runs_all_shards_of_the_same_job() {
    let bench = TestBench::new();
    let result = bench.run(&bench.spec(1, unchanged), 1, &[]).wait();
    assert_eq!(result.code, Some(0), "{}", result.text);
    assert_eq!(bench.summary()["workers"], 1);
}

#[test]
fn state_and_evaluation_do_not_depend_on_the_worker_count() {
    let results = [1, 2, 3, 4].map(|workers| {
        let bench = TestBench::new();
        // Five shards divide unevenly among two, three or four workers.
        let spec = bench.spec(2, |spec| with_randomness_and_state(&spec, 5));
        let result = bench.run(&spec, workers, &[]).wait();
        assert_eq!(result.code, Some(0), "{}", result.text);
        let summary = bench.summary();
        assert_eq!(summary["workers"], workers);
        assert!(summary["weights_sha256"].is_string());
        let state = state_sha256(Path::new(summary["checkpoint"].as_str().unwrap()));
        let keys = ["weights_sha256", "test_accuracy", "test_loss"];
        (state, keys.map(|key| summary[key].to_string()))
    });
    assert!(
        results.iter().all(|other| *other == results[0]),
        "{results:?}"
    );
}

#[test]
fn a_killed_agent_fails_the_run_which_leaves_no_process_and_can_be_resumed() {
    let bench = TestBench::new();
    let address = free_address();
    let run = start_endless_run(&bench, &address);
    signal(run.processes("convoy-agent")[0], "KILL");
    let result = run.wait();
    assert_eq!(result.code, Some(1), "{}", result.text);
    assert_cleaned_up(&result, &address);
    assert!(result.text.contains("agent"), "{}", result.text);
    assert_eq!(bench.summary()["outcome"], "failed");
    let spec = bench.spec(ENDLESS_EPOCHS, unchanged);
    let mut resumed = bench.run(&spec, 2, &["--resume"]);
    resumed.wait_for_line("training");
    signal(resumed.pid(), "INT");
    let result = resumed.wait();
    assert_eq!(result.code, Some(130), "{}", result.text);
}

#[test]
fn worker_without_a_coordinator_exits_on_sigterm() {
    let (bench, spec) = bench(4, 1);
    let file = bench.folder.path().join("spec.json");
    fs::write(&file, spec.to_json().unwrap()).unwrap();
    let dead_endpoint = format!("http://{}", free_address());
    let mut worker = Command::new(binary("convoy-worker"));
    worker.args(["--coordinator", &dead_endpoint, "--job", "tiny-1"]);
    worker.args(["--worker-id", "0", "--incarnation", "1", "--spec-file"]);
    worker.arg(&file);
    let mut run = Run::start(worker, bench.folder.path());
    run.wait_for_line("[worker 0]");
    signal(run.pid(), "TERM");
    let result = run.wait();
    assert_eq!(result.code, Some(0), "{}", result.text);
}

#[test]
fn only_a_verbose_run_prints_generations_pids_and_log_paths() {
    let bench = TestBench::new();
    let _ = bench.spec(5, unchanged);
    for (flags, is_verbose) in [("--workers 1", false), ("--workers 1 --verbose", true)] {
        let RunOutcome { code, text, .. } = bench.start(&format!("run tiny.toml {flags}")).wait();
        assert_eq!(code, Some(0), "{text}");
        for phrase in ["dashboard: ", "evaluation after", "checkpoint after"] {
            assert!(text.contains(phrase), "{phrase}: {text}");
        }
        for detail in ["training: generation", "pid ", "logs/agent", "worker-0.log"] {
            assert_eq!(text.contains(detail), is_verbose, "{detail}: {text}");
        }
    }
}

#[test]
fn a_killed_convoy_leaves_no_process_behind_and_its_run_is_still_found() {
    let bench = TestBench::new();
    let address = free_address();
    let run = start_endless_run(&bench, &address);
    signal(run.pid(), "KILL");
    let result = run.wait();
    assert_eq!(result.code, None);
    assert_cleaned_up(&result, &address);
    let listing = bench.start("runs --work-dir work").wait().text;
    assert!(listing.contains("tiny-1 was killed"), "{listing}");
}

#[test]
fn interrupt_shuts_the_run_down_gracefully() {
    let bench = TestBench::new();
    let address = free_address();
    let run = start_endless_run(&bench, &address);
    signal(run.pid(), "INT");
    let result = run.wait();
    assert_eq!(result.code, Some(130), "{}", result.text);
    assert_eq!(bench.summary()["outcome"], "interrupted");
    assert_cleaned_up(&result, &address);
}

#[test]
fn background_run_under_nohup_ignores_sighup_and_sigint() {
    let bench = TestBench::new();
    let mut command = Command::new("env");
    command.arg("--ignore-signal=HUP,INT").arg(binary("convoy"));
    let mut run = bench.run_with(command, &bench.spec(ENDLESS_EPOCHS, unchanged), 2, &[]);
    run.wait_for_line("training");
    for name in ["HUP", "INT", "TERM"] {
        signal(run.pid(), name);
    }
    let result = run.wait();
    assert_eq!(
        result.code,
        Some(143),
        "the first would be 129, the second 130:\n{}",
        result.text
    );
}

#[test]
fn diverging_job_fails_and_keeps_its_last_weights() {
    let bench = TestBench::new();
    let spec = bench.spec(12, |text| {
        // Each step makes every weight 999 times as large.
        let diverging = "learning_rate = 1000.0\nweight_decay = 1.0";
        text.replace("learning_rate = 0.05", diverging) + "every_epochs = 100\n"
    });
    let result = bench.run(&spec, 2, &[]).wait();
    assert_eq!(result.code, Some(1), "{}", result.text);
    let summary = bench.summary();
    assert_eq!(summary["diagnostic"]["code"], "not-finite", "{summary:#}");
    let skipped = summary["skipped_steps"]["count"].as_u64().unwrap();
    let first = summary["skipped_steps"]["first"].as_array().unwrap();
    assert!(skipped > 0 && skipped < 100, "{summary:#}");
    assert_eq!(first.len() as u64, skipped);
    let phrases = ["skipped steps", "steps changed no weights", "lower"];
    crate::inputs::assert_contains_all(&result.text, &phrases);
    bench.expect("fetch tiny-1 --work-dir work", 0, "tiny-1-step-");
}

/// Starts a run that would take hours, with its coordinator at `address`, and waits until it
/// trains.
fn start_endless_run(bench: &TestBench, address: &str) -> Run {
    let spec = bench.spec(ENDLESS_EPOCHS, unchanged);
    let mut run = bench.run(&spec, 2, &["--listen", address]);
    run.wait_for_line("training");
    run
}

/// A loopback address with an unused port.
pub(crate) fn free_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().to_string()
}

/// Asserts that the port is free and no temporary file remains. `Run::wait` already checks for
/// leftover processes.
fn assert_cleaned_up(result: &RunOutcome, address: &str) {
    TcpListener::bind(address).expect("the port is free again");
    let is_hidden = |file: &&PathBuf| {
        let name = file.file_name().unwrap_or_default();
        // An unfinished job keeps the coordinator's log and its lock file.
        let is_kept = name == ".lock";
        // A killed run can't remove its address, which counts only while it is locked.
        let is_address = name == ".address.json" || name == ".commands.lock";
        let is_expected = is_kept || (is_address && result.code.is_none());
        name.as_encoded_bytes().starts_with(b".") && !is_expected
    };
    let temporary: Vec<_> = result.new_files.iter().filter(is_hidden).collect();
    assert!(temporary.is_empty(), "{temporary:?} are left");
}
