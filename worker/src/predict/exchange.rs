//! Hands tensors to the Python of `convoy export`, which runs an exported model on them.
//!
//! A batch is a line `{"Batch": [LENGTH, ...]}`, followed by so many little-endian f32 of each tensor:
//! the normalised images, then the named inputs.

use std::io::{Read, Write, stdin, stdout};

use anyhow::Context;
use clap::ValueEnum;
use convoy_common::order::SplitMix64;
use serde_json::json;

use super::Predictor;
use super::samples::Samples;
use crate::line;

/// Enough for the ranges of activations, and quickly read.
const CALIBRATION_SAMPLES: usize = 128;
/// Both differ from the batch that the export is traced with.
const NOISE_BATCHES: [usize; 2] = [1, 3];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Exchange {
    /// Batches of noise, each also with this worker's outputs and rows.
    Noise,
    /// Samples from all over the training split.
    Calibration,
    /// An evaluation, whose rows for each batch are read from standard input.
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
        let mut values = |count: usize, is_integer: bool| -> Vec<f32> {
            let value = |_| match random.draw() {
                draw if is_integer => {
                    (draw % 2).min(u64::from(task.classes.saturating_sub(1))) as f32
                }
                draw => (draw % 1024) as f32 / 512.0 - 1.0,
            };
            (0..samples * count).map(value).collect()
        };
        let images = values(task.images.iter().product(), false);
        let inputs = task
            .inputs
            .iter()
            .map(|field| values(task.value_count(&field.kind), field.kind.is_integer()));
        (images, inputs.collect())
    }

    pub(super) fn send_noise(&self) -> anyhow::Result<()> {
        let mut random = SplitMix64::new(1);
        for samples in NOISE_BATCHES {
            let (images, inputs) = self.noise(samples, &mut random);
            let tensor = self.tensor(&images)?;
            let answers = [
                self.model.outputs(&tensor, &inputs)?,
                self.model.predict(&tensor, &inputs, None)?.rows,
            ];
            send([&images].into_iter().chain(&inputs).chain(&answers))?;
        }
        Ok(())
    }

    pub(super) fn send_calibration(&self, source: &Samples) -> anyhow::Result<()> {
        let count = source.len().min(CALIBRATION_SAMPLES);
        let indexes = (0..count).map(|number| number * source.len() / count);
        for sample in indexes.filter_map(|index| source.read(index).ok()) {
            send(
                [&sample.image]
                    .into_iter()
                    .chain(&sample.fields[..self.model.task.inputs.len()]),
            )?;
        }
        Ok(())
    }

    /// In the place of the model's own rows.
    pub(super) fn ask_for_rows(
        &self,
        samples: usize,
        images: &Vec<f32>,
        fields: &[Vec<f32>],
    ) -> anyhow::Result<Vec<f32>> {
        let task = &self.model.task;
        send([images].into_iter().chain(&fields[..task.inputs.len()]))?;
        let width: usize = task.predictions.iter().map(|one| one.values).sum();
        let mut bytes = vec![0; samples * width * size_of::<f32>()];
        stdin()
            .read_exact(&mut bytes)
            .context("no predictions came")?;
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
    line::tell(&json!({ "Batch": Vec::from_iter(tensors.clone().map(Vec::len)) }))?;
    let bytes = Vec::from_iter(tensors.flatten().flat_map(|value| value.to_le_bytes()));
    let mut out = stdout().lock();
    out.write_all(&bytes)
        .and_then(|()| out.flush())
        .context("nobody takes the batch")
}
