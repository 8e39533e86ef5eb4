//! What the host needs of a GPU's results. They stay on the device until the worker has queued all
//! its shards, and then come in one copy: the only time in a step that the host waits for the GPU.

use convoy_data::Split;
use tch::{Device, Kind, TchError, Tensor};

use crate::counts::Counts;
use crate::error::TrainingError;
use crate::trainer::Trainer;

/// An evaluation reads its results when they are as many: 16 MB.
const MAX_PENDING_VALUES: usize = 1 << 22;

/// What the values of a tensor mean.
pub(crate) enum Reading {
    /// A classifier's scores for samples with these labels.
    Scores(Vec<i64>),
    /// The summed loss of a micro-batch.
    Loss,
    /// The largest absolute value among the buffers after a shard.
    BufferMagnitude,
    /// The largest absolute values of the gradients of these parameters.
    GradientMagnitudes(Vec<usize>),
    /// A frozen backbone's features of these samples.
    Features(Split, Vec<u64>),
}

/// Results that were not read yet.
#[derive(Default)]
pub(crate) struct Readback {
    readings: Vec<Reading>,
    tensors: Vec<Tensor>,
    values: usize,
}

impl Readback {
    /// Nobody may write to `tensor` until it is read.
    pub(crate) fn push(&mut self, reading: Reading, tensor: &Tensor) -> Result<(), TchError> {
        let tensor = tensor.f_detach()?.f_to_kind(Kind::Float)?.f_reshape([-1])?;
        self.values += tensor.numel();
        self.readings.push(reading);
        self.tensors.push(tensor);
        Ok(())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.values >= MAX_PENDING_VALUES
    }

    /// The values of all tensors, one after the other.
    fn download(&self) -> Result<Vec<f32>, TchError> {
        if self.tensors.is_empty() {
            return Ok(Vec::new());
        }
        Vec::try_from(Tensor::f_cat(&self.tensors, 0)?.f_to_device(Device::Cpu)?)
    }
}

impl Trainer {
    /// After the last own shard: reads the magnitudes of the gradients with all else.
    pub(crate) fn read_step(&mut self, counts: &mut Counts) -> Result<(), TrainingError> {
        if let Some(collector) = self.gradients.collector()
            && let Some((values, parameters)) = collector.magnitudes()?
        {
            let reading = Reading::GradientMagnitudes(parameters);
            self.readback.push(reading, &values).map_err(failure)?;
        }
        self.read_back(counts)
    }

    /// Waits for the GPU, and takes in what is pending. On a CPU nothing is.
    pub(crate) fn read_back(&mut self, counts: &mut Counts) -> Result<(), TrainingError> {
        let pending = std::mem::take(&mut self.readback);
        let all = pending.download().map_err(failure)?;
        let mut rest = all.as_slice();
        for (reading, tensor) in pending.readings.into_iter().zip(&pending.tensors) {
            let values;
            (values, rest) = rest.split_at(tensor.numel());
            match reading {
                Reading::Scores(labels) => counts.correct += self.accuracy.count(values, &labels),
                Reading::Loss => counts.add_loss(f64::from(values[0])),
                Reading::BufferMagnitude => counts.not_finite += u64::from(!values[0].is_finite()),
                Reading::GradientMagnitudes(parameters) => {
                    self.gradients.set_magnitudes(parameters, values);
                }
                Reading::Features(split, samples) => {
                    if let Some(features) = &mut self.features {
                        features.store(split, &samples, values);
                    }
                }
            }
        }
        Ok(())
    }
}

fn failure(source: TchError) -> TrainingError {
    TrainingError::Torch {
        operation: "read results from the GPU",
        source,
    }
}
