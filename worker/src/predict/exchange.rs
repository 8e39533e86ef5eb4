//! Sends tensors to the Python process of `convoy export`, which runs the exported model on them.
//!
//! A batch is a line `{"Batch": [LENGTH, ...]}`, followed by LENGTH little-endian f32 values for
//! each tensor: the normalised images, then the named inputs.

use std::io::{Read, Write, stdin, stdout};

use anyhow::Context;
use clap::ValueEnum;
use convoy_common::order::SplitMix64;
use convoy_runtime::json_lines;
use serde_json::json;

use super::Predictor;
use super::samples::Samples;

/// How many samples are sent for calibration: enough to estimate activation ranges, yet quick to
/// read.
const CALIBRATION_SAMPLES: usize = 128;
/// The batch sizes of the random test inputs. Both differ from the size with which the export is
/// traced.
const NOISE_BATCH_SIZES: [usize; 2] = [1, 3];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Exchange {
    /// Send random batches, each with this worker's outputs and predictions.
    Noise,
    /// Send evenly spaced samples of the training split.
    Calibration,
    /// Evaluate, reading each batch's predictions from standard input.
    Rows,
}

impl Predictor<'_> {
    /// Random images, and the named inputs that go with them.
    pub(super) fn noise(
        &self,
        samples: usize,
        random: &mut SplitMix64,
    ) -> (Vec<f32>, Vec<Vec<f32>>) {
        let task = &self.model.task;
        // Integers are 0 or 1, or always 0 if there is only one class, so that they are valid class
        // indexes. Other values are in [-1, 1).
        let mut random_values = |count: usize, is_integer: bool| -> Vec<f32> {
            let value = |_| match random.draw() {
                draw if is_integer => {
                    (draw % 2).min(u64::from(task.classes.saturating_sub(1))) as f32
                }
                draw => (draw % 1024) as f32 / 512.0 - 1.0,
            };
            (0..samples * count).map(value).collect()
        };
        let images = random_values(task.images.iter().product(), false);
        let inputs = task
            .inputs
            .iter()
            .map(|field| random_values(task.value_count(&field.kind), field.kind.is_integer()));
        (images, inputs.collect())
    }

    pub(super) fn send_noise(&self) -> anyhow::Result<()> {
        let mut random = SplitMix64::new(1);
        for samples in NOISE_BATCH_SIZES {
            let (images, inputs) = self.noise(samples, &mut random);
            let tensor = self.tensor(&images)?;
            let outputs = [
                self.model.outputs(&tensor, &inputs)?,
                self.model.predict(&tensor, &inputs, None)?.rows,
            ];
            send([&images].into_iter().chain(&inputs).chain(&outputs))?;
        }
        Ok(())
    }

    pub(super) fn send_calibration(&self, source: &Samples) -> anyhow::Result<()> {
        let count = source.len().min(CALIBRATION_SAMPLES);
        let indexes = (0..count).map(|number| number * source.len() / count);
        for sample in indexes.filter_map(|index| source.read(index).ok()) {
            // `fields` begins with the task's inputs. Any targets after them are not sent.
            send(
                [&sample.image]
                    .into_iter()
                    .chain(&sample.fields[..self.model.task.inputs.len()]),
            )?;
        }
        Ok(())
    }

    /// Sends a batch and reads back the exported model's predictions, instead of computing them
    /// here.
    pub(super) fn request_rows(
        &self,
        samples: usize,
        images: &Vec<f32>,
        fields: &[Vec<f32>],
    ) -> anyhow::Result<Vec<f32>> {
        let task = &self.model.task;
        send([images].into_iter().chain(&fields[..task.inputs.len()]))?;
        let width: usize = task
            .predictions
            .iter()
            .map(|prediction| prediction.values)
            .sum();
        let mut bytes = vec![0; samples * width * size_of::<f32>()];
        stdin()
            .read_exact(&mut bytes)
            .context("cannot read the predictions")?;
        Ok(bytes
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(f32::from_le_bytes)
            .collect())
    }
}

fn send<'a>(tensors: impl Iterator<Item = &'a Vec<f32>> + Clone) -> anyhow::Result<()> {
    json_lines::send(&json!({ "Batch": Vec::from_iter(tensors.clone().map(Vec::len)) }))?;
    let bytes = Vec::from_iter(tensors.flatten().flat_map(|value| value.to_le_bytes()));
    let mut out = stdout().lock();
    out.write_all(&bytes)
        .and_then(|()| out.flush())
        .context("cannot send the batch")
}
