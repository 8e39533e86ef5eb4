//! Jobs to which nothing happens.

use std::path::PathBuf;

use convoy_gpu_stand_in::StandIn;
use harness::{Bench, SIDE};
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

fn spec_in_mode(bench: &Bench, epochs: u32, mode: &str) -> PathBuf {
    bench.spec(epochs, |text| {
        text.replace("[optimizer]", &format!("{mode}\n[optimizer]"))
    })
}

/// With all that could tell workers apart: random draws in data and network, and state of every
/// kind. Two workers don't have equally many of its three shards.
pub(crate) fn with_all_in_play(spec: String) -> String {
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

/// What must be the same to the last bit.
pub(crate) fn result(summary: &Value) -> (String, f64) {
    let weights = summary["weights_sha256"].as_str().unwrap().to_owned();
    (weights, summary["test_loss"].as_f64().unwrap())
}

fn accuracy(summary: &Value) -> f64 {
    summary["test_accuracy"].as_f64().unwrap()
}

#[test]
fn gpu_learns_what_a_cpu_learns_in_every_precision() {
    let Some(gpus) = Gpus::at_least(1) else {
        return;
    };
    let bench = Bench::new();
    let ended = bench.run(&bench.spec(4, |text| text), 1, &[]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    let expected = accuracy(&bench.summary());
    for mode in MODES {
        let bench = Bench::new();
        let found = accuracy(&gpus.train(&bench, &spec_in_mode(&bench, 4, mode), 1));
        // Two test images in forty, where rounding decides.
        assert!(
            (found - expected).abs() < 0.06,
            "{mode}: {found} instead of {expected}"
        );
    }
}

#[test]
fn bf16_ends_with_the_same_bits_on_one_and_two_gpus() {
    assert_same_bits(2, |bench| spec_in_mode(bench, 1, "precision = \"bf16\""));
}

/// Trains with each number of workers up to `max_workers`; on a machine with one GPU, twice there.
pub(crate) fn assert_same_bits(max_workers: u32, spec: impl Fn(&Bench) -> PathBuf) {
    let (gpus, count) = Gpus::up_to(max_workers);
    let train = |workers| {
        let bench = Bench::new();
        let spec = spec(&bench);
        let summary = gpus.train(&bench, &spec, workers);
        assert_eq!(summary["workers"], workers);
        // In f16 the loss scale is found by skipping steps.
        let is_scaled = std::fs::read_to_string(&spec).unwrap().contains("\"f16\"");
        assert!(
            is_scaled || summary["skipped_steps"]["count"] == 0,
            "{summary:#}"
        );
        result(&summary)
    };
    let alone = train(1);
    for workers in count.min(2)..=count {
        assert_eq!(train(workers), alone, "{workers} workers");
    }
}

#[test]
fn one_two_and_three_gpus_end_with_the_same_bits() {
    assert_same_bits(3, |bench| bench.spec(2, with_all_in_play));
}

#[test]
fn network_from_a_file_in_f16_ends_with_the_same_bits_on_one_and_two_gpus() {
    assert_same_bits(2, |bench| {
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
    let bench = Bench::new();
    gpus.train(&bench, &bench.spec(1, |text| text), 2);
    let steps = gpus.steps();
    assert!(steps.len() >= 9, "{} steps", steps.len());
    for step in steps {
        assert!(step.by_operator["convolution_backward"] > 0, "{step:?}");
        assert!(step.collective_bytes > 0, "{step:?}");
    }
}

#[test]
fn each_mig_slice_gets_a_worker_without_being_named() {
    let Some(gpus) = Gpus::stand_in(StandIn::new().devices(1).slices(2)) else {
        return;
    };
    let bench = Bench::new();
    assert_eq!(
        gpus.train(&bench, &bench.spec(1, |text| text), 2)["workers"],
        2
    );
}
