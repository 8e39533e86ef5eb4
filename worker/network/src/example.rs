//! A small network file for tests in any crate that cannot rely on Python to export one. It has a
//! tensor of every role (parameter, buffer, counter and constant) and a random operation, dropout.
//! See `description` for the graph format.

use std::collections::BTreeMap;
use std::path::Path;

use convoy_checkpoint::{CheckpointError, Dtype, NETWORK_KEY, TensorView, write_weights};
use convoy_common::order::SplitMix64;
use serde_json::{Value, json};

const CHANNELS: usize = 8;
/// Seed for the weights.
const SEED: u64 = 5;

/// The network as JSON: convolution, BatchNorm, ReLU, per-channel scaling, channel permutation,
/// global mean, dropout and a linear layer, plus two metrics.
#[must_use]
pub fn description(images: [usize; 3], classes: u32) -> Value {
    let tensor = |(name, role): (&str, &str)| json!({"name": name, "role": role});
    let state = [
        ("conv.weight", "parameter"),
        ("norm.weight", "parameter"),
        ("norm.bias", "parameter"),
        ("norm.running_mean", "buffer"),
        ("norm.running_var", "buffer"),
        ("norm.num_batches_tracked", "counter"),
        ("factors", "constant"),
        ("order", "constant"),
        ("fc.weight", "parameter"),
        ("fc.bias", "parameter"),
    ];
    json!({
        "version": 1,
        "source": "example.py",
        "images": images,
        "classes": classes,
        "head": "fc",
        "state": state.map(tensor),
        "training": computation(true),
        "evaluation": computation(false),
        "metrics": {"each": [{"name": "error", "rows": 1}, {"name": "confidence", "rows": 1}], "sums": metrics()},
    })
}

/// Two metrics: the error rate over all samples, and the mean confidence of the correct
/// predictions.
fn metrics() -> Value {
    let at = |value_index: usize| json!({ "at": value_index });
    // The number of `c10::ScalarType::Double`.
    let float64 = 7;
    // Values 0 and 1 are the logits and labels; the calls produce values 2 to 13. Value 4 counts
    // the correct samples, 6 all samples and 7 the wrong ones. Value 11 sums the confidence of the
    // correct samples. The result has a row of numerator and denominator per metric.
    json!({
        "inputs": [null, null],
        "calls": [
            ["aten::argmax", at(0), 1, false],
            ["aten::eq.Tensor", at(2), at(1)],
            ["aten::sum", at(3), float64],
            ["aten::ones_like", at(1), float64, null, null, null, null],
            ["aten::sum", at(5), float64],
            ["aten::sub.Tensor", at(6), at(4), 1],
            ["aten::softmax.int", at(0), 1, float64],
            ["aten::amax", at(8), [1], false],
            ["aten::mul.Tensor", at(9), at(3)],
            ["aten::sum", at(10), float64],
            ["aten::stack", [at(7), at(6), at(11), at(4)], 0],
            ["aten::reshape", at(12), [2, 2]],
        ],
        "output": 13,
    })
}

fn computation(is_training: bool) -> Value {
    let at = |value_index: usize| json!({ "at": value_index });
    let number = |text: &str| json!({ "float": text });
    // The inputs are values 0 to 9, so the first call produces value 10.
    json!({
        "inputs": [
            null, "conv.weight", "norm.weight", "norm.bias", "norm.running_mean", "norm.running_var", "factors", "order", "fc.weight", "fc.bias"
        ],
        "calls": [
            ["aten::conv2d", at(0), at(1), null, [1, 1], [1, 1], [1, 1], 1],
            ["aten::batch_norm", at(10), at(2), at(3), at(4), at(5), is_training, number("0.1"), number("1e-05"), true],
            ["aten::relu", at(11)],
            ["aten::mul.Tensor", at(12), at(6)],
            ["aten::index_select", at(13), 1, at(7)],
            ["aten::mean.dim", at(14), [2, 3], false, null],
            ["aten::dropout", at(15), number("0.2"), is_training],
            ["aten::linear", at(16), at(8), at(9)],
        ],
        "output": 17,
    })
}

/// Writes the network file for the given image shape and number of classes.
///
/// # Errors
/// If the write fails.
pub fn write(path: &Path, images: [usize; 3], classes: u32) -> Result<(), CheckpointError> {
    let text = description(images, classes).to_string();
    write_with_description(path, &text, images[0], classes)
}

/// Writes the example's tensors with an arbitrary `description`, which need not be valid JSON.
///
/// # Errors
/// If the write fails.
pub fn write_with_description(
    path: &Path,
    description: &str,
    channels: usize,
    classes: u32,
) -> Result<(), CheckpointError> {
    let mut rng = SplitMix64::new(SEED);
    let mut random_values = |count: usize| -> Vec<f32> {
        // The top 24 bits, scaled to the range from -0.5 to 0.5.
        let draw = |_| (rng.draw() >> 40) as f32 / 16_777_216.0 - 0.5;
        (0..count).map(draw).collect()
    };
    let classes = classes as usize;
    let (kernels, matrix) = (
        random_values(CHANNELS * channels * 9),
        random_values(classes * CHANNELS),
    );
    let (ones, zeros, biases) = ([1.0; CHANNELS], [0.0; CHANNELS], vec![0.0; classes]);
    let factors = random_values(CHANNELS);
    let order: Vec<i64> = (0..CHANNELS as i64).rev().collect();
    let floats: [(&str, Vec<usize>, &[f32]); 8] = [
        ("conv.weight", vec![CHANNELS, channels, 3, 3], &kernels),
        ("norm.weight", vec![CHANNELS], &ones),
        ("norm.bias", vec![CHANNELS], &zeros),
        ("norm.running_mean", vec![CHANNELS], &zeros),
        ("norm.running_var", vec![CHANNELS], &ones),
        ("factors", vec![CHANNELS, 1, 1], &factors),
        ("fc.weight", vec![classes, CHANNELS], &matrix),
        ("fc.bias", vec![classes], &biases),
    ];
    let mut views = Vec::from_iter(floats.iter().map(|(name, shape, values)| TensorView {
        name,
        dtype: Dtype::F32,
        shape,
        bytes: bytemuck::cast_slice(values),
    }));
    views.push(TensorView {
        name: "order",
        dtype: Dtype::I64,
        shape: &[CHANNELS],
        bytes: bytemuck::cast_slice(&order),
    });
    let metadata = BTreeMap::from([(NETWORK_KEY.to_owned(), description.to_owned())]);
    write_weights(path, &metadata, &views)
}
