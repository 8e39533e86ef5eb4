//! Jobs whose workers are killed, whose collectives fail, and whose GPUs are too small.

use std::fs;
use std::sync::LazyLock;

use convoy_gpu_stand_in::{CollectiveFault, StandIn};
use harness::{Bench, Run};
use serde_json::Value;

use crate::gpus::Gpus;
use crate::training::{result, with_all_in_play};

const WORKERS_KILLED: &str = include_str!("../scenarios/workers-killed.toml");

#[test]
fn workers_that_are_killed_cost_no_sample_and_no_bit() {
    let Some(gpus) = Gpus::at_least(1) else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let scenario = folder.path().join("workers-killed.toml");
    // The stand-in is slower than a CPU, and the first kill comes after one epoch.
    let shorter = WORKERS_KILLED.replace("[short]\nepochs = 6", "[short]\nepochs = 3");
    fs::write(&scenario, shorter).unwrap();
    let figures = folder.path().join("figures.json");
    let mut command = gpus.convoy();
    command
        .arg("chaos")
        .arg(scenario)
        .args(["--short", "--gpus", "--plain", "--data-dir"])
        .arg(folder.path().join("clusters"))
        .arg("--json")
        .arg(&figures);
    let ended = Run::start(command, folder.path()).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    let figures: Value = serde_json::from_slice(&fs::read(figures).unwrap()).unwrap();
    assert_eq!(figures["passed"], true, "{:#}", figures["checks"]);
}

/// Trains the small job. Returns its result, and the logs of all workers that it started.
fn train(gpus: &Gpus, workers: u32, elastic: &str) -> ((String, f64), Vec<String>) {
    let bench = Bench::new();
    let spec = bench.spec(2, |text| {
        with_all_in_play(text).replace("[elastic]", &format!("[elastic]\n{elastic}"))
    });
    let summary = gpus.train(&bench, &spec, workers);
    let logs = summary["logs"].as_array().unwrap().iter();
    let logs = logs.filter_map(|path| fs::read_to_string(path.as_str()?).ok());
    (result(&summary), logs.collect())
}

static UNDISTURBED: LazyLock<(String, f64)> = LazyLock::new(|| train(&Gpus::up_to(1).0, 1, "").0);

/// The gradients of a step early in the first epoch.
const SOME_COLLECTIVE: u32 = 13;

#[test]
fn collective_that_hangs_or_breaks_costs_no_bit() {
    for fault in [CollectiveFault::Hangs, CollectiveFault::Breaks] {
        let stand_in = StandIn::new().fail_collective_once(SOME_COLLECTIVE, fault);
        let Some(gpus) = Gpus::stand_in(stand_in.aborts_corrupt_peers()) else {
            return;
        };
        assert_eq!(
            train(&gpus, 2, "step_timeout_s = 2").0,
            *UNDISTURBED,
            "{fault:?}"
        );
        assert!(gpus.collective_has_failed());
    }
}

#[test]
fn all_survivors_train_on_when_a_hanging_collective_holds_their_default_streams() {
    let stand_in = StandIn::new()
        .fail_collective_once(SOME_COLLECTIVE, CollectiveFault::Kills)
        .collectives_hold_default_stream()
        .aborts_corrupt_peers();
    let Some(gpus) = Gpus::stand_in(stand_in) else {
        return;
    };
    let (result, logs) = train(&gpus, 3, "");
    assert_eq!(result, *UNDISTURBED);
    let survivors = logs
        .iter()
        .filter(|log| log.contains("the communicator was shrunk"));
    assert_eq!(survivors.count(), 2, "{logs:#?}");
}

#[test]
#[ignore = "long: the job tries for a minute"]
fn long_collective_that_always_fails_ends_the_job_with_its_error_after_few_generations() {
    let always = StandIn::new().fail_collective_always(1, CollectiveFault::Refused);
    let Some(gpus) = Gpus::stand_in(always) else {
        return;
    };
    let bench = Bench::new();
    let ended = gpus
        .start(&bench, &bench.spec(1, |text| text), 2)
        .wait_long();
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    for words in ["warning: the group broke", "error: the group broke", "NCCL"] {
        assert!(ended.text.contains(words), "{}", ended.text);
    }
    assert!(!ended.text.contains("generation 30 "), "{}", ended.text);
}

#[test]
fn job_that_is_out_of_gpu_memory_names_a_cure_with_which_it_fits() {
    let Some(gpus) = Gpus::stand_in(StandIn::new().memory_bytes(32 << 20)) else {
        return;
    };
    let bench = Bench::new();
    let data = bench.folder.path().join("data");
    convoy_data::synthetic::write_idx_dataset(&data, 512, 8, 16, 4, 7).unwrap();
    let spec = |shards: u32| {
        bench.spec(1, |text| {
            text.replace("global_batch = 24", "global_batch = 512")
                .replace("data_shards = 2", &format!("data_shards = {shards}"))
                .replace("max_workers = 2", "max_workers = 1")
        })
    };
    let ended = gpus.start(&bench, &spec(1), 1).wait();
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    let summary = bench.summary();
    let reason = summary["reason"].as_str().unwrap();
    for words in ["out of memory on its GPU", "training.data_shards"] {
        assert!(reason.contains(words), "{}", ended.text);
    }
    assert!(gpus.train(&bench, &spec(16), 1)["test_accuracy"].is_number());
}
