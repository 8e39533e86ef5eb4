//! The sum of buffers by libtorch's operations, with the bits that the host computes.

use convoy_torch::{DeviceType, upload};
use tch::{Kind, TchError, Tensor};

use super::{FRACTION_BITS, LARGEST_SUM};
use crate::scales::power_of_two;

/// Of an f32. Alone they are the largest power of two that is not above its absolute value.
const EXPONENT_BITS: i64 = 0x7f80_0000;

/// The sum of one step.
pub(super) struct DeviceSum {
    /// The unit of values below 2, in f64.
    smallest_unit: Tensor,
    /// What 1 stands for in each sum; none before the first shard.
    units: Option<Tensor>,
}

impl DeviceSum {
    pub(super) fn new(processor: DeviceType) -> Self {
        Self {
            smallest_unit: upload(processor, &[power_of_two(-FRACTION_BITS)]),
            units: None,
        }
    }

    pub(super) fn begin(&mut self) {
        self.units = None;
    }

    /// Adds `share` of `live` to `sum`, which the first shard of a step overwrites.
    pub(super) fn add(
        &mut self,
        [start, live, sum]: [&Tensor; 3],
        share: f64,
    ) -> Result<(), TchError> {
        let is_first = self.units.is_none();
        let units = match self.units.take() {
            Some(units) => units,
            None => start
                .f_view_dtype(Kind::Int)?
                .f_bitwise_and(EXPONENT_BITS)?
                .f_view_dtype(Kind::Float)?
                .f_mul(&self.smallest_unit)?
                .f_clamp_min_(power_of_two(-FRACTION_BITS))?,
        };
        let most = share * LARGEST_SUM;
        let rounded = live
            .f_div(self.units.insert(units))?
            .f_mul_scalar_(share)?
            .f_clamp_(-most, most)?
            .f_round_()?;
        let mut sum = sum.shallow_clone();
        if is_first {
            return sum.f_copy_(&rounded);
        }
        sum.f_add_(&rounded.f_to_kind(Kind::Int64)?).map(drop)
    }

    /// Writes the values that `sum` stands for to `live`.
    pub(super) fn adopt(&self, sum: &Tensor, live: &Tensor) -> Result<(), TchError> {
        let units = self.units.as_ref();
        units.map_or(Ok(()), |units| sum.f_mul_out(live, units).map(drop))
    }
}
