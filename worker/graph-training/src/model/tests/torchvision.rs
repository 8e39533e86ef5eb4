//! Compares Convoy's ResNets with torchvision's, if it is installed: each loads the other's weights
//! and gives the same scores.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use convoy_checkpoint::{
    Digest, FORMAT_VERSION, Manifest, Overwrite, SliceIdentity, WeightsFile, export,
    write_manifest, write_slice,
};
use convoy_common::ids::{Attempt, EpochIndex, Generation, JobId, Rank, StepIndex};
use convoy_common::spec::{ModelName, ModelSpec, WeightsSource};
use convoy_data::ImageShape;
use tch::{Kind, Tensor};

use super::super::{Model, Pass, build, to_i64};
use crate::snapshot::HostTensor;
use crate::tests::trainer_for_model;

const NETWORKS: [ModelName; 2] = [ModelName::Resnet18, ModelName::Resnet50];
const CLASSES: u32 = 10;
const TOLERANCE: f64 = 1e-4;
const SHAPE: ImageShape = ImageShape {
    channels: 3,
    height: 64,
    width: 64,
};

/// The script's exit status if an import fails.
const IMPORT_FAILED_STATUS: i32 = 77;

/// Runs the comparison script and returns whether it ran. Missing packages are an error with
/// `CONVOY_PYTHON`, and a skip with the default `python3`.
fn run_torchvision(folder: &Path) -> bool {
    let configured = std::env::var_os("CONVOY_PYTHON").map(PathBuf::from);
    let python = configured.clone().unwrap_or_else(|| "python3".into());
    let output = Command::new(&python)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/compare.py"))
        .arg(folder)
        .args(NETWORKS.map(ModelName::as_str))
        .output();
    let is_unavailable = match &output {
        Ok(output) => output.status.code() == Some(IMPORT_FAILED_STATUS),
        Err(_) => true,
    };
    if is_unavailable && configured.is_none() {
        return false;
    }
    let output =
        output.unwrap_or_else(|error| panic!("CONVOY_PYTHON {}: {error}", python.display()));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {stderr}", python.display());
    true
}

/// Writes the network's initial state as a checkpoint of one rank and exports that, as
/// `convoy checkpoint export` does.
fn export_initial(spec: &ModelSpec, folder: &Path) {
    let identity = SliceIdentity {
        job: JobId::try_from(format!("{}-1", spec.name.unwrap())).unwrap(),
        step: StepIndex(0),
        epoch: EpochIndex(0),
        generation: Generation(1),
        attempt: Attempt {
            term: 1,
            counter: 1,
        },
        rank: Rank(0),
        world: 1,
    };
    let checkpoint = folder.join(format!("{}.checkpoint", spec.name.unwrap()));
    let state = trainer_for_model(spec.clone(), SHAPE, 0.1)
        .snapshot()
        .unwrap();
    let tensors: Vec<_> = state.tensors.iter().map(HostTensor::view).collect();
    let slice = write_slice(&checkpoint, &identity, &tensors, &BTreeMap::new()).unwrap();
    let manifest = Manifest {
        format_version: FORMAT_VERSION,
        job: identity.job,
        step: identity.step,
        epoch: identity.epoch,
        generation: identity.generation,
        attempt: identity.attempt,
        slices: vec![slice],
        weights_sha256: Digest(state.weights_sha256()),
        is_final: true,
        holders: Vec::new(),
    };
    write_manifest(&checkpoint, &manifest).unwrap();
    let out = folder.join(format!("{}.exported.safetensors", spec.name.unwrap()));
    export(&checkpoint, &out, Overwrite::Refuse).unwrap();
}

fn read(file: &mut WeightsFile, name: &str) -> Tensor {
    let tensor = file.read(name).unwrap();
    let shape: Vec<i64> = tensor.shape.iter().map(|side| to_i64(*side)).collect();
    Tensor::from_data_size(&tensor.bytes, &shape, Kind::Float)
}

/// Checks eval mode first, as the script does, because training mode updates BatchNorm's running
/// statistics.
#[track_caller]
fn check_scores(model: &Model, reference: &mut WeightsFile, origin: &str) {
    let images = read(reference, "images");
    let passes = [
        ("eval", Pass::Evaluation),
        ("train", Pass::Training { seed: 0 }),
    ];
    for (mode, pass) in passes {
        let expected = read(reference, &format!("{origin}.{mode}"));
        let scores = tch::no_grad(|| model.forward(&images, &[], pass)).unwrap();
        let spread = expected.std(true).double_value(&[]);
        let difference = (scores - expected).abs().max().double_value(&[]);
        assert!(spread > 0.01, "{origin} {mode}: scores say something");
        assert!(
            difference < TOLERANCE,
            "{origin} weights in {mode} mode: scores differ by {difference}"
        );
    }
}

#[test]
#[ignore = "runs every network in PyTorch"]
fn long_weights_are_interchangeable_with_torchvision() {
    let folder = tempfile::tempdir().unwrap();
    for name in NETWORKS {
        export_initial(&ModelSpec::new(name, CLASSES), folder.path());
    }
    if !run_torchvision(folder.path()) {
        convoy_skip::report_skipped(
            "set CONVOY_PYTHON to a Python with torch, torchvision and safetensors",
        );
        return;
    }
    for name in NETWORKS {
        let file = |label: &str| folder.path().join(format!("{name}.{label}.safetensors"));
        let mut reference = WeightsFile::open(&file("answers")).unwrap();
        let mut spec = ModelSpec::new(name, CLASSES);
        for origin in ["exported", "torchvision"] {
            spec.init = Some(WeightsSource::File(file(origin)));
            let model = build(&spec, SHAPE, 99).unwrap();
            assert_eq!(
                model.starting_weights.as_ref().unwrap().fit.new_layers,
                None
            );
            check_scores(&model, &mut reference, origin);
        }
    }
}
