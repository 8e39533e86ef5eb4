//! Tests that a script's hang is seen, located and ended.

use std::fs;
use std::time::Duration;

use harness::Run;
use harness::python::{ScriptJob, assert_same_results};

const RUN: &str = "run train.toml --set elastic.step_timeout_s=4 --set training.data_threads=1";

/// Sample 17 hangs from the second epoch on, in C code that holds the GIL.
const BAD_SAMPLE: &str = "
import ctypes
read = Points.__getitem__
def read_or_hang(self, index):
    if index == 17 and len(self) == 80 and getattr(self, 'epoch', 0) >= 1:
        ctypes.PyDLL(None).pause()
    return read(self, index)
Points.__getitem__ = read_or_hang
Points.set_epoch = lambda self, epoch: setattr(self, 'epoch', epoch)";
const BAD_LINE: &str = "in read_or_hang: ctypes.PyDLL(None).pause()";

#[test]
#[ignore = "half a minute"]
fn long_loader_that_hangs_is_located_and_fails_the_job_after_the_step_before_is_saved() {
    let Some(job) = ScriptJob::tiny(BAD_SAMPLE) else {
        return;
    };
    let command = job.bench.command(&format!("{RUN} --workers 1"));
    let mut run = Run::start(command, job.bench.folder.path());
    let warning = run.wait_for_line("warning: the job is stalled");
    assert!(warning.contains(BAD_LINE), "{warning}");
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    for phrase in [
        "evaluation after step 5",
        "checkpoint after step 8",
        "workers hung 3 times",
    ] {
        assert!(outcome.text.contains(phrase), "{}", outcome.text);
    }
    let cause = [
        BAD_LINE,
        "(reading training sample 17)",
        "convoy fork train-1 --set elastic.step_timeout_s=40",
    ];
    job.expect("describe train-1 -o json", 0, &cause);
    job.expect("stack train-1", 1, &["no running worker"]);
}

#[test]
#[ignore = "starts PyTorch four times"]
fn long_replay_verify_and_samples_end_a_hang_with_its_stack() {
    let code = "
import ctypes, os
def hang_if(place):
    if os.environ.get('HANG') == place:
        ctypes.PyDLL(None).pause()
hang_if('import')
def loss(model, batch, progress):
    hang_if(str(progress.step))
    points, labels, indexes = batch
    return nn.functional.cross_entropy(model(points, indexes), labels, reduction='none')";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    job.train("--workers 1 --set elastic.step_timeout_s=10");
    let expect_hang = |line: &str, code, variables: &[(&str, &str)], phrases: &[&str]| {
        let mut command = job.bench.command(line);
        command.envs(variables.iter().copied());
        command.current_dir(job.path(""));
        let run = Run::start(command, job.bench.folder.path());
        let outcome = run.wait_within(Duration::from_secs(70));
        assert_eq!(outcome.code, Some(code), "{}", outcome.text);
        for phrase in phrases {
            assert!(outcome.text.contains(phrase), "{}", outcome.text);
        }
    };
    let stack = "in hang_if: ctypes.PyDLL(None).pause()";
    let phrases = [
        "no progress for 10 s",
        "after step 6",
        "--step-timeout",
        stack,
    ];
    expect_hang("replay train-1 --step 8", 1, &[("HANG", "6")], &phrases);
    let verify = "verify train-1 --all --step-timeout 7";
    expect_hang(verify, 1, &[("HANG", "6")], &["no progress for 7 s", stack]);
    let variables = [("HANG", "import"), ("CONVOY_STARTUP_TIMEOUT_S", "10")];
    let phrases = ["no progress for 10 s", "raise CONVOY_STARTUP_TIMEOUT_S"];
    // This command goes on without the worker, and shows the samples by their indexes.
    expect_hang("samples train-1", 0, &variables, &phrases);
}

#[test]
fn check_that_hangs_in_an_import_names_the_line() {
    let Some(mut job) = ScriptJob::tiny("") else {
        return;
    };
    // It stands in for torch, which may itself take longer than the timeout.
    fs::create_dir(job.path("slow")).unwrap();
    job.write("slow/torch.py", "while True:\n    pass\n");
    job.variables.extend([
        ("PYTHONPATH".to_owned(), job.path("slow").into()),
        ("CONVOY_STARTUP_TIMEOUT_S".to_owned(), "2".into()),
    ]);
    let phrases = ["no progress for 2 s", "slow/torch.py, line ", "<module>"];
    job.expect("new train.py --out new.toml", 1, &phrases);
}

#[test]
#[ignore = "starts PyTorch five times"]
fn long_one_bad_sample_fails_a_job_of_two_workers() {
    if let Some(job) = ScriptJob::tiny(BAD_SAMPLE) {
        let phrases = ["workers hung 3 times", BAD_LINE, "training sample 17"];
        job.expect(&format!("{RUN} --workers 2"), 1, &phrases);
    }
}

#[test]
#[ignore = "starts PyTorch five times"]
fn long_bad_sample_in_the_first_step_of_a_replacement_counts_as_a_hang() {
    if let Some(job) = ScriptJob::tiny(BAD_SAMPLE) {
        let flags = "--workers 2 --set elastic.min_workers=2";
        job.expect(&format!("{RUN} {flags}"), 1, &["workers hung 3 times"]);
    }
}

#[test]
#[ignore = "starts PyTorch four times"]
fn long_workers_that_all_hang_once_in_an_evaluation_are_replaced() {
    let code = "
import os
quick_evaluate = evaluate
def evaluate(model, batch, progress):
    if progress.epoch == 1 and os.path.exists('brake'):
        while True: pass
    return quick_evaluate(model, batch)";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    job.write("brake", "");
    let line = "run train.toml --workers 2 --set elastic.step_timeout_s=20";
    let mut run = Run::start(job.bench.command(line), job.bench.folder.path());
    run.wait_for_line("warning: the job is stalled");
    let stacks = job.bench.command("stack train-1").output().unwrap();
    let stacks = String::from_utf8_lossy(&stacks.stdout);
    for phrase in [
        "workers 0, 1:",
        "in evaluate: while True: pass",
        "loaders of workers 0, 1: idle",
    ] {
        assert!(stacks.contains(phrase), "{stacks}");
    }
    fs::remove_file(job.path("brake")).unwrap();
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
}

#[test]
#[ignore = "waits for a learned timeout, and for slow work that is no hang"]
fn long_learned_timeout_ends_a_hang_but_no_compilation_or_evaluation() {
    let code = "
import os, time
def slow_backend(graph, inputs):
    time.sleep(13)
    return graph.forward
def loss(model, batch, progress):
    points, labels, indexes = batch
    if progress.step == 7 and os.path.exists('brake'):
        os.remove('brake')
        torch.compile(lambda x: x + 1, backend=slow_backend)(points)
    if progress.step == 13 and os.path.exists('data/hang'):
        os.remove('data/hang')
        time.sleep(1000)
    return nn.functional.cross_entropy(model(points, indexes), labels, reduction='none')
quick_evaluate = evaluate
def evaluate(model, batch, progress):
    if progress.epoch == 1 and os.path.exists('data/slow'):
        os.remove('data/slow')
        time.sleep(13)
    return quick_evaluate(model, batch)";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    // A learned timeout ends only a worker whose steps are saved, or held by others too.
    let flags = "--workers 1 --set elastic.learn_timeouts=true --set checkpoints.every_steps=13";
    let undisturbed = job.train(flags);
    fs::create_dir_all(job.path("data")).unwrap();
    for file in ["brake", "data/slow", "data/hang"] {
        job.write(file, "");
    }
    assert_same_results(&job.train(flags), &undisturbed);
    let events = job.expect("events --job train-2", 0, &["time.sleep(1000)"]);
    let evictions = events.lines().filter(|line| line.contains("worker-lost"));
    let evictions = Vec::from_iter(evictions);
    assert_eq!(evictions.len(), 1, "{events}");
    assert!(evictions[0].contains("after step 13"), "{events}");
    let logs = job.logs();
    assert!(logs.contains("exits without waiting for it"), "{logs}");
}
