//! GPU training steps on less common code paths: networks without buffers, frozen backbones,
//! clipping, LARS and adversarial training.

use std::path::PathBuf;

use convoy_gpu_stand_in::{GpuCounts, StandIn};
use convoy_network::example;
use harness::{SIDE, TestBench};
use serde_json::{Value, json};

use crate::gpus::Gpus;
use crate::training::{assert_bit_identical, weights_and_loss};

/// A spec that uses the example network, with `change` applied to its JSON description.
fn spec_with(bench: &TestBench, epochs: u32, model: &str, change: impl Fn(&mut Value)) -> PathBuf {
    let mut network = example::description([1, SIDE as usize, SIDE as usize], 4);
    change(&mut network);
    let file = bench.folder.path().join("net.graph");
    example::write_with_description(&file, &network.to_string(), 1, 4).unwrap();
    bench.spec(epochs, |text| {
        text.replace(
            "name = \"small_cnn\"",
            &format!("file = \"net.graph\"\n{model}"),
        )
    })
}

/// Trains with one worker and with two, asserts equal results, and returns both jobs' step counts.
fn trace_one_and_two_workers(spec: impl Fn(&TestBench) -> PathBuf) -> Option<[Vec<GpuCounts>; 2]> {
    let train = |workers| {
        let (gpus, bench) = (Gpus::stand_in(StandIn::new().traced())?, TestBench::new());
        let summary = gpus.train(&bench, &spec(&bench), workers);
        Some((weights_and_loss(&summary), gpus.steps()))
    };
    let (one_worker, two_workers) = (train(1)?, train(2)?);
    assert_eq!(one_worker.0, two_workers.0);
    Some([one_worker.1, two_workers.1])
}

#[test]
fn network_without_buffers_trains_on_two_gpus() {
    assert_bit_identical(2, |bench| {
        spec_with(bench, 1, "", |network| {
            network["training"] = network["evaluation"].clone();
            let state = network["state"].as_array_mut().unwrap();
            state.retain(|tensor| tensor["role"] != "counter");
            for tensor in state.iter_mut().filter(|tensor| tensor["role"] == "buffer") {
                tensor["role"] = json!("constant");
            }
        })
    });
}

#[test]
fn frozen_backbone_is_computed_once_and_not_reduced_until_unfrozen() {
    let frozen = "freeze = \"backbone\"\nfreeze_epochs = 2";
    let Some([one_worker, two_workers]) =
        trace_one_and_two_workers(|bench| spec_with(bench, 3, frozen, |_| ()))
    else {
        return;
    };
    // One step from the middle of each ten-step epoch.
    let [first, second, unfrozen] = [5, 15, 25];
    let convolves = |step: usize| one_worker[step].by_operator.contains_key("convolution");
    assert_eq!(
        [first, second, unfrozen].map(convolves),
        [true, false, true]
    );
    // The last layer has 32 weights and 4 biases, padded to 48 values.
    let (gradients, magnitudes, counts) = (48 * 4, 5 * 4, 13 * 8);
    assert_eq!(
        (
            two_workers[first].collectives,
            two_workers[first].collective_bytes
        ),
        (3, gradients + magnitudes + counts)
    );
    assert!(two_workers[unfrozen].collective_bytes > two_workers[first].collective_bytes);
    for step in [first, second, unfrozen] {
        assert_eq!(
            [&one_worker, &two_workers].map(|steps| steps[step].synchronisations),
            [1, 1]
        );
    }
}

#[test]
fn clipping_lars_and_adversarial_training_in_f16_sync_once_per_step() {
    let Some(gpus) = Gpus::stand_in(StandIn::new().traced()) else {
        return;
    };
    let bench = TestBench::new();
    let training =
        "reproducibility = \"fast\"\nprecision = \"f16\"\nadversarial_epsilon = 0.01\n[optimizer]";
    let spec = bench.spec(1, |text| {
        text.replace("[optimizer]", training)
            .replace("\"sgd\"", "\"lars\"")
            .replace("nesterov = true", "clip_norm = 0.5")
    });
    gpus.train(&bench, &spec, 2);
    let step = gpus.steps().pop().unwrap();
    assert_eq!(step.synchronisations, 1, "{step:?}");
}
