//! Trains a network that is too large for one GPU by splitting it into stages, one per GPU of a
//! worker.

use std::collections::BTreeMap;
use std::path::Path;

use convoy_checkpoint::{Dtype, NETWORK_KEY, TensorView, write_weights};
use convoy_gpu_stand_in::StandIn;
use harness::random::Random;
use harness::{Run, RunOutcome, SIDE, TestBench, signal};
use serde_json::json;

use crate::gpus::Gpus;

const WIDTH: usize = 512;
const LAYERS: usize = 30;
/// Too little for the network: its weights take 29.5 MB, and AdamW with an EMA three times as much.
const DEVICE_BYTES: u64 = 116_000_000;

/// Linear layers with residual connections and dropout.
fn write_network(path: &Path) {
    let mut shapes = vec![[WIDTH, WIDTH]; LAYERS];
    (shapes[0][1], shapes[LAYERS - 1][0]) = ((SIDE * SIDE) as usize, 4);
    let names = Vec::from_iter((0..LAYERS).map(|layer| format!("layer{layer}.weight")));
    let computation = |is_training: bool| {
        let mut calls = vec![json!(["aten::flatten.using_ints", {"at": 0}, 1, -1])];
        for layer in 0..LAYERS {
            let x = LAYERS + calls.len();
            calls.push(json!(["aten::linear", {"at": x}, {"at": 1 + layer}, null]));
            if (1..LAYERS - 1).contains(&layer) {
                calls.push(json!(["aten::dropout", {"at": x + 1}, {"float": "0.1"}, is_training]));
                calls.push(json!(["aten::add.Tensor", {"at": x}, {"at": x + 2}, 1]));
            }
        }
        let inputs = Vec::from_iter([None].into_iter().chain(names.iter().map(Some)));
        json!({"inputs": inputs, "output": LAYERS + calls.len(), "calls": calls})
    };
    let state = Vec::from_iter(
        names
            .iter()
            .map(|name| json!({"name": name, "role": "parameter"})),
    );
    let description = json!({
        "version": 1, "source": "deep.py", "images": [1, SIDE, SIDE], "classes": 4, "head": null,
        "state": state, "training": computation(true), "evaluation": computation(false),
    });
    let mut random = Random::new(1);
    let weight = |_| (random.below(2_000) as f32 * 1e-5 - 0.01).to_le_bytes();
    let bytes = Vec::from_iter((0..WIDTH * WIDTH).flat_map(weight));
    let tensors = names.iter().zip(&shapes).map(|(name, shape)| TensorView {
        name,
        dtype: Dtype::F32,
        shape,
        bytes: &bytes[..shape[0] * shape[1] * size_of::<f32>()],
    });
    let metadata = BTreeMap::from([(NETWORK_KEY.to_owned(), description.to_string())]);
    write_weights(path, &metadata, &Vec::from_iter(tensors)).unwrap();
}

fn bench_with_network() -> TestBench {
    let bench = TestBench::new();
    write_network(&bench.folder.path().join("net.graph"));
    let _ = bench.spec(2, |spec| {
        spec.replace("name = \"small_cnn\"", "file = \"net.graph\"")
            .replace("global_batch = 24", "global_batch = 60")
            .replace(
                "\"sgd\"\nlearning_rate = 0.05\nmomentum = 0.9\nnesterov = true",
                "\"adamw\"\nlearning_rate = 1e-4\nema_decay = 0.9",
            )
    });
    bench
}

fn start(gpus: &Gpus, bench: &TestBench, args: &str) -> Run {
    let mut command = bench.command(args);
    gpus.expose_to(&mut command);
    Run::start(command, bench.folder.path())
}

fn assert_output(outcome: &RunOutcome, code: i32, phrase: &str) {
    assert!(
        outcome.code == Some(code) && outcome.text.contains(phrase),
        "{}",
        outcome.text
    );
}

/// Runs two workers with two stages each and injects `fault`. The run must print `phrase` and
/// produce the same weights as a single large GPU.
fn assert_staged_run_survives(gpus: &Gpus, bench: &TestBench, phrase: &str, fault: impl Fn(&Run)) {
    let mut staged_run = start(
        gpus,
        bench,
        "run tiny.toml --gpus --plain --verbose --workers 2 --set training.gpus_per_worker=2",
    );
    staged_run.wait_for_line_with("evaluation after step");
    fault(&staged_run);
    let outcome = staged_run.wait();
    assert_output(&outcome, 0, phrase);
    let start_count = |worker| {
        outcome
            .text
            .matches(&format!("worker {worker} started"))
            .count()
    };
    assert_eq!(start_count(0).min(start_count(1)), 1, "{}", outcome.text);
    let large_gpu = Gpus::at_least(1).unwrap();
    assert_output(
        &start(&large_gpu, bench, "run tiny.toml --gpus --workers 1").wait(),
        0,
        "finished",
    );
    assert_eq!(bench.weights("tiny-1"), bench.weights("tiny-2"));
}

#[test]
#[ignore = "over ten seconds"]
fn long_oversized_network_is_rejected_on_one_gpu_and_trains_exactly_on_two_despite_a_kill() {
    let Some(small_gpus) = Gpus::stand_in(StandIn::new().memory_bytes(DEVICE_BYTES)) else {
        return;
    };
    let bench = bench_with_network();
    for command in [
        "validate tiny.toml --gpus",
        "run tiny.toml --gpus --workers 1 --set name=refused",
    ] {
        let outcome = start(&small_gpus, &bench, command).wait();
        assert_output(&outcome, 1, "weights and optimizer state alone take");
        assert_output(
            &outcome,
            1,
            "with training.gpus_per_worker = 2, a step would take",
        );
    }
    assert_staged_run_survives(&small_gpus, &bench, "SIGKILL", |run| {
        signal(run.processes("convoy-worker")[0], "KILL");
    });
}

#[test]
#[ignore = "four runs of a large network"]
fn long_losing_the_gpu_of_either_stage_costs_only_one_worker() {
    for device in [0, 3] {
        let Some(gpus) = Gpus::stand_in(StandIn::new()) else {
            return;
        };
        let lose = |_: &Run| gpus.lose_device(device);
        assert_staged_run_survives(&gpus, &bench_with_network(), "CUDA error", lose);
    }
}
