//! Fault tolerance of GPU jobs: killed workers, failing collectives, and running out of GPU memory.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use convoy_gpu_stand_in::{CollectiveFault, StandIn};
use harness::{Run, TestBench, TestFolder, eventually, files_below, signal};
use serde_json::Value;

use crate::gpus::Gpus;
use crate::training::{weights_and_loss, with_randomness_and_state};

const GPU_LOST: &str = include_str!("../scenarios/gpu-lost.toml");
const WORKERS_KILLED: &str = include_str!("../scenarios/workers-killed.toml");

#[test]
fn killed_workers_lose_no_samples_and_do_not_change_the_result() {
    let Some(gpus) = Gpus::at_least(1) else {
        return;
    };
    let folder = TestFolder::new();
    let scenario = folder.path().join("workers-killed.toml");
    // Use fewer epochs: the fake GPUs are slower than a CPU, and the first kill comes after one
    // epoch.
    let short_scenario = WORKERS_KILLED.replace("[short]\nepochs = 6", "[short]\nepochs = 3");
    fs::write(&scenario, short_scenario).unwrap();
    let report = folder.path().join("figures.json");
    let mut command = gpus.convoy();
    command
        .arg("chaos")
        .arg(scenario)
        .args(["--short", "--gpus", "--plain", "--data-dir"])
        .arg(folder.path().join("clusters"))
        .arg("--json")
        .arg(&report);
    let outcome = Run::start(command, folder.path()).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let report: Value = serde_json::from_slice(&fs::read(report).unwrap()).unwrap();
    assert_eq!(report["passed"], true, "{:#}", report["checks"]);
}

#[test]
#[ignore = "trains four jobs"]
fn long_scenario_of_a_lost_gpu_passes_only_if_the_agent_hears_from_the_driver() {
    let Some(gpus) = Gpus::at_least(1) else {
        return;
    };
    for (key, code, finding) in [
        ("", 0, "its GPU was taken out of service"),
        ("undefended = true", 1, "not taken out of service"),
    ] {
        let folder = TestFolder::new();
        let scenario = folder.path().join("gpu-lost.toml");
        fs::write(&scenario, format!("{GPU_LOST}{key}")).unwrap();
        let mut command = gpus.convoy();
        command
            .arg("chaos")
            .arg(scenario)
            .args(["--gpus", "--plain", "--data-dir"])
            .arg(folder.path().join("clusters"));
        let outcome = Run::start(command, folder.path()).wait_long();
        assert_eq!(outcome.code, Some(code), "{}", outcome.text);
        assert!(outcome.text.contains(finding), "{}", outcome.text);
    }
}

/// Trains the small job. Returns its result, and the logs of all workers that it started.
fn train(gpus: &Gpus, workers: u32, elastic: &str) -> ((String, f64), Vec<String>) {
    let bench = TestBench::new();
    let spec = bench.spec(2, |text| {
        with_randomness_and_state(text).replace("[elastic]", &format!("[elastic]\n{elastic}"))
    });
    let summary = gpus.train(&bench, &spec, workers);
    let logs = summary["logs"].as_array().unwrap().iter();
    let logs = logs.filter_map(|path| fs::read_to_string(path.as_str()?).ok());
    (weights_and_loss(&summary), logs.collect())
}

static FAULT_FREE_RESULT: LazyLock<(String, f64)> =
    LazyLock::new(|| train(&Gpus::for_workers(1), 1, "").0);

/// The index of a collective that reduces gradients early in the first epoch.
const FAILING_COLLECTIVE: u32 = 13;

#[test]
#[ignore = "over ten seconds"]
fn long_hanging_or_failing_collective_does_not_change_the_result() {
    for fault in [CollectiveFault::Hangs, CollectiveFault::AsyncError] {
        let stand_in = StandIn::new().fail_collective_once(FAILING_COLLECTIVE, fault);
        let Some(gpus) = Gpus::stand_in(stand_in.aborts_corrupt_peers()) else {
            return;
        };
        assert_eq!(
            train(&gpus, 2, "step_timeout_s = 2").0,
            *FAULT_FREE_RESULT,
            "{fault:?}"
        );
        assert!(gpus.collective_has_failed());
    }
}

#[test]
fn survivors_continue_when_a_hanging_collective_blocks_their_default_streams() {
    let stand_in = StandIn::new()
        .fail_collective_once(FAILING_COLLECTIVE, CollectiveFault::KillsProcess)
        .collectives_hold_default_stream()
        .aborts_corrupt_peers();
    let Some(gpus) = Gpus::stand_in(stand_in) else {
        return;
    };
    let (result, logs) = train(&gpus, 3, "");
    assert_eq!(result, *FAULT_FREE_RESULT);
    let survivors = logs
        .iter()
        .filter(|log| log.contains("the communicator was shrunk"));
    assert_eq!(survivors.count(), 2, "{logs:#?}");
}

/// Workers that share a GPU are connected by sockets, whose errors rule out a shrink.
#[test]
fn survivors_reconnect_when_a_dead_worker_closes_nccls_sockets() {
    let stand_in = StandIn::new()
        .devices(1)
        .fail_collective_once(FAILING_COLLECTIVE, CollectiveFault::KillsProcess);
    let Some(gpus) = Gpus::stand_in(stand_in) else {
        return;
    };
    let bench = TestBench::new();
    let spec = bench.spec(2, with_randomness_and_state);
    let flags = ["--gpus", "--share-gpus"];
    let outcome = bench.run_with(gpus.convoy(), &spec, 3, &flags).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    assert!(gpus.collective_has_failed());
    assert_eq!(weights_and_loss(&bench.summary()), *FAULT_FREE_RESULT);
}

#[test]
#[ignore = "long: the job tries for a minute"]
fn long_persistent_collective_error_fails_the_job_within_a_few_generations() {
    let stand_in = StandIn::new().fail_collective_always(1, CollectiveFault::ReturnsError);
    let Some(gpus) = Gpus::stand_in(stand_in) else {
        return;
    };
    let bench = TestBench::new();
    let outcome = gpus
        .start(&bench, &bench.spec(1, |text| text), 2)
        .wait_long();
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    for phrase in [
        "warning: communication between workers failed",
        "error: communication between workers failed",
        "NCCL",
    ] {
        assert!(outcome.text.contains(phrase), "{}", outcome.text);
    }
    assert!(!outcome.text.contains("generation 30 "), "{}", outcome.text);
}

#[test]
fn out_of_gpu_memory_error_gives_a_hint_that_works() {
    let Some(gpus) = Gpus::stand_in(StandIn::new().memory_bytes(32 << 20)) else {
        return;
    };
    let bench = TestBench::new();
    let data = bench.folder.path().join("data");
    convoy_data::synthetic::write_idx_dataset(&data, 512, 8, 16, 4, 7).unwrap();
    let spec = |shards: u32| {
        bench.spec(1, |text| {
            text.replace("global_batch = 24", "global_batch = 512")
                .replace("data_shards = 2", &format!("data_shards = {shards}"))
                .replace("max_workers = 2", "max_workers = 1")
        })
    };
    let outcome = gpus.start(&bench, &spec(1), 1).wait();
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    let summary = bench.summary();
    let reason = summary["reason"].as_str().unwrap();
    for phrase in [
        "out of memory on its GPU",
        "Tried to allocate",
        "training.data_shards",
    ] {
        assert!(reason.contains(phrase), "{}", outcome.text);
    }
    assert!(gpus.train(&bench, &spec(16), 1)["test_accuracy"].is_number());
}

#[test]
#[ignore = "must train for as long as two spares take to load"]
fn long_spare_takes_over_from_a_killed_worker_without_a_handover() {
    let gpus = Gpus::for_workers(3);
    let bench = TestBench::new();
    let spec = bench.spec(60, with_randomness_and_state);
    // Each of the three members logs each handover.
    let handovers = || {
        let work = bench.folder.path().join("work");
        let files = files_below(&work).into_iter();
        let logs = files.filter_map(|file| fs::read_to_string(work.join(file)).ok());
        String::from_iter(logs)
            .matches("the state was handed over")
            .count()
            / 3
    };
    let flags = [Gpus::flags(3), &["--spares", "1"]].concat();
    let mut run = bench.run_with(gpus.convoy(), &spec, 2, &flags);
    run.wait_for_line("training");
    let owner = run.processes("convoy-worker").into_iter().min().unwrap();
    eventually("a spare", || handovers() == 1);
    signal(owner, "KILL");
    // The remaining steps take over three minutes on a busy machine.
    let outcome = run.wait_within(Duration::from_mins(15));
    assert_eq!(
        (outcome.code, handovers()),
        (Some(0), 2),
        "{}",
        outcome.text
    );
    let summary = bench.summary();
    assert!(
        summary["audit"]
            .as_str()
            .unwrap()
            .starts_with("exactly once")
    );
    assert_eq!(
        weights_and_loss(&summary),
        weights_and_loss(&gpus.train(&bench, &spec, 1))
    );
}
