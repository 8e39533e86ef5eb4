//! Steps of networks and optimizers that take other paths than the usual ones.

use std::path::PathBuf;

use convoy_gpu_stand_in::{Counts, StandIn};
use convoy_network::example;
use harness::{Bench, SIDE};
use serde_json::{Value, json};

use crate::gpus::Gpus;
use crate::training::{assert_same_bits, result};

/// The small job with the example network, after `change` to its description.
fn spec_with(bench: &Bench, epochs: u32, model: &str, change: impl Fn(&mut Value)) -> PathBuf {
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

/// Trains with one worker and with two, which must end alike. Returns the steps of both jobs.
fn steps_of_one_and_two(spec: impl Fn(&Bench) -> PathBuf) -> Option<[Vec<Counts>; 2]> {
    let train = |workers| {
        let (gpus, bench) = (Gpus::stand_in(StandIn::new().traced())?, Bench::new());
        let summary = gpus.train(&bench, &spec(&bench), workers);
        Some((result(&summary), gpus.steps()))
    };
    let (one, two) = (train(1)?, train(2)?);
    assert_eq!(one.0, two.0);
    Some([one.1, two.1])
}

#[test]
fn network_without_buffers_trains_on_two_gpus() {
    assert_same_bits(2, |bench| {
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
fn frozen_backbone_is_computed_once_and_not_reduced_until_it_thaws() {
    let frozen = "freeze = \"backbone\"\nfreeze_epochs = 2";
    let Some([one, two]) = steps_of_one_and_two(|bench| spec_with(bench, 3, frozen, |_| ())) else {
        return;
    };
    // In the middle of each epoch of ten steps.
    let [first, second, thawed] = [5, 15, 25];
    let convolves = |step: usize| one[step].by_operator.contains_key("convolution");
    assert_eq!([first, second, thawed].map(convolves), [true, false, true]);
    // The last layer has 32 weights and 4 biases, padded to 48 values.
    let (gradients, magnitudes, counts) = (48 * 4, 5 * 4, 9 * 8);
    assert_eq!(
        (two[first].collectives, two[first].collective_bytes),
        (3, gradients + magnitudes + counts)
    );
    assert!(two[thawed].collective_bytes > two[first].collective_bytes);
    for step in [first, second, thawed] {
        assert_eq!(
            [&one, &two].map(|steps| steps[step].synchronisations),
            [1, 1]
        );
    }
}

#[test]
fn clipping_lars_and_attacks_in_f16_wait_once_a_step() {
    let Some(gpus) = Gpus::stand_in(StandIn::new().traced()) else {
        return;
    };
    let bench = Bench::new();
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
