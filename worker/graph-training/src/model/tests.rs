//! Tests of building and running networks, without a group of workers.

mod built_in_tasks;
mod exported;
mod exporter;
mod overfitting;
mod starting_weights;
mod torchvision;

use convoy_common::spec::{ModelName, ModelSpec, Stem};
use convoy_data::ImageShape;
use tch::{Device, Kind};

use super::*;

const RGB_SHAPE: ImageShape = ImageShape {
    channels: 3,
    height: 32,
    width: 32,
};

/// Pseudo-random values in 0..1. Avoids libtorch's generator, which another test may be using for
/// weights.
pub(super) fn noise(shape: &[i64], kind: Kind) -> Tensor {
    let count: i64 = shape.iter().product();
    let index = Tensor::arange(count, (Kind::Double, Device::Cpu));
    let values = (index * 12.9898).sin() * 43_758.547;
    (&values - values.floor()).reshape(shape).to_kind(kind)
}

fn cifar(name: ModelName, classes: u32) -> ModelSpec {
    ModelSpec {
        stem: Stem::Cifar,
        ..ModelSpec::new(name, classes)
    }
}

#[test]
fn resnet_initialization_matches_torchvision_and_depends_only_on_the_seed() {
    let spec = ModelSpec::new(ModelName::Resnet50, 10);
    let models = [1, 1, 2].map(|seed| build(&spec, RGB_SHAPE, seed).unwrap());
    let tensor = |model: &Model, name: &str| model.registry.tensor(name).unwrap().shallow_clone();
    // The standard deviation is sqrt(2 / fan_out), whatever the number of input channels.
    for (name, fan_out) in [
        ("conv1.weight", 64.0 * 49.0),
        ("layer2.1.conv2.weight", 128.0 * 9.0),
        ("layer4.0.downsample.0.weight", 2048.0),
    ] {
        let values = tensor(&models[0], name);
        let actual = values.std(true).double_value(&[]);
        let expected = (2.0f64 / fan_out).sqrt();
        assert!(
            (actual / expected - 1.0).abs() < 0.03,
            "{name}: {actual}, not {expected}"
        );
        assert_eq!(values, tensor(&models[1], name));
        assert_ne!(values, tensor(&models[2], name));
    }
    let bound = 1.0 / 2048.0f64.sqrt();
    let head = tensor(&models[0], "fc.weight");
    let largest = head.abs().max().double_value(&[]);
    assert!(largest <= bound && largest > 0.99 * bound, "{largest}");
    for (name, value) in [
        ("layer3.0.bn3.weight", 1.0),
        ("layer3.0.bn3.bias", 0.0),
        ("layer3.0.bn3.running_mean", 0.0),
        ("layer3.0.bn3.running_var", 1.0),
    ] {
        let values = tensor(&models[0], name);
        assert_eq!(values, values.full_like(value), "{name}");
    }
}

#[test]
fn resnets_take_images_of_any_size_and_channels() {
    let side = |side: usize| ImageShape {
        channels: 1,
        height: side,
        width: side + 1,
    };
    for shape in [side(1), side(28), side(33)] {
        for spec in [
            ModelSpec::new(ModelName::Resnet18, 7),
            cifar(ModelName::Resnet50, 7),
        ] {
            let model = build(&spec, shape, 1).unwrap();
            let dimensions = [2, shape.channels, shape.height, shape.width].map(to_i64);
            let images = noise(&dimensions, Kind::Float);
            for pass in [Pass::Training { seed: 0 }, Pass::Evaluation] {
                let scores = tch::no_grad(|| model.forward(&images, &[], pass)).unwrap();
                assert_eq!(scores.size(), [2, 7]);
                assert!(bool::try_from(scores.isfinite().all()).unwrap());
            }
        }
    }
}

#[test]
fn small_cnn_rejects_images_smaller_than_4x4() {
    let shape = ImageShape {
        channels: 1,
        height: 3,
        width: 8,
    };
    let error = build(&ModelSpec::new(ModelName::SmallCnn, 4), shape, 1)
        .err()
        .unwrap();
    assert_eq!(
        error.to_string(),
        "small_cnn needs images of at least 4x4 pixels, but the dataset has 3x8; use a dataset with larger images or another \
         model.name"
    );
}

/// Converts 4-D tensors to channels-last and returns others unchanged.
fn channels_last(tensor: &Tensor) -> Tensor {
    if tensor.dim() != 4 {
        return tensor.shallow_clone();
    }
    let moved = tensor.permute([0, 2, 3, 1]).contiguous();
    moved.permute([0, 3, 1, 2])
}

/// Returns the scores and the first convolution's gradient. Uses f64, because a ReLU flipped by
/// rounding changes f32 gradients by a percent.
fn compute(spec: &ModelSpec, images: &Tensor, lay_out: impl Fn(&Tensor) -> Tensor) -> [Tensor; 2] {
    let mut model = build(spec, RGB_SHAPE, 1).unwrap();
    let Registry {
        parameters,
        buffers,
        ..
    } = &mut model.registry;
    for named in parameters.iter_mut().chain(buffers) {
        let values = lay_out(&named.tensor.detach().to_kind(Kind::Double));
        named.tensor.set_data(&values);
    }
    let pass = Pass::Training { seed: 0 };
    let scores = model.forward(&lay_out(images), &[], pass).unwrap();
    scores.square().sum(Kind::Double).backward();
    let first = &model.registry.parameters[0].tensor;
    assert_eq!(first.is_contiguous(), lay_out(images).is_contiguous());
    [scores.detach(), first.grad()]
}

#[test]
fn channels_last_gives_the_same_results() {
    for spec in [
        ModelSpec::new(ModelName::SmallCnn, 5),
        cifar(ModelName::Resnet18, 5),
        ModelSpec::new(ModelName::Resnet50, 5),
    ] {
        let images = noise(&[4, 3, 32, 32], Kind::Double);
        let contiguous = compute(&spec, &images, Tensor::shallow_clone);
        let interleaved = compute(&spec, &images, channels_last);
        for (expected, actual) in contiguous.iter().zip(&interleaved) {
            let difference = ((expected - actual).norm() / expected.norm()).double_value(&[]);
            assert!(difference < 1e-6, "{:?}: {difference}", spec.name);
        }
    }
}
