//! What steps and evaluations count of their micro-batches: at once on a CPU, on a GPU when its
//! results are read.

use convoy_data::Batch;
use tch::{TchError, Tensor};

use crate::counts::{CONTROL_ELEMENTS, Counts};
use crate::readback::{Readback, Reading};
use crate::reduce::ReduceError;
use crate::trainer::Trainer;

impl Trainer {
    /// Turns the count of skipped samples on or off. It must be off while the group has a worker of
    /// an older build.
    pub fn count_skipped_samples(&mut self, is_on: bool) {
        self.counts_skipped = is_on;
    }

    /// Broken samples of the newest step or evaluation, over all members, if they are counted.
    #[must_use]
    pub fn skipped_samples(&self) -> Option<u64> {
        let skipped = || self.reduced_counts().skipped_samples;
        self.counts_skipped.then(skipped)
    }

    /// Drops what an operation that was cut off left unread.
    pub(crate) fn begin_counts(&mut self) {
        self.readback = Readback::default();
    }

    /// What the shard made of BatchNorm's statistics.
    pub(super) fn keep_buffers(&mut self, share: f64, counts: &mut Counts) -> Result<(), TchError> {
        if !self.processor.is_gpu() {
            counts.not_finite += u64::from(!self.buffers.accumulate(share));
        } else if !self.sums_head_only()
            && let Some(largest) = self.buffers.accumulate_on_gpu(share)?
        {
            self.readback.push(Reading::BufferMagnitude, &largest)?;
        }
        Ok(())
    }

    /// Counts the right answers and the loss of a micro-batch.
    pub(crate) fn count(
        &mut self,
        batch: &Batch,
        scores: &Tensor,
        loss: &Tensor,
        counts: &mut Counts,
    ) -> Result<(), TchError> {
        if self.counts_skipped {
            counts.skipped_samples += batch.skipped;
        }
        let classifies = self.task().is_classifier;
        if self.processor.is_gpu() {
            counts.samples += batch.len() as u64;
            if classifies {
                self.readback
                    .push(Reading::Scores(batch.labels.clone()), scores)?;
            }
            return self.readback.push(Reading::Loss, loss);
        }
        let correct = if classifies {
            self.accuracy.correct(scores, &batch.labels)?
        } else {
            0
        };
        counts.add(batch, correct, loss)
    }

    /// Submits the last reductions of a step or an evaluation: the counts, and `other`.
    pub(crate) fn submit_counts(
        &mut self,
        counts: Counts,
        other: Option<usize>,
    ) -> Result<(), ReduceError> {
        self.control
            .write(0..CONTROL_ELEMENTS, |values: &mut [i64]| {
                values.copy_from_slice(&counts.to_control());
            });
        let submit_other = || other.into_iter().for_each(|other| self.gate.submit(other));
        if self.gate.needs_confirmation() {
            submit_other();
            self.gate.finish()?;
            self.gate.submit(self.control_reduction());
        } else {
            if self.processor.is_gpu() {
                // Or others would get this member's counts even if it aborts NCCL's part.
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
