//! Sums model buffers (such as BatchNorm statistics) over a step's data shards, in fixed point on a
//! GPU. The results are bitwise equal to those of the host code in the parent module.
//!
//! Each value is rounded to an integer multiple of its *quantum* (quantisation step), so that sums
//! are exact in any order. The quantum follows the value's magnitude at the start of the step: it
//! is 2^-40 for magnitudes below 2, 2^-39 below 4, and so on.

use convoy_step::scales::power_of_two;
use convoy_torch::{DeviceType, upload};
use tch::{Kind, TchError, Tensor};

use super::{FRACTION_BITS, MAX_SUM};

/// The exponent mask of an f32. Masking a value gives the largest power of two not above its
/// absolute value.
const EXPONENT_MASK: i64 = 0x7f80_0000;

/// The quanta of the current step. The sum itself is in a tensor that the caller owns.
pub(super) struct DeviceBufferSum {
    /// The quantum of magnitudes below 2. It is an f64 tensor, so that the quanta are f64 too.
    smallest_quantum: Tensor,
    /// The quantum of each value; `None` before the first shard of a step.
    quanta: Option<Tensor>,
}

impl DeviceBufferSum {
    pub(super) fn new(device_type: DeviceType) -> Self {
        Self {
            smallest_quantum: upload(device_type, &[power_of_two(-FRACTION_BITS)]),
            quanta: None,
        }
    }

    /// Starts a new sum: the next `add` overwrites the old one.
    pub(super) fn begin(&mut self) {
        self.quanta = None;
    }

    /// Adds `weight` times the current values (`live`) to `sum`. The first shard of a step
    /// overwrites `sum` instead, and derives the quanta from `start`, the values when the step
    /// began.
    pub(super) fn add(
        &mut self,
        start: &Tensor,
        live: &Tensor,
        sum: &Tensor,
        weight: f64,
    ) -> Result<(), TchError> {
        let is_first_shard = self.quanta.is_none();
        let quanta = match self.quanta.take() {
            Some(quanta) => quanta,
            None => self.quanta_for(start)?,
        };
        let quanta: &Tensor = self.quanta.insert(quanta);
        let limit = weight * MAX_SUM;
        let rounded = live
            .f_div(quanta)?
            .f_mul_scalar_(weight)?
            .f_clamp_(-limit, limit)?
            .f_round_()?;
        let mut sum = sum.shallow_clone();
        if is_first_shard {
            return sum.f_copy_(&rounded);
        }
        sum.f_add_(&rounded.f_to_kind(Kind::Int64)?).map(drop)
    }

    /// Rounds each magnitude down to a power of two, at least 1, and multiplies it by the smallest
    /// quantum. This is the reciprocal of the host's `fixed_point_scale`.
    fn quanta_for(&self, start: &Tensor) -> Result<Tensor, TchError> {
        start
            .f_view_dtype(Kind::Int)?
            .f_bitwise_and(EXPONENT_MASK)?
            .f_view_dtype(Kind::Float)?
            .f_mul(&self.smallest_quantum)?
            .f_clamp_min_(power_of_two(-FRACTION_BITS))
    }

    /// Converts `sum` to floats and writes them to `live`.
    pub(super) fn write_values(&self, sum: &Tensor, live: &Tensor) -> Result<(), TchError> {
        let Some(quanta) = &self.quanta else {
            return Ok(());
        };
        // `live = sum * quanta`: the first argument of an `_out` function receives the result.
        sum.f_mul_out(live, quanta).map(drop)
    }
}
