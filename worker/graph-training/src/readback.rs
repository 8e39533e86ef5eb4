//! Batches the GPU results that the host needs. They stay on the device until the worker has queued
//! all its data shards (its parts of the batch), and are then downloaded in one copy. That is the
//! only synchronization in a step.

use convoy_data::Split;
use convoy_step::counts::Counts;
use tch::{Device, Kind, TchError, Tensor};

use crate::error::TrainingError;
use crate::trainer::Trainer;

/// An evaluation downloads its results once this many values (16 MB) are pending.
const MAX_PENDING_VALUES: usize = 1 << 22;

/// What the values of a tensor mean.
pub(crate) enum ReadbackKind {
    /// A classifier's logits for samples with these labels.
    Logits(Vec<i64>),
    /// The summed loss of a micro-batch.
    Loss,
    /// The loss of each sample of a micro-batch.
    SampleLosses,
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
    kinds: Vec<ReadbackKind>,
    tensors: Vec<Tensor>,
    value_count: usize,
}

impl Readback {
    /// `tensor` must not be modified until it has been read back.
    pub(crate) fn push(&mut self, kind: ReadbackKind, tensor: &Tensor) -> Result<(), TchError> {
        let tensor = tensor.f_detach()?.f_to_kind(Kind::Float)?.f_reshape([-1])?;
        self.value_count += tensor.numel();
        self.kinds.push(kind);
        self.tensors.push(tensor);
        Ok(())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.value_count >= MAX_PENDING_VALUES
    }

    /// Returns the values of all tensors, concatenated.
    fn download(&self) -> Result<Vec<f32>, TchError> {
        if self.tensors.is_empty() {
            return Ok(Vec::new());
        }
        Vec::try_from(Tensor::f_cat(&self.tensors, 0)?.f_to_device(Device::Cpu)?)
    }
}

impl Trainer {
    /// After this worker's last shard, reads back the gradient magnitudes along with all pending
    /// results.
    pub(crate) fn read_back_step(&mut self, counts: &mut Counts) -> Result<(), TrainingError> {
        if let Some(collector) = self.gradients.collector()
            && let Some((values, parameters)) = collector.magnitudes()?
        {
            let kind = ReadbackKind::GradientMagnitudes(parameters);
            self.readback.push(kind, &values).map_err(torch_error)?;
        }
        self.read_back(counts)
    }

    /// Waits for the GPU and processes the pending results. On a CPU there are none.
    pub(crate) fn read_back(&mut self, counts: &mut Counts) -> Result<(), TrainingError> {
        let pending = std::mem::take(&mut self.readback);
        let all = pending.download().map_err(torch_error)?;
        let mut rest = all.as_slice();
        for (kind, tensor) in pending.kinds.into_iter().zip(&pending.tensors) {
            let values;
            (values, rest) = rest.split_at(tensor.numel());
            match kind {
                ReadbackKind::Logits(labels) => {
                    counts.correct += self.accuracy.count_correct_rows(values, &labels);
                    self.sample_outputs.add_scores(values);
                }
                ReadbackKind::SampleLosses => self.sample_outputs.add_scores(values),
                ReadbackKind::Loss => counts.add_loss(f64::from(values[0])),
                ReadbackKind::BufferMagnitude => {
                    counts.not_finite += u64::from(!values[0].is_finite())
                }
                ReadbackKind::GradientMagnitudes(parameters) => {
                    self.gradients.set_magnitudes(parameters, values);
                }
                ReadbackKind::Features(split, samples) => {
                    if let Some(features) = &mut self.features {
                        features.store(split, &samples, values);
                    }
                }
            }
        }
        Ok(())
    }
}

fn torch_error(source: TchError) -> TrainingError {
    TrainingError::torch("read results from the GPU", source)
}
