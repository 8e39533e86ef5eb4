//! Updates and all-reduces the counters of a step or evaluation. A CPU counts each micro-batch at
//! once; a GPU defers that until its results are read back.

use convoy_data::Batch;
use convoy_step::counts::{CONTROL_ELEMENTS, Counts};
use convoy_step::reduce::ReduceError;
use tch::{TchError, Tensor};

use crate::readback::{Readback, ReadbackKind};
use crate::trainer::Trainer;

impl Trainer {
    /// The corrupt samples that all members skipped in the latest step or evaluation.
    #[must_use]
    pub fn skipped_samples(&self) -> u64 {
        self.reduced_counts().skipped_samples
    }

    /// Drops results left unread by an interrupted step or evaluation.
    pub(crate) fn reset_readback(&mut self) {
        self.readback = Readback::default();
    }

    /// Adds the shard's BatchNorm statistics to the step's weighted sum.
    pub(super) fn accumulate_buffers(
        &mut self,
        weight: f64,
        counts: &mut Counts,
    ) -> Result<(), TchError> {
        if !self.device_type.is_gpu() {
            counts.not_finite += u64::from(!self.buffers.accumulate(weight));
        } else if !self.sums_head_only()
            && let Some(largest) = self.buffers.accumulate_on_gpu(weight)?
        {
            self.readback
                .push(ReadbackKind::BufferMagnitude, &largest)?;
        }
        Ok(())
    }

    /// Counts the correct predictions and the loss of a micro-batch.
    pub(crate) fn count_batch(
        &mut self,
        batch: &Batch,
        logits: &Tensor,
        loss: &Tensor,
        counts: &mut Counts,
    ) -> Result<(), TchError> {
        counts.skipped_samples += batch.skipped;
        let is_classifier = self.task().is_classifier;
        if self.device_type.is_gpu() {
            counts.samples += batch.len() as u64;
            if is_classifier {
                self.readback
                    .push(ReadbackKind::Logits(batch.labels.clone()), logits)?;
            }
            return self.readback.push(ReadbackKind::Loss, loss);
        }
        let correct = if is_classifier {
            let correct = self.accuracy.count_correct(logits, &batch.labels)?;
            self.sample_outputs
                .add_scores(self.accuracy.latest_logits(batch.len()));
            correct
        } else {
            0
        };
        counts.samples += batch.len() as u64;
        counts.correct += correct;
        counts.add_loss(loss.f_double_value(&[])?);
        Ok(())
    }

    /// Submits the last reductions: the counts, and the one at index `other`, which is the gradient
    /// magnitudes in a step and the custom metrics in an evaluation.
    pub(crate) fn submit_counts(
        &mut self,
        counts: Counts,
        other: Option<usize>,
    ) -> Result<(), ReduceError> {
        self.control
            .write(0..CONTROL_ELEMENTS, |values: &mut [i64]| {
                values.copy_from_slice(&counts.to_control());
            });
        if let Some(other) = other {
            self.gate.submit(other);
        }
        // With NCCL, the counts carry a checksum that confirms all other reductions, so those must
        // be complete.
        if self.gate.needs_confirmation() {
            self.gate.finish()?;
        }
        self.gate.submit(self.control_reduction());
        Ok(())
    }

    pub(crate) fn reduced_counts(&self) -> Counts {
        self.control.read(0..CONTROL_ELEMENTS, Counts::from_control)
    }
}
