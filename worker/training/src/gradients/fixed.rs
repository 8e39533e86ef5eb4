//! Sums of gradients as integers, and the scales that make them.

use std::sync::Arc;

use convoy_torch::{FixedSums, FlatBuffer, TorchError};
use tch::Kind;

use super::{Collector, Verdict};
use crate::scales::{Scales, remembered};

/// Gradients as integers. A sum of integers is the same in any order, so that neither the members nor their number nor who owns
/// which shard can change a bit of it.
pub(crate) struct FixedGradients {
    pub(super) sums: Sums,
    scales: Scales,
    /// Of the running step, by parameter.
    exponents: Vec<i32>,
    /// Whether there was a step to take the exponents from.
    has_scales: bool,
    /// The [`remembered`] magnitude of each parameter's gradients, over all shards; infinite before the first step.
    /// Part of the replicated state.
    pub(crate) magnitudes: FlatBuffer,
    /// The bits of those of the running step; at home over the own shards, then reduced.
    pub(super) measured: FlatBuffer,
}

/// Who makes integers of gradients.
pub(super) enum Sums {
    /// Each gradient is taken as backward makes it; the sums lie in the place of the gradients.
    AsTheyCome(FixedSums),
    /// Many gradients are taken at once: few operations of many values, as GPUs like them.
    ByBucket {
        collector: Arc<Collector>,
        /// The sums.
        memory: FlatBuffer,
    },
}

impl FixedGradients {
    pub(super) fn new(sums: Sums, measured: FlatBuffer, data_shards: u32) -> Self {
        let parameters = measured.len();
        let mut magnitudes = FlatBuffer::zeros(parameters, Kind::Float);
        magnitudes.with_f32(|values| values.fill(f32::INFINITY));
        Self {
            sums,
            scales: Scales::new(data_shards),
            exponents: vec![0; parameters],
            has_scales: false,
            magnitudes,
            measured,
        }
    }

    pub(super) fn begin(&mut self, again: bool, factor: f32, is_frozen: bool) {
        let (scales, exponents) = (self.scales, &mut self.exponents);
        let all = 0..exponents.len();
        self.has_scales = if again {
            self.measured.read(all, |measured: &[i32]| {
                let magnitudes = measured.iter().map(|bits| magnitude(*bits));
                scale(scales, exponents, magnitudes)
            })
        } else {
            self.magnitudes.read(all, |magnitudes: &[f32]| {
                let magnitudes = magnitudes.iter().map(|magnitude| magnitude * factor);
                scale(scales, exponents, magnitudes)
            })
        };
        let limit = self.scales.limit();
        match &mut self.sums {
            Sums::AsTheyCome(sums) => sums.begin(&self.exponents, limit),
            Sums::ByBucket { collector, .. } => collector.begin(&self.exponents, is_frozen),
        }
    }

    pub(super) fn complete(&mut self) {
        match &mut self.sums {
            Sums::AsTheyCome(sums) => {
                sums.complete();
                self.measured.with_i32(|measured| sums.magnitudes(measured));
            }
            // Buckets are taken as they are filled, and measured with that.
            Sums::ByBucket { .. } => {}
        }
    }

    pub(super) fn verdict(&self) -> Verdict {
        let (scales, exponents) = (self.scales, &self.exponents);
        let all = 0..exponents.len();
        let (finite, fits) = self.measured.read(all, |measured: &[i32]| {
            let magnitudes = || measured.iter().map(|bits| magnitude(*bits));
            let finite = magnitudes().all(|magnitude| scales.have_a_sum(magnitude));
            let mut pairs = magnitudes().zip(exponents);
            (
                finite,
                pairs.all(|(magnitude, exponent)| scales.fits(magnitude, *exponent)),
            )
        });
        match (finite, fits && self.has_scales) {
            (false, _) => Verdict::NotFinite,
            (true, false) => Verdict::Outgrown,
            (true, true) => Verdict::Good,
        }
    }

    pub(super) fn settle(&mut self, factor: f32) -> Result<(), TorchError> {
        match &mut self.sums {
            Sums::AsTheyCome(sums) => sums.to_floats()?,
            Sums::ByBucket { collector, .. } => collector.to_floats()?,
        }
        let (magnitudes, measured) = (&mut self.magnitudes, &self.measured);
        magnitudes.with_f32(|magnitudes| {
            measured.read(0..measured.len(), |measured: &[i32]| {
                let newest = || measured.iter().map(|bits| magnitude(*bits) / factor);
                let largest = newest().fold(0.0, f32::max);
                for (known, newest) in magnitudes.iter_mut().zip(newest()) {
                    *known = remembered(*known, newest, largest);
                }
            });
        });
        Ok(())
    }
}

pub(super) fn magnitude(bits: i32) -> f32 {
    f32::from_bits(bits.cast_unsigned())
}

/// Sets exponents for these magnitudes; whether there are some, all of them finite.
fn scale(scales: Scales, exponents: &mut [i32], magnitudes: impl Iterator<Item = f32>) -> bool {
    let mut finite = true;
    for (exponent, magnitude) in exponents.iter_mut().zip(magnitudes) {
        if magnitude.is_finite() {
            *exponent = scales.exponent(magnitude);
        } else {
            *exponent = 0;
            finite = false;
        }
    }
    finite
}
