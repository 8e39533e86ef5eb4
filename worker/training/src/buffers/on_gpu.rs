//! Sums model buffers (such as BatchNorm statistics) over a step's data shards, in fixed point on a
//! GPU. The results are bitwise equal to those of the host code in the parent module.
//!
//! A value is stored as a whole number of *units*. Its unit depends on its size when the step
//! began.

use convoy_torch::{DeviceType, upload};
use tch::{Kind, TchError, Tensor};

use super::{FRACTION_BITS, MAX_SUM};
use crate::scales::power_of_two;

/// The exponent mask of an f32. Masking a value gives the largest power of two not above its
/// absolute value.
const EXPONENT_MASK: i64 = 0x7f80_0000;

/// The fixed-point scales of the current step.
pub(super) struct DeviceBufferSum {
    /// The unit of values below 2, in f64.
    smallest_unit: Tensor,
    /// The float value of one integer unit, per element; `None` before the first shard.
    units: Option<Tensor>,
}

impl DeviceBufferSum {
    pub(super) fn new(device_type: DeviceType) -> Self {
        Self {
            smallest_unit: upload(device_type, &[power_of_two(-FRACTION_BITS)]),
            units: None,
        }
    }

    pub(super) fn begin(&mut self) {
        self.units = None;
    }

    /// Adds `share` times the current values (`live`) to `sum`. The first shard of a step
    /// overwrites `sum` instead, and derives the units from `start`, the values when the step
    /// began.
    pub(super) fn add(
        &mut self,
        [start, live, sum]: [&Tensor; 3],
        share: f64,
    ) -> Result<(), TchError> {
        let is_first = self.units.is_none();
        let units = match self.units.take() {
            Some(units) => units,
            // The inverse of `fixed_point_scale`: the power of two below `start`, times 2^-40.
            None => start
                .f_view_dtype(Kind::Int)?
                .f_bitwise_and(EXPONENT_MASK)?
                .f_view_dtype(Kind::Float)?
                .f_mul(&self.smallest_unit)?
                .f_clamp_min_(power_of_two(-FRACTION_BITS))?,
        };
        let limit = share * MAX_SUM;
        let rounded = live
            .f_div(self.units.insert(units))?
            .f_mul_scalar_(share)?
            .f_clamp_(-limit, limit)?
            .f_round_()?;
        let mut sum = sum.shallow_clone();
        if is_first {
            return sum.f_copy_(&rounded);
        }
        sum.f_add_(&rounded.f_to_kind(Kind::Int64)?).map(drop)
    }

    /// Converts `sum` to floats and writes them to `live`.
    pub(super) fn write_values(&self, sum: &Tensor, live: &Tensor) -> Result<(), TchError> {
        let units = self.units.as_ref();
        units.map_or(Ok(()), |units| sum.f_mul_out(live, units).map(drop))
    }
}
