//! Sums the gradients of all *data shards* (the parts of a step's batch) for the optimizer update.
//! The shards are spread over the *members*, the workers that train together.
//!
//! In `"fast"` mode gradients stay floats. In `"bitwise"` mode they are added as 32-bit integers,
//! which makes the sum independent of order at no extra traffic. A hook replaces autograd's
//! accumulation: one pass adds `round(g * 2^s)` and finds the gradient's *magnitude*, its largest
//! absolute value. `s` is derived from the magnitudes of recent steps ([`convoy_step::scales`]),
//! which are part of the state. If a gradient overflows its scale, all members recompute the step
//! with new scales. This always happens in a job's first step.
//!
//! On a GPU the [`GradientCollector`] accumulates the gradients in both modes. While the backbone
//! is frozen, it does so only for the last layer. It also measures float gradients, so that the
//! host can tell whether their reduced sum is finite without a second synchronization.

mod collector;
mod fixed;

use std::ops::Range;
use std::sync::Arc;

use convoy_common::spec::Reproducibility;
use convoy_step::buckets::clip_ranges;
use convoy_step::runs::GradientStatus;
use convoy_step::scales::{Scales, magnitude};
use convoy_torch::{DeviceType, FixedSums, FlatBuffer, TorchError, set_gradient};
use tch::{Kind, Tensor};

use crate::model::NamedTensor;
use crate::reduction::Reduction;
use crate::state::FlatParameters;

pub(crate) use collector::GradientCollector;
use fixed::{Accumulator, FixedGradients};

/// How gradients are added up.
pub(crate) enum GradientSums {
    /// Floats, summed by autograd and the ring. The last bits depend on the group's members.
    Floats,
    /// Floats, summed on a GPU.
    DeviceFloats {
        collector: Arc<GradientCollector>,
        scales: Scales,
        /// Per parameter, the f32 bits of the largest magnitude in the local sum; all-reduced
        /// afterwards.
        measured: FlatBuffer,
    },
    /// Fixed-point integers, whose sum is independent of order.
    Integers(FixedGradients),
}

impl GradientSums {
    pub(crate) fn new(
        reproducibility: Reproducibility,
        data_shards: u32,
        named: &[NamedTensor],
        flat: &FlatParameters,
        device_type: DeviceType,
    ) -> Result<Self, TorchError> {
        let view = |(index, named): (usize, &NamedTensor)| {
            flat.view(&flat.gradients, index, &named.tensor.size())
        };
        let views: Vec<Tensor> = named.iter().enumerate().map(view).collect();
        let measured = FlatBuffer::zeros(named.len(), Kind::Int);
        let accumulator = match (reproducibility, device_type.is_gpu()) {
            (Reproducibility::Fast, false) => {
                for (named, view) in named.iter().zip(&views) {
                    set_gradient(&named.tensor, view)?;
                }
                return Ok(Self::Floats);
            }
            (Reproducibility::Fast, true) => {
                return Ok(Self::DeviceFloats {
                    collector: Arc::new(GradientCollector::new(named, &views, flat, None)?),
                    scales: Scales::new(data_shards),
                    measured,
                });
            }
            (Reproducibility::Bitwise, false) => {
                let parameters: Vec<_> = named.iter().map(|n| n.tensor.shallow_clone()).collect();
                Accumulator::PerParameter(FixedSums::attach(&parameters, &views, &flat.gradients)?)
            }
            (Reproducibility::Bitwise, true) => {
                let memory =
                    FlatBuffer::zeros_across(device_type, &flat.layout.pieces(), Kind::Int);
                let collector =
                    Arc::new(GradientCollector::new(named, &views, flat, Some(&memory))?);
                Accumulator::PerBucket { collector, memory }
            }
        };
        Ok(Self::Integers(FixedGradients::new(
            accumulator,
            measured,
            data_shards,
        )))
    }

    /// On a GPU, the collector that must accumulate each bucket before it is reduced.
    pub(crate) fn collector(&self) -> Option<&Arc<GradientCollector>> {
        match self {
            Self::DeviceFloats { collector, .. }
            | Self::Integers(FixedGradients {
                sums: Accumulator::PerBucket { collector, .. },
                ..
            }) => Some(collector),
            Self::Floats | Self::Integers(_) => None,
        }
    }

    /// One reduction per gradient bucket.
    pub(crate) fn bucket_reductions(&self, flat: &FlatParameters) -> Vec<Reduction> {
        let buckets = flat.layout.buckets.iter();
        buckets
            .map(|range| self.reduction(flat, range.clone()))
            .collect()
    }

    /// The reductions that replace the buckets on a GPU while the backbone is frozen.
    pub(crate) fn head_reductions(&self, flat: &FlatParameters) -> Vec<Reduction> {
        let head = self
            .collector()
            .map_or(0..0, |collector| collector.head_elements());
        let parts = clip_ranges(flat.gradients.ranges(), head);
        parts.map(|part| self.reduction(flat, part)).collect()
    }

    fn reduction(&self, flat: &FlatParameters, range: Range<usize>) -> Reduction {
        Reduction::sum(match self {
            Self::Floats | Self::DeviceFloats { .. } => flat.gradients.region(range),
            Self::Integers(fixed) => match &fixed.sums {
                Accumulator::PerParameter(_) => flat.gradients.integer_region(range),
                Accumulator::PerBucket { memory, .. } => memory.region(range),
            },
        })
    }

    /// The max-reduction of the gradient magnitudes, which are in host memory.
    pub(crate) fn magnitudes_reduction(&self) -> Option<Reduction> {
        match self {
            Self::Floats => None,
            Self::DeviceFloats { measured, .. }
            | Self::Integers(FixedGradients { measured, .. }) => {
                Some(Reduction::max(measured.region(0..measured.len())))
            }
        }
    }

    /// Whether this member's gradients are finite, or `None` if their magnitudes are not measured.
    /// Call it before the magnitudes are all-reduced.
    pub(crate) fn are_own_finite(&mut self) -> Option<bool> {
        let (Self::DeviceFloats { measured, .. } | Self::Integers(FixedGradients { measured, .. })) =
            self
        else {
            return None;
        };
        let is_finite = |bits: &i32| magnitude(*bits).is_finite();
        Some(measured.with_i32(|measured| measured.iter().all(is_finite)))
    }

    /// Stores the magnitudes that a GPU measured in this step; see
    /// [`GradientCollector::magnitudes`].
    pub(crate) fn set_magnitudes(&mut self, parameters: Vec<usize>, values: &[f32]) {
        let (Self::DeviceFloats { measured, .. } | Self::Integers(FixedGradients { measured, .. })) =
            self
        else {
            return;
        };
        measured.with_i32(|measured| {
            measured.fill(0);
            for (index, value) in parameters.into_iter().zip(values) {
                // The bits of non-negative floats sort like their values, with NaN above all.
                measured[index] = measured[index].max(value.abs().to_bits().cast_signed());
            }
        });
    }

    /// Resets the sums for a step whose gradients are multiplied by the loss scale `factor`.
    /// `is_retry` means that the step is being recomputed after an overflow.
    pub(crate) fn begin(
        &mut self,
        memory: &mut FlatBuffer,
        is_retry: bool,
        factor: f64,
        is_frozen: bool,
    ) {
        match self {
            Self::Floats => memory.clear(),
            Self::DeviceFloats { collector, .. } => collector.begin(&[], is_frozen),
            Self::Integers(fixed) => fixed.begin(is_retry, factor as f32, is_frozen),
        }
    }

    /// Cleans up after a failed step. An aborted collective may leave garbage in GPU memory,
    /// including the padding between parameters, which no later step overwrites.
    pub(crate) fn discard(&mut self, floats: &mut FlatBuffer) {
        match self {
            Self::DeviceFloats { .. } => floats.clear(),
            Self::Integers(FixedGradients {
                sums: Accumulator::PerBucket { memory, .. },
                ..
            }) => memory.clear(),
            Self::Floats | Self::Integers(_) => {}
        }
    }

    /// Adds a shard's gradients to the sums after its backward pass. Use it only for shards that
    /// are not accumulated bucket by bucket.
    pub(crate) fn accumulate_shard(&self, is_last: bool) {
        if let Some(collector) = self.collector() {
            collector.accumulate_all(is_last);
        }
    }

    /// Called after the backward pass of this worker's last shard.
    pub(crate) fn complete(&mut self) {
        match self {
            Self::Floats | Self::DeviceFloats { .. } => {}
            Self::Integers(fixed) => fixed.complete(),
        }
    }

    /// Returns an error that occurred in a backward hook, which could not return it itself.
    pub(crate) fn check(&self) -> Result<(), TorchError> {
        self.collector()
            .map_or(Ok(()), |collector| collector.check())
    }

    /// Checks the gradients after the all-reduce.
    pub(crate) fn status(&mut self, memory: &mut FlatBuffer) -> GradientStatus {
        let finite = match self {
            Self::Integers(fixed) => return fixed.status(),
            Self::DeviceFloats {
                scales, measured, ..
            } => measured.with_i32(|measured| scales.float_sums_are_finite(measured)),
            Self::Floats => memory.with_f32(|values| all_finite(values)),
        };
        if finite {
            GradientStatus::Valid
        } else {
            GradientStatus::NotFinite
        }
    }

    /// Converts valid, reduced sums to float gradients in place. `factor` is the one passed to
    /// `begin`.
    pub(crate) fn finalize(&mut self, factor: f64) -> Result<(), TorchError> {
        match self {
            Self::Floats | Self::DeviceFloats { .. } => Ok(()),
            Self::Integers(fixed) => fixed.finalize(factor as f32),
        }
    }

    /// Visits the raw bytes of the local sums, chunk by chunk, in the form in which they are
    /// reduced.
    pub(crate) fn read(&self, gradients: &FlatBuffer, mut visit: impl FnMut(&[u8])) {
        let collector = self.collector();
        let summed = collector.map_or(0..gradients.len(), |active| active.trained_elements());
        for range in clip_ranges(gradients.chunks(), summed) {
            match self {
                Self::Integers(FixedGradients {
                    sums: Accumulator::PerBucket { memory, .. },
                    ..
                }) => memory.read(range, |sums: &[i32]| visit(bytemuck::cast_slice(sums))),
                Self::Floats | Self::DeviceFloats { .. } | Self::Integers(_) => {
                    gradients.read(range, |sums: &[f32]| visit(bytemuck::cast_slice(sums)));
                }
            }
        }
    }
}

/// Checks whole blocks without branching, so that the loop vectorizes.
fn all_finite(values: &[f32]) -> bool {
    const BLOCK: usize = 4096;
    values.chunks(BLOCK).all(|block| {
        block
            .iter()
            .fold(true, |all, value| all & value.is_finite())
    })
}
