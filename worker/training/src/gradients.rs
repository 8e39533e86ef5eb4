//! From the gradients of shards to the one sum that the update takes.
//!
//! With `"bitwise"` they are added as integers of 32 bits, which gives the same sum in any order and sends no more bytes. A hook takes each gradient
//! where backward made it, in the place of autograd's own accumulation: one pass adds `round(g * 2^s)` and finds the largest magnitude. `s` follows
//! from the magnitudes of recent steps ([`crate::scales`]), which are part of the state. If one has outgrown its scale, all members compute the step
//! again with scales that fit; the first step of a job always needs it. With `"fast"` gradients stay floats.
//!
//! On a GPU the [`Collector`] takes both kinds from backward, and only those of the last layer while
//! the backbone is frozen. It measures floats too, so that the host need not wait for the device a
//! second time to learn whether their reduced sum is finite.

mod collector;
mod fixed;

use std::ops::Range;
use std::sync::Arc;

use convoy_common::spec::Reproducibility;
use convoy_torch::{DeviceType, FixedSums, FlatBuffer, TorchError, set_gradient};
use tch::{Kind, Tensor};

use crate::buckets::within;
use crate::model::NamedTensor;
use crate::reduce::Reduction;
use crate::scales::Scales;
use crate::state::FlatParameters;

pub(crate) use collector::Collector;
use fixed::{FixedGradients, Sums, magnitude};

/// How gradients are added up.
pub(crate) enum GradientSums {
    /// By autograd and the ring, as floats: the last bits depend on the members.
    Floats,
    /// The same on a GPU.
    DeviceFloats {
        collector: Arc<Collector>,
        scales: Scales,
        /// The bits of the largest magnitude in each parameter's own sum, then reduced.
        measured: FlatBuffer,
    },
    /// The same bits in any order.
    Integers(FixedGradients),
}

/// What the reduced magnitudes of a step say of its gradients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// They are what they should be.
    Good,
    /// Some are no numbers, or infinite.
    NotFinite,
    /// Some were beyond the limit: they must be computed again, with scales that fit them.
    Outgrown,
}

impl GradientSums {
    /// Gradients of these parameters, in a job of so many shards.
    pub(crate) fn new(
        reproducibility: Reproducibility,
        data_shards: u32,
        named: &[NamedTensor],
        flat: &FlatParameters,
        processor: DeviceType,
    ) -> Result<Self, TorchError> {
        let place = |(index, named): (usize, &NamedTensor)| {
            flat.view(&flat.gradients, index, &named.tensor.size())
        };
        let places: Vec<Tensor> = named.iter().enumerate().map(place).collect();
        let measured = FlatBuffer::zeros(named.len(), Kind::Int);
        let sums = match (reproducibility, processor.is_gpu()) {
            (Reproducibility::Fast, false) => {
                for (named, place) in named.iter().zip(&places) {
                    set_gradient(&named.tensor, place)?;
                }
                return Ok(Self::Floats);
            }
            (Reproducibility::Fast, true) => {
                return Ok(Self::DeviceFloats {
                    collector: Arc::new(Collector::new(named, &places, flat, None)?),
                    scales: Scales::new(data_shards),
                    measured,
                });
            }
            (Reproducibility::Bitwise, false) => {
                let parameters: Vec<_> = named.iter().map(|n| n.tensor.shallow_clone()).collect();
                Sums::AsTheyCome(FixedSums::attach(&parameters, &places, &flat.gradients)?)
            }
            (Reproducibility::Bitwise, true) => {
                let memory = FlatBuffer::zeros_across(processor, &flat.layout.pieces(), Kind::Int);
                let collector = Arc::new(Collector::new(named, &places, flat, Some(&memory))?);
                Sums::ByBucket { collector, memory }
            }
        };
        Ok(Self::Integers(FixedGradients::new(
            sums,
            measured,
            data_shards,
        )))
    }

    /// On a GPU, what has to take a bucket before it is reduced.
    pub(crate) fn collector(&self) -> Option<&Arc<Collector>> {
        match self {
            Self::DeviceFloats { collector, .. }
            | Self::Integers(FixedGradients {
                sums: Sums::ByBucket { collector, .. },
                ..
            }) => Some(collector),
            Self::Floats | Self::Integers(_) => None,
        }
    }

    /// The buckets of gradients as they are reduced.
    pub(crate) fn buckets(&self, flat: &FlatParameters) -> Vec<Reduction> {
        let buckets = flat.layout.buckets.iter();
        buckets
            .map(|range| self.reduction(flat, range.clone()))
            .collect()
    }

    /// What a GPU reduces instead while the backbone is frozen.
    pub(crate) fn head(&self, flat: &FlatParameters) -> Vec<Reduction> {
        let head = self
            .collector()
            .map_or(0..0, |collector| collector.head_elements());
        let parts = within(flat.gradients.ranges(), head);
        parts.map(|part| self.reduction(flat, part)).collect()
    }

    fn reduction(&self, flat: &FlatParameters, range: Range<usize>) -> Reduction {
        Reduction::sum(match self {
            Self::Floats | Self::DeviceFloats { .. } => flat.gradients.region(range),
            Self::Integers(fixed) => match &fixed.sums {
                Sums::AsTheyCome(_) => flat.gradients.integer_region(range),
                Sums::ByBucket { memory, .. } => memory.region(range),
            },
        })
    }

    /// What is reduced beside them, on the host.
    pub(crate) fn magnitudes(&self) -> Option<Reduction> {
        match self {
            Self::Floats => None,
            Self::DeviceFloats { measured, .. }
            | Self::Integers(FixedGradients { measured, .. }) => {
                Some(Reduction::max(measured.region(0..measured.len())))
            }
        }
    }

    /// Takes in what a GPU measured in this step: see [`Collector::magnitudes`].
    pub(crate) fn set_magnitudes(&mut self, parameters: Vec<usize>, values: &[f32]) {
        let (Self::DeviceFloats { measured, .. } | Self::Integers(FixedGradients { measured, .. })) =
            self
        else {
            return;
        };
        measured.with_i32(|measured| {
            measured.fill(0);
            for (index, value) in parameters.into_iter().zip(values) {
                // As integers they are in the order of the numbers, with NaN above them all.
                measured[index] = measured[index].max(value.abs().to_bits().cast_signed());
            }
        });
    }

    /// Begins the sums of a step, whose gradients are multiplied by `factor`; `again` if they outgrew their scales.
    pub(crate) fn begin(
        &mut self,
        memory: &mut FlatBuffer,
        again: bool,
        factor: f64,
        is_frozen: bool,
    ) {
        match self {
            Self::Floats => memory.clear(),
            Self::DeviceFloats { collector, .. } => collector.begin(&[], is_frozen),
            Self::Integers(fixed) => fixed.begin(again, factor as f32, is_frozen),
        }
    }

    /// After a step that failed. An aborted collective may leave any values in a GPU's memory, also
    /// between the parameters, where no later step writes.
    pub(crate) fn discard(&mut self, floats: &mut FlatBuffer) {
        match self {
            Self::DeviceFloats { .. } => floats.clear(),
            Self::Integers(FixedGradients {
                sums: Sums::ByBucket { memory, .. },
                ..
            }) => memory.clear(),
            Self::Floats | Self::Integers(_) => {}
        }
    }

    /// A shard whose buckets are not sent one by one is through backward: its gradients are part of
    /// the sums.
    pub(crate) fn take_shard(&self, is_last: bool) {
        if let Some(collector) = self.collector() {
            collector.take_all(is_last);
        }
    }

    /// The last own shard is through backward.
    pub(crate) fn complete(&mut self) {
        match self {
            Self::Floats | Self::DeviceFloats { .. } => {}
            Self::Integers(fixed) => fixed.complete(),
        }
    }

    /// What went wrong while backward ran, and could not be told there.
    pub(crate) fn check(&self) -> Result<(), TorchError> {
        self.collector()
            .map_or(Ok(()), |collector| collector.check())
    }

    /// What has been reduced.
    pub(crate) fn verdict(&mut self, memory: &mut FlatBuffer) -> Verdict {
        let finite = match self {
            Self::Integers(fixed) => return fixed.verdict(),
            // There are no more members than shards; twice the magnitude allows for rounding.
            Self::DeviceFloats {
                scales, measured, ..
            } => measured.with_i32(|measured| {
                let has_sum = |bits: &i32| scales.have_a_sum(2.0 * magnitude(*bits));
                measured.iter().all(has_sum)
            }),
            Self::Floats => memory.with_f32(|values| all_finite(values)),
        };
        if finite {
            Verdict::Good
        } else {
            Verdict::NotFinite
        }
    }

    /// Makes what was reduced, and is good, the gradients of the update, in place; `factor` as when it began.
    pub(crate) fn settle(&mut self, factor: f64) -> Result<(), TorchError> {
        match self {
            Self::Floats | Self::DeviceFloats { .. } => Ok(()),
            Self::Integers(fixed) => fixed.settle(factor as f32),
        }
    }

    /// The bytes of the own sums, as they are reduced, piece by piece.
    pub(crate) fn read(&self, gradients: &FlatBuffer, mut visit: impl FnMut(&[u8])) {
        let collector = self.collector();
        let summed = collector.map_or(0..gradients.len(), |own| own.trained_elements());
        for range in within(gradients.chunks(), summed) {
            match self {
                Self::Integers(FixedGradients {
                    sums: Sums::ByBucket { memory, .. },
                    ..
                }) => memory.read(range, |sums: &[i32]| visit(bytemuck::cast_slice(sums))),
                Self::Floats | Self::DeviceFloats { .. } | Self::Integers(_) => {
                    gradients.read(range, |sums: &[f32]| visit(bytemuck::cast_slice(sums)));
                }
            }
        }
    }
}

/// Looks at whole blocks without a branch in between, which compiles to vector instructions.
fn all_finite(values: &[f32]) -> bool {
    const BLOCK: usize = 4096;
    values.chunks(BLOCK).all(|block| {
        block
            .iter()
            .fold(true, |all, value| all & value.is_finite())
    })
}
