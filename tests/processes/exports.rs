//! Tests of `convoy export`, which keeps an exported model only if its outputs match a worker's.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use convoy_common::spec::TaskName;
use convoy_skip::report_skipped;
use harness::TestBench;
use harness::python::ScriptJob;

use crate::inputs::write_images;

const COMPARISON_MESSAGE: &str = "its outputs differ from Convoy's by";

fn python() -> Option<String> {
    let python = std::env::var("CONVOY_PYTHON").ok();
    if python.is_none() {
        report_skipped(
            "set CONVOY_PYTHON to a Python with torch 2.11.0, onnx, onnxscript and onnxruntime",
        );
    }
    python
}

#[test]
#[ignore = "half a minute"]
fn long_classifier_exports_to_onnx_and_incompatible_flags_are_rejected() {
    let Some(python) = python() else { return };
    let bench = TestBench::new();
    let _ = bench.spec(1, |spec| spec);
    bench.expect("run tiny.toml --workers 1", 0, "finished");
    bench.expect("export tiny-1 -o a.pt", 2, ".onnx, .pt2 or .safetensors");
    bench.expect("export tiny-1 -o a.onnx --nms", 2, "predicts no boxes");
    bench.expect("export tiny-1 -o a.pt2 --int8", 2, "ends in .onnx");
    bench.expect(
        "export tiny-1 -o a.onnx --python /nowhere",
        1,
        "cannot start /nowhere",
    );
    assert!(!bench.folder.path().join("a.onnx").exists());
    bench.expect(
        &format!("export tiny-1 -o a.onnx --python {python}"),
        0,
        COMPARISON_MESSAGE,
    );
    bench.expect("export tiny-1 -o a.onnx", 1, "already exists");
}

/// Creates the environment `venv`, in which `module` is replaced by `code`.
fn bench_with_module(module: &str, code: &str) -> Option<TestBench> {
    let python = python()?;
    let bench = TestBench::new();
    let bin = bench.folder.path().join("venv/bin");
    fs::create_dir_all(&bin).unwrap();
    fs::write(bin.join(format!("{module}.py")), code).unwrap();
    let path = bin.display();
    let wrapper = format!("#!/bin/sh\nPYTHONPATH={path}:$PYTHONPATH exec {python} \"$@\"\n");
    fs::write(bin.join("python3"), wrapper).unwrap();
    fs::set_permissions(bin.join("python3"), fs::Permissions::from_mode(0o755)).unwrap();
    Some(bench)
}

#[test]
fn environment_without_a_library_is_told_to_install_it_without_replacing_torch() {
    let Some(bench) = bench_with_module("timm", "raise ImportError") else {
        return;
    };
    bench.expect(
        "model export timm:resnet18 --untrained -o net.graph --python venv",
        1,
        "-m pip install torch==2.11.0 timm",
    );
}

#[test]
#[ignore = "over ten seconds"]
fn long_model_whose_image_processor_cannot_be_imported_gets_no_default_normalisation() {
    let transformers = "
from unittest.mock import Mock
logging = AutoConfig = AutoModelForImageClassification = Mock()
AutoImageProcessor = Mock()
AutoImageProcessor.from_pretrained.side_effect = ImportError('requires the PIL library')";
    let Some(bench) = bench_with_module("transformers", transformers) else {
        return;
    };
    bench.expect(
        "model export hf:owner/name --untrained -o net.graph --python venv",
        1,
        "-m pip install torch==2.11.0 pillow torchvision",
    );
}

#[test]
#[ignore = "some minutes"]
fn long_built_in_tasks_are_exported_in_every_format_and_quantised() {
    let Some(python) = python() else { return };
    for (task, flags, output, metric) in [
        (TaskName::Detection, " --nms", "kept_objects", "map50:"),
        (TaskName::Segmentation, "", "mask", "miou:"),
        (TaskName::MultiLabel, "", "labels", "f1:"),
    ] {
        let bench = TestBench::new();
        let _ = bench.built_in_spec(task, [16, 24], 2);
        bench.expect("run shapes.toml --workers 1", 0, "finished");
        let export = format!("export shapes-1 --python {python}{flags}");
        bench.expect(&format!("{export} -o a.pt2"), 0, output);
        bench.expect(&format!("{export} -o a.onnx --int8"), 0, metric);
    }
}

/// Python that loads `model.pt2` with its `mean` and `std`, and makes two images from 0 to 1.
const LOAD_EXPORTED_MODEL: &str = "
import json, torch

files = {'convoy': ''}
model = torch.export.load('model.pt2', extra_files=files).module()
metadata = json.loads(files['convoy'])
mean, std = (torch.tensor(metadata[key]).reshape(-1, 1, 1) for key in ('mean', 'std'))
images = torch.linspace(0, 1, 128).reshape(2, 1, 8, 8)
";

/// Trains the job's module as an exported network. `data` is a folder or table of grey images.
fn train_on_normalised_images(job: &ScriptJob, data: &str) {
    let export = "model export train.py -o net.graph --size 8 --channels 1 --classes 4";
    job.expect(export, 0, &[]);
    let spec = format!(
        "
name = 'train'
model = {{ file = 'net.graph' }}
data = {{ format = 'images', train = '{data}', test = '{data}', mean = [0.25], std = [0.5] }}
training = {{ epochs = 1, global_batch = 8 }}
optimizer = {{ name = 'sgd', learning_rate = 0.01 }}
checkpoints = {{ folder = 'checkpoints' }}
"
    );
    job.write("train.toml", &spec);
    job.train("--workers 1");
}

#[test]
#[ignore = "exports a network twice"]
fn long_exported_model_normalises_a_second_image() {
    // The outputs are zero if both inputs are the same picture, and are normalised alike.
    let module = "
from torch import nn

class Net(nn.Module):
    inputs = {'image': 'image', 'other': 'view'}
    targets = {'label': 'class'}

    def __init__(self):
        super().__init__()
        self.classify = nn.Linear(64, 4, bias=False)

    def forward(self, inputs):
        return self.classify((inputs['image'] - inputs['other']).flatten(1))

def model():
    return Net()
";
    let Some(job) = ScriptJob::new(module) else {
        return;
    };
    write_images(job.bench.folder.path());
    train_on_normalised_images(&job, "photos");

    job.expect("export train-1 -o model.pt2", 0, &[]);
    job.run_python(&format!(
        "{LOAD_EXPORTED_MODEL}
assert model(images, images)[-1].abs().max() < 1e-6
assert model(images, (images - mean) / std)[-1].abs().max() > 1e-3
"
    ));
}

#[test]
#[ignore = "exports a network twice"]
fn long_exported_model_predicts_images_on_the_scale_of_its_input() {
    // The network returns its input, whatever it learns.
    let module = "
import torch
from torch import nn

class Net(nn.Module):
    targets = {'restored': 'image'}

    def __init__(self):
        super().__init__()
        self.offset = nn.Parameter(torch.zeros(1))

    def forward(self, images):
        return images + (self.offset - self.offset.detach())

    def loss(self, outputs, targets):
        return nn.functional.mse_loss(outputs, targets['restored'])

    def predict(self, outputs):
        return {'restored': outputs}

def model():
    return Net()
";
    let Some(job) = ScriptJob::new(module) else {
        return;
    };
    write_images(job.bench.folder.path());
    let rows = "photos/0/0.png,photos/1/1.png\n".repeat(8);
    job.write("pairs.csv", &format!("image,restored\n{rows}"));
    train_on_normalised_images(&job, "pairs.csv");

    job.expect("export train-1 -o model.pt2", 0, &[]);
    job.run_python(&format!(
        "{LOAD_EXPORTED_MODEL}
restored, outputs = model(images)
assert (restored - images).abs().max() < 1e-6
assert (outputs * std + mean - images).abs().max() < 1e-6
"
    ));
}
