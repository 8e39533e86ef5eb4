//! Fixed-point gradient sums for `"bitwise"` mode, and the per-parameter scales that convert floats
//! to integers. Each scale follows the *magnitude* (largest absolute value) of its parameter's
//! gradient.

use std::sync::Arc;

use convoy_step::scales::{Scales, magnitude, update_magnitudes};
use convoy_torch::{FixedSums, FlatBuffer, TorchError};
use tch::Kind;

use super::{GradientCollector, GradientStatus};

/// Gradients in fixed point. Integer sums are independent of order, so the result depends neither
/// on the group's members nor on which of them owns which shard.
pub(crate) struct FixedGradients {
    pub(super) sums: Accumulator,
    scales: Scales,
    /// Each parameter's scale in the current step, as a power of two.
    exponents: Vec<i32>,
    /// Whether the exponents come from measured magnitudes; false in a job's first run.
    has_scales: bool,
    /// Each parameter's running magnitude over all shards; infinite before the first step. Part
    /// of the replicated state.
    pub(crate) magnitudes: FlatBuffer,
    /// The f32 bits of the current step's magnitudes: first over this worker's shards, then
    /// all-reduced.
    pub(super) measured: FlatBuffer,
}

/// How gradients are converted to integers and summed.
pub(super) enum Accumulator {
    /// On a CPU: each gradient as the backward pass produces it. The sums are stored in the
    /// gradient buffer.
    PerParameter(FixedSums),
    /// On a GPU: many gradients at once, since few large operations are faster there.
    PerBucket {
        collector: Arc<GradientCollector>,
        /// Holds the integer sums.
        memory: FlatBuffer,
    },
}

impl FixedGradients {
    pub(super) fn new(accumulator: Accumulator, measured: FlatBuffer, data_shards: u32) -> Self {
        let parameters = measured.len();
        let mut magnitudes = FlatBuffer::zeros(parameters, Kind::Float);
        magnitudes.with_f32(|values| values.fill(f32::INFINITY));
        Self {
            sums: accumulator,
            scales: Scales::new(data_shards),
            exponents: vec![0; parameters],
            has_scales: false,
            magnitudes,
            measured,
        }
    }

    /// Chooses the scales and resets the sums. A retry uses the magnitudes that the overflowed run
    /// measured. A first run uses those of recent steps, times the current loss scale.
    pub(super) fn begin(&mut self, is_retry: bool, loss_scale: f32, is_frozen: bool) {
        let (scales, exponents) = (self.scales, &mut self.exponents);
        let all = 0..exponents.len();
        self.has_scales = if is_retry {
            self.measured.read(all, |measured: &[i32]| {
                let magnitudes = measured.iter().map(|bits| magnitude(*bits));
                scales.set_exponents(exponents, magnitudes)
            })
        } else {
            self.magnitudes.read(all, |magnitudes: &[f32]| {
                let magnitudes = magnitudes.iter().map(|magnitude| magnitude * loss_scale);
                scales.set_exponents(exponents, magnitudes)
            })
        };
        let limit = self.scales.limit();
        match &mut self.sums {
            Accumulator::PerParameter(sums) => sums.begin(&self.exponents, limit),
            Accumulator::PerBucket { collector, .. } => collector.begin(&self.exponents, is_frozen),
        }
    }

    pub(super) fn complete(&mut self) {
        match &mut self.sums {
            Accumulator::PerParameter(sums) => {
                sums.complete();
                self.measured.with_i32(|measured| sums.magnitudes(measured));
            }
            // Each bucket was accumulated and measured when it filled.
            Accumulator::PerBucket { .. } => {}
        }
    }

    pub(super) fn status(&self) -> GradientStatus {
        self.measured
            .read(0..self.exponents.len(), |measured: &[i32]| {
                self.scales
                    .status(measured, &self.exponents, self.has_scales)
            })
    }

    /// Converts the reduced sums to floats, and updates the running magnitudes, which exclude the
    /// loss scale.
    pub(super) fn finalize(&mut self, loss_scale: f32) -> Result<(), TorchError> {
        match &mut self.sums {
            Accumulator::PerParameter(sums) => sums.to_floats()?,
            Accumulator::PerBucket { collector, .. } => collector.to_floats()?,
        }
        let (magnitudes, measured) = (&mut self.magnitudes, &self.measured);
        magnitudes.with_f32(|magnitudes| {
            measured.read(0..measured.len(), |measured: &[i32]| {
                update_magnitudes(magnitudes, measured, loss_scale);
            });
        });
        Ok(())
    }
}
