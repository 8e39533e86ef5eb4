//! Tests of `model.init`: which weight files a model loads, and which it rejects.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use convoy_checkpoint::{Dtype, SliceIdentity, TensorView, write_slice};
use convoy_common::ids::{Attempt, EpochIndex, Generation, JobId, Rank, StepIndex};
use convoy_common::spec::{ModelName, ModelSpec, WeightsSource};
use convoy_data::ImageShape;
use convoy_network::NewLayers;
use tch::{Kind, Tensor};
use tempfile::TempDir;

use super::super::{Model, ModelError, build};
use crate::snapshot::HostTensor;
use crate::tests::trainer_for_model;

const SHAPE: ImageShape = ImageShape {
    channels: 1,
    height: 8,
    width: 8,
};
const CLASSES: u32 = 4;

fn small_cnn(classes: u32, init: Option<PathBuf>) -> ModelSpec {
    ModelSpec {
        init: init.map(WeightsSource::File),
        ..ModelSpec::new(ModelName::SmallCnn, classes)
    }
}

/// A model's parameters, buffers and counters, without the `model.` prefix.
fn model_state(spec: &ModelSpec) -> Vec<HostTensor> {
    let snapshot = trainer_for_model(spec.clone(), SHAPE, 0.1)
        .snapshot()
        .unwrap();
    let strip_prefix = |tensor: HostTensor| {
        let name = tensor.name.strip_prefix("model.")?.to_owned();
        Some(HostTensor { name, ..tensor })
    };
    snapshot
        .tensors
        .into_iter()
        .filter_map(strip_prefix)
        .collect()
}

/// Writes `tensors` to a file in a temporary folder.
fn write(tensors: &[HostTensor]) -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let identity = SliceIdentity {
        job: JobId::try_from("w-1".to_owned()).unwrap(),
        step: StepIndex(0),
        epoch: EpochIndex(0),
        generation: Generation(1),
        attempt: Attempt::default(),
        rank: Rank(0),
        world: 1,
    };
    let views: Vec<TensorView<'_>> = tensors.iter().map(HostTensor::view).collect();
    write_slice(folder.path(), &identity, &views, &BTreeMap::new()).unwrap();
    let path = folder.path().join(identity.file_name());
    (folder, path)
}

fn tensor(model: &Model, name: &str) -> Tensor {
    model.registry.tensor(name).unwrap().shallow_clone()
}

fn build_error(spec: &ModelSpec) -> String {
    let error: ModelError = build(spec, SHAPE, 1).err().unwrap();
    error.to_string()
}

fn load_error(tensors: &[HostTensor]) -> String {
    let (folder, path) = write(tensors);
    let text = build_error(&small_cnn(CLASSES, Some(path)));
    text.replace(&format!("{}/", folder.path().display()), "")
}

/// Rounds the values to another element type.
fn convert(tensor: &HostTensor, dtype: Dtype, kind: Kind) -> HostTensor {
    let shape: Vec<i64> = tensor.shape.iter().map(|side| *side as i64).collect();
    let values = Tensor::from_data_size(&tensor.bytes, &shape, Kind::Float).to_kind(kind);
    let mut bytes = vec![0; values.numel() * dtype.bytes()];
    values.copy_data_u8(&mut bytes, values.numel());
    HostTensor {
        dtype,
        bytes,
        ..tensor.clone()
    }
}

#[test]
fn a_model_starts_from_exported_weights_whatever_its_seed() {
    let state = model_state(&small_cnn(CLASSES, None));
    let (_folder, path) = write(&state);
    let spec = small_cnn(CLASSES, Some(path.clone()));
    let model = build(&spec, SHAPE, 12345).unwrap();
    let start = model.starting_weights.unwrap();
    assert_eq!((start.file, start.fit.sources.len()), (path, 14));
    assert_eq!(start.fit.new_layers, None);
    assert!(model_state(&spec) == state, "another state");
}

#[test]
fn state_digest_detects_different_starting_weights() {
    let digest = |spec: &ModelSpec| {
        let trainer = trainer_for_model(spec.clone(), SHAPE, 0.1);
        trainer.snapshot().unwrap().state_sha256()
    };
    let mut state = model_state(&small_cnn(CLASSES, None));
    let (_first_folder, path) = write(&state);
    let original = digest(&small_cnn(CLASSES, Some(path.clone())));
    assert_eq!(digest(&small_cnn(CLASSES, Some(path))), original);
    // Flip one bit of a running statistic.
    let last = state.iter_mut().rfind(|t| t.name == "bn2.running_var");
    last.unwrap().bytes[0] ^= 1;
    let (_second_folder, path) = write(&state);
    assert_ne!(digest(&small_cnn(CLASSES, Some(path))), original);
}

#[test]
fn batch_counters_may_be_missing() {
    let mut state = model_state(&small_cnn(CLASSES, None));
    state.retain(|tensor| !tensor.name.ends_with("num_batches_tracked"));
    let (_folder, path) = write(&state);
    build(&small_cnn(CLASSES, Some(path)), SHAPE, 1).unwrap();
}

#[test]
fn head_for_other_classes_is_reinitialized_and_the_rest_is_loaded() {
    for (name, layer, loaded_count) in [
        (ModelName::SmallCnn, "fc2", 12),
        (ModelName::Resnet18, "fc", 100),
    ] {
        let spec = |classes, init: Option<PathBuf>| ModelSpec {
            init: init.map(WeightsSource::File),
            ..ModelSpec::new(name, classes)
        };
        let (_folder, path) = write(&model_state(&spec(7, None)));
        let model = build(&spec(CLASSES, Some(path)), SHAPE, 1).unwrap();
        let start = model.starting_weights.as_ref().unwrap();
        let expected = NewLayers::ClassCountDiffers {
            found: 7,
            classes: 4,
        };
        assert_eq!(start.fit.new_layers, Some(expected));
        assert_eq!(start.fit.sources.len(), loaded_count);
        let fresh = build(&spec(CLASSES, None), SHAPE, 1).unwrap();
        let head = format!("{layer}.weight");
        assert_eq!(tensor(&model, &head), tensor(&fresh, &head));
    }
}

#[test]
fn other_floats_become_f32() {
    for (dtype, kind) in [
        (Dtype::F16, Kind::Half),
        (Dtype::Bf16, Kind::BFloat16),
        (Dtype::F64, Kind::Double),
    ] {
        let mut state = model_state(&small_cnn(CLASSES, None));
        for tensor in &mut state {
            if tensor.dtype == Dtype::F32 {
                *tensor = convert(tensor, dtype, kind);
            }
        }
        let (_folder, path) = write(&state);
        let model = build(&small_cnn(CLASSES, Some(path)), SHAPE, 5).unwrap();
        let (actual, full) = (
            tensor(&model, "conv2.weight"),
            build(&small_cnn(CLASSES, None), SHAPE, 7).unwrap(),
        );
        assert_eq!(actual.kind(), Kind::Float);
        let expected = tensor(&full, "conv2.weight");
        assert_eq!(actual, expected.to_kind(kind).to_kind(Kind::Float));
    }
}

#[test]
fn prefixed_names_are_accepted() {
    let mut state = model_state(&small_cnn(CLASSES, None));
    let plain = state.clone();
    for tensor in &mut state {
        tensor.name.insert_str(0, "module.");
    }
    let (_folder, path) = write(&state);
    let spec = small_cnn(CLASSES, Some(path));
    assert!(model_state(&spec) == plain, "another state");
}

#[test]
fn colour_kernels_are_summed_for_grey_images() {
    let colour = ImageShape {
        channels: 3,
        ..SHAPE
    };
    let saved = trainer_for_model(small_cnn(CLASSES, None), colour, 0.1);
    let saved = saved.snapshot().unwrap().tensors.into_iter();
    let saved: Vec<HostTensor> = saved
        .filter(|tensor| tensor.name.starts_with("model."))
        .collect();
    let (_folder, path) = write(&saved);
    let model = build(&small_cnn(CLASSES, Some(path)), SHAPE, 5).unwrap();
    let colour_model = build(&small_cnn(CLASSES, None), colour, 7).unwrap();
    let kernels = tensor(&colour_model, "conv1.weight");
    let expected = kernels.sum_dim_intlist([1i64].as_slice(), true, Kind::Float);
    assert_eq!(tensor(&model, "conv1.weight"), expected);
}

#[test]
fn file_of_another_network_is_rejected() {
    let text = load_error(&model_state(&ModelSpec::new(ModelName::Resnet18, CLASSES)));
    assert!(
        text.starts_with("model.init: slice-g000001-a0.0-r0000-of-0001.safetensors does not fit model.name small_cnn"),
        "{text}"
    );
}

#[test]
fn non_finite_weights_are_rejected() {
    let mut state = model_state(&small_cnn(CLASSES, None));
    let conv2 = state.iter_mut().find(|t| t.name == "conv2.weight").unwrap();
    conv2.bytes[8..12].copy_from_slice(&f32::NAN.to_le_bytes());
    let text = load_error(&state);
    assert!(
        text.contains("NaN or infinite values in conv2.weight"),
        "{text}"
    );
}

#[test]
fn truncated_or_missing_file_is_reported() {
    let (folder, path) = write(&model_state(&small_cnn(CLASSES, None)));
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() / 2]).unwrap();
    let text = build_error(&small_cnn(CLASSES, Some(path)));
    assert!(
        text.starts_with("model.init: ") && text.contains("is not a usable safetensors file"),
        "{text}"
    );
    let text = build_error(&small_cnn(CLASSES, Some(folder.path().join("none"))));
    assert!(text.contains("none"), "{text}");
}
