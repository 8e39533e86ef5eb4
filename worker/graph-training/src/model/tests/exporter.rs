//! Tests of the Python exporter that writes network files. They are skipped without PyTorch.

use std::path::Path;

use convoy_common::spec::{ModelName, ModelSpec};
use convoy_data::ImageShape;
use convoy_network::{BuiltInNetwork, StateEntry, python_source};
use convoy_torch::{Autocast, AutocastDtype, DeviceType};
use tch::Kind;

use super::noise;
use crate::model::{Pass, build};
use crate::tests::python::{export, export_source, has_torch};

const NETWORK: &str = "\
import torch
from torch import nn
from torch.nn import functional as F

class Net(nn.Module):
    def __init__(self, classes):
        super().__init__()
        self.body = nn.Sequential(nn.Conv2d(1, 8, 3, 2), nn.BatchNorm2d(8), nn.ReLU(), nn.Dropout(0.1))
        self.head = nn.Linear(8, classes)

    def forward(self, images):
        x = self.body(images)
        return self.head(x.view(x.size(0), 8, -1).mean(2))

    def loss(self, outputs, targets):
        return F.cross_entropy(outputs, targets, reduction=\"sum\")

    def metrics(self, outputs, targets):
        hits = outputs.topk(2).indices.eq(targets[:, None]).any(1)
        first = outputs.argmax(1) == 0
        said, true = F.one_hot(outputs.argmax(1), 5), F.one_hot(targets, 5)
        f1 = 2 * (said * true).sum(0), (said + true).sum(0)
        return {\"top2\": hits.sum(), \"share\": (first.sum(), len(targets)), \"f1\": f1}

def model(classes):
    return Net(classes)
";

const DEFAULT_ARGS: [&str; 3] = ["--classes=5", "--size=28", "--channels=1"];

#[test]
fn python_module_is_exported_and_errors_name_the_line() {
    if !has_torch() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let file = export(folder.path(), NETWORK, &DEFAULT_ARGS).unwrap();
    let network = &file.network;
    assert_eq!((network.images, network.classes), ([1, 28, 28], 5));
    assert_eq!(network.head.as_deref(), Some("head"));
    assert_eq!(network.source, "net.py", "no absolute path");
    assert!(network.loss.is_some() && !network.is_trained);

    let invalid_edits = [
        (
            "        x = self.body(images)",
            "        x = self.body(images)\n        if x.sum() > 0:\n            x = x + 1",
            "net.py:13, `if x.sum() > 0:`",
        ),
        (
            "def model(",
            "def make(",
            "add `def model(classes): return Net(classes)`",
        ),
        (
            "import torch\n",
            "import torchh\n",
            "net.py:1, `import torchh`",
        ),
        (
            "x.size(0), 8, -1",
            "4, 8, -1",
            "take the batch size from images.shape[0]",
        ),
        (
            "self.head(x.view",
            "self.head(torch.rand(1) * x.view",
            "draws random numbers in evaluation",
        ),
    ];
    assert_rejected(folder.path(), &invalid_edits);
    let message = export(folder.path(), NETWORK, &["--classes=5"]).unwrap_err();
    assert!(
        message.contains("does not accept images of 3x224x224"),
        "{message}"
    );
}

/// Code whose meaning depends on the strides of `x`, unless the exporter rewrites it.
const LAYOUT_DEPENDENT: &str = "\
x = self.body[0](images).contiguous() * 1
        n = x.shape[0]
        x.view(n, -1)[:, :500].mul_(0)
        y = self.body[0](images)
        copy = y.permute(0, 2, 3, 1).reshape(n, -1, 8)
        copy += 1
        flat = self.body[0](images).contiguous().view_as(x.flatten(1))
        strided = self.body[0](images).as_strided(x.shape, (8 * 169, 169, 1, 13))
        x = (x + y + flat.view(x.shape)) * strided";

#[test]
fn exported_network_computes_the_same_in_both_memory_formats() {
    if !has_torch() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let text = NETWORK
        .replace("x = self.body(images)", LAYOUT_DEPENDENT)
        .replace("Conv2d(1,", "Conv2d(3,");
    export(folder.path(), &text, &["--classes=5", "--size=28"]).unwrap();
    let shape = ImageShape {
        channels: 3,
        height: 28,
        width: 28,
    };
    let spec = ModelSpec::from_file(folder.path().join("net.graph"), 5);
    let model = build(&spec, shape, 0).unwrap();
    let channels_last = noise(&[2, 28, 28, 3], Kind::Float).permute([0, 3, 1, 2]);
    let [expected, actual] = [channels_last.contiguous(), channels_last]
        .map(|images| model.forward(&images, &[], Pass::Evaluation).unwrap());
    assert!(
        actual.allclose(&expected, 1e-4, 1e-6, false),
        "{actual} {expected}"
    );
}

/// Regions that disable autocast: nested, for a device other than the traced one, and containing
/// `no_grad`.
const WITHOUT_AUTOCAST: &str = "\
with torch.autocast('cuda', enabled=False):
            with torch.autocast(images.device.type, enabled=False):
                images = images.float() * 2
            x = self.body(images)
            with torch.no_grad():
                scale = x.mean(1, keepdim=True)
            x = x * scale";

#[test]
#[ignore = "over ten seconds"]
fn long_disabling_autocast_is_exported_and_enabling_it_is_rejected() {
    if !has_torch() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let line = "x = self.body(images)";
    export(
        folder.path(),
        &NETWORK.replace(line, WITHOUT_AUTOCAST),
        &DEFAULT_ARGS,
    )
    .unwrap();
    let shape = ImageShape {
        channels: 1,
        height: 28,
        width: 28,
    };
    let spec = ModelSpec::from_file(folder.path().join("net.graph"), 5);
    let model = build(&spec, shape, 0).unwrap();
    let (images, pass) = (noise(&[2, 1, 28, 28], Kind::Float), Pass::Evaluation);
    let expected = model.backbone(&images, pass).unwrap();
    let _autocast = Autocast::new(DeviceType::Cpu, AutocastDtype::Bf16).unwrap();
    let features = model.backbone(&images, pass).unwrap();
    assert!(features.kind() == Kind::Float && features.equal(&expected));
    assert_eq!(
        model.head(features, &[], pass).unwrap().kind(),
        Kind::BFloat16
    );

    let enabled = "with torch.autocast('cuda'): x = self.body(images)";
    assert_rejected(folder.path(), &[(line, enabled, "only with enabled=False")]);
}

/// For each `(old, new, expected error)`, checks that exporting the edited `NETWORK` fails.
fn assert_rejected(folder: &Path, changes: &[(&str, &str, &str)]) {
    for (old, new, reason) in changes {
        let text = NETWORK.replace(old, new);
        assert_ne!(text, NETWORK);
        let message = export(folder, &text, &DEFAULT_ARGS).unwrap_err();
        assert!(
            message.contains(reason) && !message.contains("Traceback"),
            "{reason}: {message}"
        );
    }
}

#[test]
fn metrics_of_a_python_file_are_exported_and_have_to_be_sums_or_means() {
    if !has_torch() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let file = export(folder.path(), NETWORK, &DEFAULT_ARGS).unwrap();
    assert_eq!(file.network.metric_names(), ["top2", "share", "f1"]);
    let invalid_edits = [
        (
            "hits.sum()",
            "hits.sum() * len(targets)",
            "the metric top2 is neither a sum nor a mean over the samples",
        ),
        (
            "hits.sum()",
            "hits",
            "metrics() must return one number for top2",
        ),
        (
            "hits.sum()",
            "(hits.sum(),)",
            "metrics() must return one number for top2",
        ),
        (
            "top2",
            "loss",
            "returns loss, which is the name of a built-in metric",
        ),
    ];
    assert_rejected(folder.path(), &invalid_edits);
}

#[test]
fn invalid_target_declarations_are_rejected_with_a_hint() {
    if !has_torch() {
        return;
    }
    let line = "class Net(nn.Module):";
    let cases = [
        (
            "targets = {'y': 'polygon'}",
            "valid kinds are class, classes, mask",
        ),
        ("targets = {'y': 'text'}", "as its length"),
        (
            "predict = lambda self, scores: {'label': scores.argmax(1)}; inputs = {'x': 'image'}; __call__ = lambda self, given: self.forward(given['x'])",
            "expected shape [8, 5]",
        ),
    ];
    for (declared, reason) in cases {
        assert_rejected(
            tempfile::tempdir().unwrap().path(),
            &[(line, &format!("{line}\n    {declared}"), reason)],
        );
    }
}

#[test]
#[ignore = "exports every built-in network"]
fn long_generated_python_has_the_tensors_of_the_built_in_network() {
    if !has_torch() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let networks = [
        (ModelName::SmallCnn, 1, 28),
        (ModelName::Resnet18, 3, 32),
        (ModelName::Resnet50, 3, 32),
    ];
    for (name, channels, side) in networks {
        let (size, channels_flag) = (format!("--size={side}"), format!("--channels={channels}"));
        let arguments = ["--classes=7", &size, &channels_flag];
        let file = export(folder.path(), &python_source(name), &arguments).unwrap();
        let built_in =
            BuiltInNetwork::new(name, &ModelSpec::new(name, 7), [channels, side, side]).state();
        let sorted = |mut state: Vec<StateEntry>| {
            state.sort_by(|a, b| a.name.cmp(&b.name));
            state
        };
        assert_eq!(sorted(file.state()), sorted(built_in), "{name}");
    }
}

#[test]
#[ignore = "half a minute"]
fn long_untrained_segmenter_of_torchvision_downloads_no_backbone() {
    if has_torch() {
        let (folder, source) = (
            tempfile::tempdir().unwrap(),
            "torchvision:lraspp_mobilenet_v3_large",
        );
        let file = export_source(
            folder.path(),
            source,
            &["--untrained", "--classes=3", "--size=32"],
        );
        assert_eq!(file.unwrap().network.task().targets[0].name, "mask");
    }
}
