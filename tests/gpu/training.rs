//! Accuracy and bitwise reproducibility of GPU jobs without faults.

use std::path::PathBuf;

use convoy_gpu_stand_in::StandIn;
use harness::{SIDE, TestBench};
use serde_json::Value;

use crate::gpus::Gpus;

/// Lines under `[training]` that choose kernels.
const MODES: [&str; 5] = [
    "precision = \"f32\"",
    "precision = \"tf32\"",
    "precision = \"bf16\"",
    "precision = \"f16\"",
    "reproducibility = \"fast\"",
];

fn spec_in_mode(bench: &TestBench, epochs: u32, mode: &str) -> PathBuf {
    bench.spec(epochs, |text| {
        text.replace("[optimizer]", &format!("{mode}\n[optimizer]"))
    })
}

/// Enables everything that could make workers diverge: randomness in the data and network, every
/// kind of state, and three shards, which two workers cannot split evenly.
pub(crate) fn with_randomness_and_state(spec: String) -> String {
    spec.replace("data_shards = 2", "data_shards = 3")
        .replace("max_workers = 2", "max_workers = 3")
        .replace("classes = 4", "classes = 4\ndropout = 0.2")
        .replace(
            "nesterov = true",
            "nesterov = true\nweight_decay = 5e-4\nclip_norm = 1.0\nema_decay = 0.9",
        )
        + "[checks]\ndigest_every_steps = 7\nrecompute_every_steps = 5\n\
           [data.augment]\ncrop_padding = 1\nflip = true\nerase = 0.2\nmixup = 0.2\ncutmix = 1.0\n"
}

/// The weights' hash and the test loss, which must match exactly between runs.
pub(crate) fn weights_and_loss(summary: &Value) -> (String, f64) {
    let weights = summary["weights_sha256"].as_str().unwrap().to_owned();
    (weights, summary["test_loss"].as_f64().unwrap())
}

fn accuracy(summary: &Value) -> f64 {
    summary["test_accuracy"].as_f64().unwrap()
}

#[test]
#[ignore = "over ten seconds"]
fn long_gpu_accuracy_matches_cpu_in_every_precision() {
    let Some(gpus) = Gpus::at_least(1) else {
        return;
    };
    let bench = TestBench::new();
    let outcome = bench.run(&bench.spec(4, |text| text), 1, &[]).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let expected = accuracy(&bench.summary());
    for mode in MODES {
        let bench = TestBench::new();
        let actual = accuracy(&gpus.train(&bench, &spec_in_mode(&bench, 4, mode), 1));
        // Allow rounding to change the result for two of the forty test images.
        assert!(
            (actual - expected).abs() < 0.06,
            "{mode}: {actual} instead of {expected}"
        );
    }
}

#[test]
fn bf16_is_bit_identical_on_one_and_two_gpus() {
    assert_bit_identical(2, |bench| spec_in_mode(bench, 1, "precision = \"bf16\""));
}

/// Asserts that 1 to `max_workers` workers give identical results.
pub(crate) fn assert_bit_identical(max_workers: u32, spec: impl Fn(&TestBench) -> PathBuf) {
    let gpus = Gpus::for_workers(max_workers);
    let train = |workers| {
        let bench = TestBench::new();
        let spec = spec(&bench);
        let summary = gpus.train(&bench, &spec, workers);
        assert_eq!(summary["workers"], workers);
        // In f16 the loss scale is found by skipping steps.
        let uses_loss_scaling = std::fs::read_to_string(&spec).unwrap().contains("\"f16\"");
        assert!(
            uses_loss_scaling || summary["skipped_steps"]["count"] == 0,
            "{summary:#}"
        );
        weights_and_loss(&summary)
    };
    let single_gpu = train(1);
    for workers in 2..=max_workers {
        assert_eq!(train(workers), single_gpu, "{workers} workers");
    }
}

#[test]
fn one_two_and_three_gpus_are_bit_identical() {
    assert_bit_identical(3, |bench| bench.spec(2, with_randomness_and_state));
}

#[test]
fn network_file_in_f16_is_bit_identical_on_one_and_two_gpus() {
    assert_bit_identical(2, |bench| {
        let (file, side) = (bench.folder.path().join("net.graph"), SIDE as usize);
        convoy_network::example::write(&file, [1, side, side], 4).unwrap();
        bench.spec(1, |text| {
            text.replace("name = \"small_cnn\"", "file = \"net.graph\"")
                .replace("[optimizer]", "precision = \"f16\"\n[optimizer]")
        })
    });
}

#[test]
fn every_step_of_a_group_computes_on_the_gpu_and_reduces_with_nccl() {
    let Some(gpus) = Gpus::stand_in(StandIn::new().traced()) else {
        return;
    };
    let bench = TestBench::new();
    gpus.train(&bench, &bench.spec(1, |text| text), 2);
    let steps = gpus.steps();
    assert!(steps.len() >= 9, "{} steps", steps.len());
    for step in steps {
        assert!(step.by_operator["convolution_backward"] > 0, "{step:?}");
        assert!(step.collective_bytes > 0, "{step:?}");
    }
}

#[test]
fn each_mig_slice_gets_a_worker_automatically() {
    let Some(gpus) = Gpus::stand_in(StandIn::new().devices(1).slices(2)) else {
        return;
    };
    let bench = TestBench::new();
    assert_eq!(
        gpus.train(&bench, &bench.spec(1, |text| text), 2)["workers"],
        2
    );
}
