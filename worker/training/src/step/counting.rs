//! Updates and all-reduces the counters of a step or evaluation. A CPU counts each micro-batch at
//! once; a GPU defers that until its results are read back.

use convoy_data::Batch;
use convoy_step::counts::{CONTROL_ELEMENTS, Counts};
use convoy_step::reduce::ReduceError;
use tch::{TchError, Tensor};

use crate::readback::{Readback, ReadbackKind};
use crate::trainer::Trainer;

impl Trainer {
    /// Turns the count of skipped samples on or off. It must be off while the group has a worker of
    /// an older build: the count shares a word with another counter, which that worker would
    /// misread.
    pub fn count_skipped_samples(&mut self, is_on: bool) {
        self.counts_skipped = is_on;
    }

    /// The corrupt samples that all members skipped in the latest step or evaluation, if counting
    /// is on.
    #[must_use]
    pub fn skipped_samples(&self) -> Option<u64> {
        let skipped = || self.reduced_counts().skipped_samples;
        self.counts_skipped.then(skipped)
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
        if self.counts_skipped {
            counts.skipped_samples += batch.skipped;
        }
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
        // With NCCL, the counts carry a checksum that confirms all other reductions, so they go
        // last.
        let submit_other = || other.into_iter().for_each(|other| self.gate.submit(other));
        if self.gate.needs_confirmation() {
            submit_other();
            self.gate.finish()?;
            self.gate.submit(self.control_reduction());
        } else {
            if self.device_type.is_gpu() {
                // Wait first, or other members would get these counts even if this one aborts its
                // NCCL reductions.
                self.gate.finish()?;
            }
            self.gate.submit(self.control_reduction());
            submit_other();
        }
        Ok(())
    }

    pub(crate) fn reduced_counts(&self) -> Counts {
        self.control.read(0..CONTROL_ELEMENTS, Counts::from_control)
    }
}
