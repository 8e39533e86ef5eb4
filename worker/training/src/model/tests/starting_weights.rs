//! Files that a model starts from, and files that it refuses.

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
use crate::tests::trainer_of;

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

/// Parameters, buffers and counters of a model by their own names.
fn state_of(spec: &ModelSpec) -> Vec<HostTensor> {
    let snapshot = trainer_of(spec.clone(), SHAPE, 0.1).snapshot().unwrap();
    let bare = |tensor: HostTensor| {
        let name = tensor.name.strip_prefix("model.")?.to_owned();
        Some(HostTensor { name, ..tensor })
    };
    snapshot.tensors.into_iter().filter_map(bare).collect()
}

/// A file of `tensors`, and the folder that it is gone with.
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
    let mut state = model.registry.state();
    let entry = state.find(|entry| entry.name == name).unwrap();
    entry.tensor.unwrap().shallow_clone()
}

fn refused(spec: &ModelSpec) -> String {
    let error: ModelError = build(spec, SHAPE, 1).err().unwrap();
    error.to_string()
}

fn reason(tensors: &[HostTensor]) -> String {
    let (folder, path) = write(tensors);
    let text = refused(&small_cnn(CLASSES, Some(path)));
    text.replace(&format!("{}/", folder.path().display()), "")
}

/// As another type, with the values rounded to it.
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
    let state = state_of(&small_cnn(CLASSES, None));
    let (_folder, path) = write(&state);
    let spec = small_cnn(CLASSES, Some(path.clone()));
    let model = build(&spec, SHAPE, 12345).unwrap();
    let start = model.start.unwrap();
    assert_eq!((start.file, start.fit.sources.len()), (path, 14));
    assert_eq!(start.fit.new_layers, None);
    assert!(state_of(&spec) == state, "another state");
}

#[test]
fn the_digest_of_ready_tells_other_starting_weights() {
    let digest = |spec: &ModelSpec| {
        let trainer = trainer_of(spec.clone(), SHAPE, 0.1);
        trainer.snapshot().unwrap().state_sha256()
    };
    let mut state = state_of(&small_cnn(CLASSES, None));
    let (_one, path) = write(&state);
    let own = digest(&small_cnn(CLASSES, Some(path.clone())));
    assert_eq!(digest(&small_cnn(CLASSES, Some(path))), own);
    // One bit of one running statistic.
    let last = state.iter_mut().rfind(|t| t.name == "bn2.running_var");
    last.unwrap().bytes[0] ^= 1;
    let (_other, path) = write(&state);
    assert_ne!(digest(&small_cnn(CLASSES, Some(path))), own);
}

#[test]
fn counters_of_batches_may_be_missing() {
    let mut state = state_of(&small_cnn(CLASSES, None));
    state.retain(|tensor| !tensor.name.ends_with("num_batches_tracked"));
    let (_folder, path) = write(&state);
    build(&small_cnn(CLASSES, Some(path)), SHAPE, 1).unwrap();
}

#[test]
fn a_head_for_other_classes_starts_anew_and_the_rest_is_taken() {
    for (name, layer, taken) in [
        (ModelName::SmallCnn, "fc2", 12),
        (ModelName::Resnet18, "fc", 100),
    ] {
        let spec = |classes, init: Option<PathBuf>| ModelSpec {
            init: init.map(WeightsSource::File),
            ..ModelSpec::new(name, classes)
        };
        let (_folder, path) = write(&state_of(&spec(7, None)));
        let model = build(&spec(CLASSES, Some(path)), SHAPE, 1).unwrap();
        let start = model.start.as_ref().unwrap();
        let expected = NewLayers::ClassCountDiffers {
            found: 7,
            classes: 4,
        };
        assert_eq!(start.fit.new_layers, Some(expected));
        assert_eq!(start.fit.sources.len(), taken);
        let drawn = build(&spec(CLASSES, None), SHAPE, 1).unwrap();
        let head = format!("{layer}.weight");
        assert_eq!(tensor(&model, &head), tensor(&drawn, &head));
    }
}

#[test]
fn other_floats_become_f32() {
    for (dtype, kind) in [
        (Dtype::F16, Kind::Half),
        (Dtype::Bf16, Kind::BFloat16),
        (Dtype::F64, Kind::Double),
    ] {
        let mut state = state_of(&small_cnn(CLASSES, None));
        for tensor in &mut state {
            if tensor.dtype == Dtype::F32 {
                *tensor = convert(tensor, dtype, kind);
            }
        }
        let (_folder, path) = write(&state);
        let model = build(&small_cnn(CLASSES, Some(path)), SHAPE, 5).unwrap();
        let (found, full) = (
            tensor(&model, "conv2.weight"),
            build(&small_cnn(CLASSES, None), SHAPE, 7).unwrap(),
        );
        assert_eq!(found.kind(), Kind::Float);
        let expected = tensor(&full, "conv2.weight");
        assert_eq!(found, expected.to_kind(kind).to_kind(Kind::Float));
    }
}

#[test]
fn names_with_a_prefix_are_taken() {
    let mut state = state_of(&small_cnn(CLASSES, None));
    let plain = state.clone();
    for tensor in &mut state {
        tensor.name.insert_str(0, "module.");
    }
    let (_folder, path) = write(&state);
    let spec = small_cnn(CLASSES, Some(path));
    assert!(state_of(&spec) == plain, "another state");
}

#[test]
fn kernels_for_colours_are_added_up_for_grey_images() {
    let colour = ImageShape {
        channels: 3,
        ..SHAPE
    };
    let saved = trainer_of(small_cnn(CLASSES, None), colour, 0.1);
    let saved = saved.snapshot().unwrap().tensors.into_iter();
    let saved: Vec<HostTensor> = saved
        .filter(|tensor| tensor.name.starts_with("model."))
        .collect();
    let (_folder, path) = write(&saved);
    let model = build(&small_cnn(CLASSES, Some(path)), SHAPE, 5).unwrap();
    let whole = build(&small_cnn(CLASSES, None), colour, 7).unwrap();
    let kernels = tensor(&whole, "conv1.weight");
    let expected = kernels.sum_dim_intlist([1i64].as_slice(), true, Kind::Float);
    assert_eq!(tensor(&model, "conv1.weight"), expected);
}

#[test]
fn a_file_of_another_network_is_refused() {
    let text = reason(&state_of(&ModelSpec::new(ModelName::Resnet18, CLASSES)));
    assert!(
        text.starts_with("model.init: slice-g000001-a0.0-r0000-of-0001.safetensors does not fit model.name small_cnn"),
        "{text}"
    );
}

#[test]
fn weights_that_are_not_finite_are_refused() {
    let mut state = state_of(&small_cnn(CLASSES, None));
    let conv2 = state.iter_mut().find(|t| t.name == "conv2.weight").unwrap();
    conv2.bytes[8..12].copy_from_slice(&f32::NAN.to_le_bytes());
    let text = reason(&state);
    assert!(
        text.contains("values in conv2.weight that are not finite"),
        "{text}"
    );
}

#[test]
fn a_file_that_is_cut_or_absent_says_so() {
    let (folder, path) = write(&state_of(&small_cnn(CLASSES, None)));
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() / 2]).unwrap();
    let text = refused(&small_cnn(CLASSES, Some(path)));
    assert!(
        text.starts_with("model.init: ") && text.contains("is not readable as safetensors"),
        "{text}"
    );
    let text = refused(&small_cnn(CLASSES, Some(folder.path().join("none"))));
    assert!(text.contains("none"), "{text}");
}
