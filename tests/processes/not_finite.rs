//! Plants causes of steps that are not finite, and checks that jobs on three workers name them.

use std::fs;

use harness::TestBench;
use harness::python::ScriptJob;
use image::GrayImage;
use serde_json::{Value, json};

const SCRIPT: &str = include_str!("not_finite/planted.py");
const THREE_WORKERS: &str = "--workers 3 --set training.data_shards=3 --set training.global_batch=24 \
                             --set elastic.min_workers=3 --set elastic.max_workers=3";
const PLANTED_SAMPLE: &str = "pictures/29.png (sample 29)";

fn explanations(bench: &TestBench, job: &str) -> Vec<Value> {
    let view = bench.json(&format!("describe {job}"));
    view["not_finite_steps"].as_array().unwrap().clone()
}

#[track_caller]
fn assert_explains(explanation: &Value, cause: &str, phrases: &[&str]) {
    let text = explanation["text"].as_str().unwrap();
    println!("{text}");
    assert_eq!(explanation["cause"], cause, "{text}");
    for phrase in phrases {
        assert!(text.contains(phrase), "{phrase:?} is not in: {text}");
    }
}

/// Where the script has `code`, as explanations begin to quote it.
fn line_of(code: &str) -> String {
    let line = SCRIPT.lines().position(|line| line.contains(code));
    format!("train.py:{}, `", line.unwrap() + 1)
}

fn script_with(faults: &[&str]) -> Option<ScriptJob> {
    let job = ScriptJob::new(SCRIPT)?;
    let parameters = format!("[python.parameters]\nfaults = {}\n", json!(faults));
    job.append("train.toml", &parameters);
    Some(job)
}

#[test]
#[ignore = "over ten seconds"]
fn long_script_names_the_sample_the_operation_and_the_line_of_each_cause() {
    let Some(job) = script_with(&["NaN pixel", "box of zero width", "log(0)", "sqrt(0)"]) else {
        return;
    };
    let run = format!("run train.toml {THREE_WORKERS}");
    job.expect(&run, 0, &[PLANTED_SAMPLE, "convoy replay train-1 --step"]);
    let found = explanations(&job.bench, "train-1");
    let expected = [
        (
            "batch['image'] contains NaN",
            "non-finite output comes from convolution in stem.0",
            "self.stem(images)",
        ),
        (
            "epsilon to the divisor",
            "non-finite output comes from div in loss",
            "aspect =",
        ),
        (
            "logarithm",
            "non-finite output comes from log in loss",
            "seen =",
        ),
        (
            "input of the root",
            "non-finite gradient comes from sqrt in loss",
            "distance =",
        ),
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (explanation, (what, place, code)) in found.iter().zip(expected) {
        assert_explains(
            explanation,
            "bad_sample",
            &[PLANTED_SAMPLE, what, place, &line_of(code)],
        );
        assert_eq!(explanation["samples"].as_array().unwrap().len(), 1);
    }
}

#[test]
fn learning_rate_of_1000_is_named_as_divergence_and_explaining_it_changes_no_bit() {
    let bench = TestBench::new();
    let _ = bench.spec(4, crate::unchanged);
    let run = format!("run tiny.toml --set optimizer.learning_rate=1000 {THREE_WORKERS}");
    bench.expect(&run, 1, "the weights have diverged");
    let found = explanations(&bench, "tiny-1");
    assert_explains(&found[0], "diverged", &["lower learning rate"]);
    assert!(found[0]["layer"].is_string(), "{found:#?}");
    assert!(
        found.iter().all(|one| one["cause"] == "diverged"),
        "{found:#?}"
    );
    // A replay explains nothing on its way, and must end with the same state.
    bench.expect("verify tiny-1 --all", 0, "");
}

#[test]
#[ignore = "starts PyTorch eight times"]
fn long_script_tells_bad_data_from_failing_code_and_from_divergence() {
    let Some(job) = script_with(&[
        "marker of no data",
        "infinite target",
        "fully masked row",
        "cosine above 1",
    ]) else {
        return;
    };
    let run = format!("run train.toml {THREE_WORKERS}");
    job.expect(&run, 1, &["5 of the 8 steps"]);
    let found = explanations(&job.bench, "train-1");
    assert_explains(
        &found[0],
        "bad_sample",
        &[
            PLANTED_SAMPLE,
            "batch['image'] contains a value of magnitude 3.4e38",
            "stem.",
        ],
    );
    assert_explains(
        &found[1],
        "bad_sample",
        &[
            PLANTED_SAMPLE,
            "batch['depth'] contains inf",
            &line_of("errors ="),
        ],
    );
    assert_explains(
        &found[3],
        "operation",
        &["many samples", "acos in loss", &line_of("angle =")],
    );
    assert_explains(
        &found[2],
        "bad_sample",
        &[
            "the model gives NaN or infinity on pictures/29.png",
            "softmax after head",
            "unmasked",
        ],
    );
    job.expect("verify train-1 --all", 0, &[]);

    job.write(
        "train.toml",
        &harness::python::SPEC.replace("clip_norm = 0.5\n", ""),
    );
    let run = format!("run train.toml {THREE_WORKERS} --set python.parameters.learning_rate=1000");
    job.expect(&run, 1, &["were skipped"]);
    let found = explanations(&job.bench, "train-2");
    assert_explains(&found[0], "diverged", &["lower learning rate"]);
}

#[test]
#[ignore = "starts PyTorch eight times"]
fn long_overflow_of_f16_is_a_finding_only_if_no_loss_scale_helps() {
    let Some(job) = script_with(&[]) else {
        return;
    };
    // The first loss scale overflows these gradients, as it is meant to.
    let f16 = format!("{THREE_WORKERS} --set training.precision=f16");
    let summary = job.train(&f16);
    assert_eq!(summary["skipped_steps"]["count"], 0, "{summary:#}");
    assert_eq!(explanations(&job.bench, "train-1"), Vec::<Value>::new());

    job.write(
        "train.py",
        &SCRIPT.replace("self.stem(images))", "self.stem(images) * 1e5 * 1e-5)"),
    );
    job.expect(&format!("run train.toml {f16}"), 1, &["were skipped"]);
    let found = explanations(&job.bench, "train-2");
    assert_explains(
        &found[0],
        "operation",
        &["mul after stem", "\"bf16\"", &line_of("self.stem(images)")],
    );
}

#[test]
#[ignore = "starts PyTorch five times"]
fn long_fault_that_does_not_recur_is_put_down_to_the_node_and_fails_the_replay() {
    let Some(job) = script_with(&[]) else {
        return;
    };
    let fault = "
import os
healthy_loss = loss
def loss(model, batch, progress):
    losses = healthy_loss(model, batch, progress)
    try:
        os.unlink(f'{progress.step}.kill')
        losses.register_hook(lambda gradient: gradient * math.nan)
    except FileNotFoundError:
        pass
    return losses
";
    job.append("train.py", fault);
    job.write("4.kill", "");
    job.train(THREE_WORKERS);
    let found = explanations(&job.bench, "train-1");
    assert_explains(
        &found[0],
        "not_reproduced",
        &["step 5 is not finite on node"],
    );
    job.expect("replay train-1", 1, &["but not in this replay"]);
}

#[test]
#[ignore = "compiles a model"]
fn long_explaining_a_compiled_model_changes_no_bit() {
    let Some(job) = script_with(&["log(0)"]) else {
        return;
    };
    job.append(
        "train.py",
        "\ndef model():\n    return torch.compile(Network(), backend='aot_eager')\n",
    );
    job.train("--workers 1");
    assert_explains(
        &explanations(&job.bench, "train-1")[0],
        "bad_sample",
        &[PLANTED_SAMPLE, "log in loss"],
    );
    job.expect("verify train-1 --all", 0, &[]);
}

#[test]
#[ignore = "exports a network"]
fn long_exported_network_names_the_file_and_the_line() {
    let module = "
import torch
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.features = nn.Conv2d(1, 4, 3, bias=False)
        self.classify = nn.Linear(144, 2)

    def forward(self, images):
        features = self.features(images).flatten(1)
        length = features.square().sum(1, keepdim=True).sqrt()
        return self.classify(features / length.clamp_min(1e-6))

    def loss(self, outputs, targets):
        return nn.functional.cross_entropy(outputs, targets, reduction='none')

def model():
    return Net()
";
    let Some(job) = ScriptJob::new(module) else {
        return;
    };
    for index in 0..48 {
        let folder = job.path(&format!("pictures/{}", index % 2));
        fs::create_dir_all(&folder).unwrap();
        let brightness = |x, y| if index == 7 { 0 } else { 9 + index + x + y };
        let image = GrayImage::from_fn(8, 8, |x, y| [brightness(x, y) as u8].into());
        image.save(folder.join(format!("{index}.png"))).unwrap();
    }
    job.expect(
        "model export train.py -o net.graph --size 8 --channels 1",
        0,
        &[],
    );
    job.write(
        "train.toml",
        "name = 'train'\n[model]\nfile = 'net.graph'\n[data]\nformat = 'images'\ntrain = 'pictures'\n\
         test = 'pictures'\nimage_size = 8\nresize = 8\nmean = [0.0]\nstd = [1.0]\n[training]\nepochs = 1\n\
         global_batch = 24\n[optimizer]\nname = 'sgd'\nlearning_rate = 0.01\n[checkpoints]\nfolder = 'checkpoints'\n",
    );
    job.train(THREE_WORKERS);
    let phrases = [
        "pictures/1/7.png",
        "non-finite gradient comes from sqrt after features",
        "train.py:13, `length =",
    ];
    assert_explains(
        &explanations(&job.bench, "train-1")[0],
        "bad_sample",
        &phrases,
    );
    job.expect("replay train-1", 0, &phrases);
}
