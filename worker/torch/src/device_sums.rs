//! Gradients as sums of integers on a GPU: the numbers of [`FixedSums`](crate::FixedSums), taken bucket by bucket from where autograd
//! leaves them.
#![expect(unsafe_code, reason = "FFI: tensors and lists cross as pointers")]

use std::fmt;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use tch::Tensor;
use torch_sys::C_tensor;

use crate::sys::{self, pointer};
use crate::{FlatBuffer, TorchError};

const OPERATION: &str = "sum gradients on a GPU";

/// The parts of flat memory that belong to some parameters that follow on each other.
#[derive(Clone, Debug)]
pub struct SumBucket {
    /// The first of them and the one after the last.
    pub parameters: Range<usize>,
    /// Their part of the gradients, and of the sums.
    pub range: Range<usize>,
}

/// Adds gradients up as integers, bucket by bucket.
pub struct DeviceSums {
    /// Backward takes buckets on a thread of its own; never two at once.
    raw: Mutex<Raw>,
    buckets: usize,
    parameters: usize,
}

struct Raw(*mut sys::DeviceSums);

// SAFETY: the pointer is this value's own, and used under its lock.
unsafe impl Send for Raw {}

impl DeviceSums {
    /// Takes gradients from `places`, the view of each parameter within `gradients`, into `sums` of i32, and the largest magnitude of each
    /// parameter's into `magnitudes` of i32. Keeps the memory of all.
    ///
    /// # Errors
    /// If libtorch fails.
    ///
    /// # Panics
    /// If a bucket reaches beyond the memory: an error of the caller.
    pub fn new(
        places: &[Tensor],
        buckets: &[SumBucket],
        (gradients, sums, magnitudes): (&FlatBuffer, &FlatBuffer, &FlatBuffer),
    ) -> Result<Self, TorchError> {
        let mut raw = std::ptr::null_mut();
        // SAFETY: writes one pointer.
        let status = unsafe { sys::convoy_device_sums_new(&raw mut raw) };
        sys::check(OPERATION, status)?;
        let made = Self {
            raw: Mutex::new(Raw(raw)),
            buckets: buckets.len(),
            parameters: places.len(),
        };
        let part = |memory: &FlatBuffer, range: &Range<usize>| {
            let length = i64::try_from(range.len()).unwrap_or(i64::MAX);
            memory.view(range.start, &[length], &[1])
        };
        for SumBucket { parameters, range } in buckets {
            let own = &places[parameters.clone()];
            let list: Vec<*mut C_tensor> = own.iter().map(pointer).collect();
            let (flat, into) = (part(gradients, range), part(sums, range));
            let found = part(magnitudes, parameters);
            // SAFETY: `list` has as many tensors as is said; all live through the call, which copies their handles.
            let status = unsafe {
                sys::convoy_device_sums_add_bucket(
                    raw,
                    list.as_ptr(),
                    list.len(),
                    pointer(&flat),
                    pointer(&into),
                    pointer(&found),
                )
            };
            sys::check(OPERATION, status)?;
        }
        Ok(made)
    }

    /// As [`FixedSums::begin`](crate::FixedSums::begin); sums and magnitudes are the caller's to clear.
    ///
    /// # Panics
    /// If there are not as many exponents as parameters: an error of the caller.
    pub fn begin(&self, exponents: &[i32], limit: f32) {
        assert_eq!(exponents.len(), self.parameters, "exponents of parameters");
        // SAFETY: as many exponents as parameters, checked above.
        self.with(|raw| unsafe { sys::convoy_device_sums_begin(raw, exponents.as_ptr(), limit) });
    }

    /// Adds the gradients of a bucket to its sums. They begin anew with the next backward.
    ///
    /// # Errors
    /// If libtorch fails.
    ///
    /// # Panics
    /// If there is no such bucket: an error of the caller.
    pub fn take(&self, bucket: usize) -> Result<(), TorchError> {
        assert!(bucket < self.buckets, "bucket {bucket} of {}", self.buckets);
        // SAFETY: the bucket exists, checked above.
        let status = self.with(|raw| unsafe { sys::convoy_device_sums_take(raw, bucket) });
        sys::check(OPERATION, status)
    }

    /// As [`FixedSums::to_floats`](crate::FixedSums::to_floats), into the gradients.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn to_floats(&self) -> Result<(), TorchError> {
        // SAFETY: the pointer is ours.
        let status = self.with(|raw| unsafe { sys::convoy_device_sums_to_floats(raw) });
        sys::check("make gradients of sums", status)
    }

    fn with<R>(&self, act: impl FnOnce(*mut sys::DeviceSums) -> R) -> R {
        act(self.raw.lock().unwrap_or_else(PoisonError::into_inner).0)
    }
}

impl Drop for DeviceSums {
    fn drop(&mut self) {
        // SAFETY: the pointer came from `convoy_device_sums_new` and is freed once.
        self.with(|raw| unsafe { sys::convoy_device_sums_free(raw) });
    }
}

impl fmt::Debug for DeviceSums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DeviceSums of {} parameters", self.parameters)
    }
}

#[cfg(test)]
mod tests {
    use convoy_gpu_stand_in::rerun_with_gpu;

    use tch::{Device, Kind};

    use super::*;
    use crate::{FixedSums, Processor};

    const LENGTHS: [usize; 3] = [5, 1_003, 64];
    const LIMIT: f32 = 1_000_000.0;

    /// Of all sizes and signs, halves among them, and what is clamped.
    fn gradient(parameter: usize, shard: usize) -> Vec<f32> {
        let value = |index: usize| {
            let mixed = (index * 31 + parameter * 7 + shard * 3 + 1).wrapping_mul(2_654_435_761);
            ((mixed >> 16 & 0xffff) as f32 - 32_768.0) / 64.0 * [1.0, 1e-3, 300.0][index % 3]
        };
        (0..LENGTHS[parameter]).map(value).collect()
    }

    /// The same gradients by way of `FixedSums`: sums, magnitudes, and what becomes of them.
    fn expected(exponents: &[i32]) -> (Vec<i32>, Vec<i32>, Vec<f32>) {
        let mut memory = FlatBuffer::zeros(LENGTHS.iter().sum(), Kind::Float);
        let places = places(&memory);
        let options = (Kind::Float, Device::Cpu);
        let parameters =
            LENGTHS.map(|length| Tensor::zeros([length as i64], options).set_requires_grad(true));
        let mut sums = FixedSums::attach(&parameters, &places, &memory).unwrap();
        sums.begin(exponents, LIMIT);
        for shard in 0..2 {
            for (index, parameter) in parameters.iter().enumerate() {
                let gradient = Tensor::from_slice(&gradient(index, shard));
                (parameter * gradient).sum(Kind::Float).backward();
            }
        }
        let bits = |values: &mut [f32]| values.iter().map(|v| v.to_bits().cast_signed()).collect();
        let integers = memory.with_f32(bits);
        let mut magnitudes = vec![0; LENGTHS.len()];
        sums.magnitudes(&mut magnitudes);
        sums.to_floats().unwrap();
        (
            integers,
            magnitudes,
            memory.with_f32(|floats| floats.to_vec()),
        )
    }

    fn places(memory: &FlatBuffer) -> Vec<Tensor> {
        let mut end = 0;
        let place = |length: usize| {
            end += length;
            memory.view(end - length, &[length as i64], &[1])
        };
        LENGTHS.map(place).into()
    }

    #[test]
    fn numbers_are_those_of_gradients_that_are_taken_one_by_one() {
        if rerun_with_gpu() {
            return;
        }
        let exponents = [12, 4, -3];
        let (integers, magnitudes, floats) = expected(&exponents);
        let memory = |kind| {
            let elements = LENGTHS.iter().sum();
            FlatBuffer::zeros_on(Processor::Gpu, elements, kind)
        };
        let (gradients, sums) = (memory(Kind::Float), memory(Kind::Int));
        let measured = FlatBuffer::zeros_on(Processor::Gpu, 3, Kind::Int);
        let places = places(&gradients);
        let buckets = [(1..3, 5..1_072), (0..1, 0..5)]
            .map(|(parameters, range)| SumBucket { parameters, range });
        let memories = (&gradients, &sums, &measured);
        let taken = DeviceSums::new(&places, &buckets, memories).unwrap();
        taken.begin(&exponents, LIMIT);
        for shard in 0..2 {
            for (index, place) in places.iter().enumerate() {
                let found = Tensor::from_slice(&gradient(index, shard)).to(place.device());
                let _ = place.shallow_clone().f_add_(&found).unwrap();
            }
            (0..2).for_each(|bucket| taken.take(bucket).unwrap());
        }
        sums.read(0..sums.len(), |found: &[i32]| assert_eq!(found, integers));
        measured.read(0..3, |found: &[i32]| assert_eq!(found, magnitudes));
        taken.to_floats().unwrap();
        gradients.read(0..gradients.len(), |found: &[f32]| {
            assert_eq!(found, floats)
        });
    }

    #[test]
    fn what_is_not_finite_is_above_all_magnitudes() {
        if rerun_with_gpu() {
            return;
        }
        for value in [f32::NAN, -f32::NAN, f32::NEG_INFINITY] {
            let mut gradients = FlatBuffer::zeros_on(Processor::Gpu, 4, Kind::Float);
            gradients.write(0..4, |values: &mut [f32]| {
                values.copy_from_slice(&[1.0, value, 0.0, 2.0])
            });
            let sums = FlatBuffer::zeros_on(Processor::Gpu, 4, Kind::Int);
            let measured = FlatBuffer::zeros_on(Processor::Gpu, 1, Kind::Int);
            let places = [gradients.view(0, &[4], &[1])];
            let bucket = SumBucket {
                parameters: 0..1,
                range: 0..4,
            };
            let taken = DeviceSums::new(&places, &[bucket], (&gradients, &sums, &measured));
            taken.unwrap().take(0).unwrap();
            let infinite = f32::INFINITY.to_bits().cast_signed();
            measured.read(0..1, |found: &[i32]| {
                assert!(found[0] >= infinite, "{value}")
            });
        }
    }
}
