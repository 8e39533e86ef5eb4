//! The observations that a worker makes when it recomputes a data shard (part of a batch) one
//! operation at a time, and functions that analyse them. Replay and NaN diagnosis use them.

use std::ops::Range;

use convoy_common::ids::{ShardIndex, StepIndex};
use serde::{Deserialize, Serialize};

use crate::losses::SampleLoss;
use crate::picture::Picture;

/// The search for failing samples stops at this many, which bounds its time.
pub const MAX_FAILING_SAMPLES: usize = 4;

/// The [`Operation::layer`] of every operation that computes the loss.
pub const LOSS_LAYER: &str = "loss";

/// Selects the data shard to compute again.
#[derive(Clone, Copy)]
pub struct InspectionRequest<'a> {
    /// The number of steps completed before the one to inspect.
    pub step: StepIndex,
    pub shard: ShardIndex,
    pub with_pictures: bool,
    /// Called after each pass, so that the worker does not seem to hang.
    pub on_progress: &'a dyn Fn(),
}

/// Identifies a training sample to the user.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SampleDescription {
    /// The index in the training split.
    pub index: u64,
    pub file: Option<String>,
    pub picture: Option<Picture>,
}

/// A sample of a step. Its picture is the image as the network saw it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InspectedSample {
    pub description: SampleDescription,
    /// `None` if the job's loss function gives no per-sample values.
    pub loss: Option<Number>,
    pub label: Option<u32>,
    pub prediction: Option<u32>,
}

impl InspectedSample {
    pub fn new(description: SampleDescription, loss: Option<&SampleLoss>) -> Self {
        Self {
            description,
            loss: loss.map(|own| f64::from(own.loss).into()),
            label: loss.and_then(|own| own.label),
            prediction: loss.and_then(|own| own.prediction),
        }
    }
}

/// A float for JSON, which has no NaN or infinity: such values become null.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Number {
    pub finite: Option<f64>,
}

impl From<f64> for Number {
    fn from(value: f64) -> Self {
        let finite = value.is_finite().then_some(value);
        Self { finite }
    }
}

/// How large a tensor's values are. Both fields are NaN or infinite if any value is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Magnitude {
    /// The root mean square.
    pub rms: f64,
    /// The largest absolute value.
    pub largest: f64,
}

/// One call of the forward pass or the loss.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Operation {
    /// PyTorch's name, such as `conv2d`.
    pub name: String,
    /// The module that it belongs to or follows, such as `layer1.0.conv1`, or `loss`.
    pub layer: String,
    /// True if the operation runs after `layer` and not inside it.
    pub follows_layer: bool,
    /// The line of the user's code, such as ``train.py:12, `x.log()` ``.
    pub source: Option<String>,
    /// The earlier operations whose results it reads, by index.
    pub reads: Vec<usize>,
    /// `None` unless it returns floats.
    pub output: Option<Magnitude>,
    /// The gradient of `output`, if it has one. Scripts leave it out.
    pub gradient: Option<Magnitude>,
    /// Whether its backward pass returned a gradient that is not finite.
    pub has_bad_backward: bool,
}

impl Operation {
    pub fn has_bad_output(&self) -> bool {
        self.output.is_some_and(|size| !size.largest.is_finite())
    }
}

/// What one call of a layer returned.
#[derive(Clone, Debug, PartialEq)]
pub struct LayerOutput {
    pub layer: String,
    pub output: Magnitude,
    /// `None` if no gradient reaches the output.
    pub gradient: Option<Magnitude>,
}

/// A data shard that was computed again.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShardInspection {
    pub samples: Vec<InspectedSample>,
    /// In the order of the forward pass.
    pub operations: Vec<Operation>,
    /// In the order in which the layers returned.
    pub layer_outputs: Vec<LayerOutput>,
    /// Present if the shard produces a NaN or infinity.
    pub failure: Option<ShardFailure>,
}

impl ShardInspection {
    /// The position of the sample with this `index` among `samples`.
    pub fn row_of(&self, index: u64) -> Option<usize> {
        let mut samples = self.samples.iter();
        samples.position(|sample| sample.description.index == index)
    }
}

/// The evidence about a shard that is not finite.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShardFailure {
    /// The operation that returned the loss, if that is not finite.
    pub bad_loss: Option<usize>,
    /// A buffer, such as a running variance, that became NaN or infinite.
    pub bad_buffer: Option<String>,
    /// The result of [`find_failing_rows`].
    pub failing_rows: Vec<usize>,
    /// The largest absolute value in each tensor of the first failing row; it may be NaN.
    pub failing_inputs: Vec<(String, f64)>,
    /// The same for [`other_rows`].
    pub other_inputs: Vec<(String, f64)>,
    /// The largest absolute value among the parameters.
    pub largest_weight: LargestValue,
    pub is_f16: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct LargestValue {
    pub name: String,
    pub value: f64,
}

impl LargestValue {
    /// The largest of named absolute values. NaN counts as the largest, and ties go to the first.
    pub fn among(values: impl IntoIterator<Item = (String, f64)>) -> Self {
        let values = values.into_iter().map(|(name, value)| Self { name, value });
        let is_larger = |next: f64, best: f64| !best.is_nan() && (next.is_nan() || next > best);
        let larger = |best: Self, next: Self| match is_larger(next.value, best.value) {
            true => next,
            false => best,
        };
        values.reduce(larger).unwrap_or_default()
    }
}

/// Finds, by bisection, up to [`MAX_FAILING_SAMPLES`] rows of a failing shard that also fail on
/// their own. `fails` computes a range of rows as a separate batch. The shard's outputs can't
/// identify the row, because BatchNorm and sample mixing spread a NaN over the whole shard.
///
/// # Errors
/// Those of `fails`.
pub fn find_failing_rows<E>(
    rows: usize,
    mut fails: impl FnMut(Range<usize>) -> Result<bool, E>,
) -> Result<Vec<usize>, E> {
    let (mut found, mut pending) = (Vec::new(), Vec::new());
    pending.push(0..rows);
    while found.len() < MAX_FAILING_SAMPLES
        && let Some(range) = pending.pop()
    {
        // The whole shard is already known to fail, so only smaller ranges are computed.
        if range.len() < rows && !fails(range.clone())? {
            continue;
        }
        match range.len() {
            0 => {}
            1 => found.push(range.start),
            len => {
                let middle = range.start + len / 2;
                pending.extend([middle..range.end, range.start..middle]);
            }
        }
    }
    Ok(found)
}

/// The rows of a shard that are not known to fail.
pub fn other_rows(rows: usize, failing_rows: &[usize]) -> Vec<usize> {
    Vec::from_iter((0..rows).filter(|row| !failing_rows.contains(row)))
}

/// The size of a layer's output and of that output's gradient, over all shards of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LayerSizes {
    pub layer: String,
    pub activation_rms: Number,
    pub activation_largest: Number,
    /// `None` if no gradient reaches the layer.
    pub gradient_rms: Option<Number>,
    pub gradient_largest: Option<Number>,
}

/// Summarizes the shards of a step by layer, in order of appearance. A layer that is called several
/// times gets one entry.
pub fn layer_sizes(shards: &[ShardInspection]) -> Vec<LayerSizes> {
    let mut layers: Vec<(&str, Vec<&LayerOutput>)> = Vec::new();
    for call in shards.iter().flat_map(|shard| &shard.layer_outputs) {
        match layers.iter_mut().find(|(layer, _)| *layer == call.layer) {
            Some((_, outputs)) => outputs.push(call),
            None => layers.push((&call.layer, vec![call])),
        }
    }
    let sizes = |(layer, outputs): (&str, Vec<&LayerOutput>)| {
        let activation = combine(outputs.iter().map(|one| one.output))?;
        let gradient = combine(outputs.iter().filter_map(|one| one.gradient));
        Some(LayerSizes {
            layer: layer.to_owned(),
            activation_rms: activation.rms.into(),
            activation_largest: activation.largest.into(),
            gradient_rms: gradient.map(|size| size.rms.into()),
            gradient_largest: gradient.map(|size| size.largest.into()),
        })
    };
    layers.into_iter().filter_map(sizes).collect()
}

/// Merges magnitudes, weighting each equally. Returns `None` if there are none.
fn combine(sizes: impl Iterator<Item = Magnitude> + Clone) -> Option<Magnitude> {
    let largest = sizes.clone().map(|size| size.largest.abs());
    let squares: f64 = sizes.clone().map(|size| size.rms * size.rms).sum();
    Some(Magnitude {
        // `total_cmp` sorts a positive NaN last, so any NaN becomes the maximum.
        largest: largest.max_by(f64::total_cmp)?,
        rms: (squares / sizes.count() as f64).sqrt(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failing_rows(rows: usize, bad: &[usize]) -> (Vec<usize>, usize) {
        let mut computed = 0;
        let found = find_failing_rows(rows, |range| {
            computed += range.len();
            Ok::<_, ()>(bad.iter().any(|row| range.contains(row)))
        });
        (found.unwrap(), computed)
    }

    #[test]
    fn one_bad_row_is_found_for_the_cost_of_two_shards() {
        for row in 0..37 {
            let (found, computed) = failing_rows(37, &[row]);
            assert_eq!(found, [row]);
            assert!(computed <= 2 * 37 + 4, "{computed} rows for row {row}");
        }
    }

    #[test]
    fn search_stops_early_when_every_row_fails() {
        let (found, computed) = failing_rows(256, &Vec::from_iter(0..256));
        assert_eq!(found, [0, 1, 2, 3]);
        assert!(computed < 2 * 256, "{computed} rows");
    }

    #[test]
    fn shard_that_fails_only_as_a_whole_has_no_failing_row() {
        assert_eq!(failing_rows(8, &[]).0, [0; 0]);
    }
}
