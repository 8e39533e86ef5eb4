//! Integer sums by Convoy's own GPU kernels: one launch for an addition, and one for the conversion
//! to floats. They run on the default stream, as all of a graph's step does.
#![expect(unsafe_code, reason = "the kernels take tensors as addresses")]

use std::ops::Range;

use convoy_kernels::gpu::{Addition, Dtype, Part, Stream, SumKernels};
use tch::{Device, Kind, Tensor};

use super::OPERATION;
use crate::TorchError;
use crate::device::{copy_async, pin};

pub(super) struct KernelSums {
    kernels: SumKernels,
    device: Device,
    /// Each parameter's view and sums, in memory that the shim keeps alive.
    parts: Vec<Part>,
    step: Option<Step>,
}

/// Each field has a value for each parameter.
struct Step {
    scales: Tensor,
    magnitudes: Tensor,
    has_sum: Vec<bool>,
}

impl KernelSums {
    /// `views` lie in `floats`, and their sums at the same offsets in `integers`.
    pub(super) fn new(
        kernels: SumKernels,
        views: &[Tensor],
        floats: &Tensor,
        integers: &Tensor,
    ) -> Self {
        let part = |view: &Tensor| Part {
            floats: address(view),
            dtype: Dtype::F32,
            // An empty view has no address.
            sums: address(integers) + address(view).saturating_sub(address(floats)),
            length: view.numel() as u64,
        };
        Self {
            kernels,
            device: floats.device(),
            parts: views.iter().map(part).collect(),
            step: None,
        }
    }

    pub(super) fn begin(&mut self, exponents: &[i32]) {
        // From its bits, since `powi` need not be exact.
        let power_of_two = |exponent: &i32| f32::from_bits((exponent + 127).cast_unsigned() << 23);
        let pinned = pin(&Vec::from_iter(exponents.iter().map(power_of_two)));
        let scales = Tensor::empty(pinned.size(), (Kind::Float, self.device));
        copy_async(&scales, &pinned);
        self.step = Some(Step {
            magnitudes: scales.zeros_like(),
            scales,
            has_sum: vec![false; exponents.len()],
        });
    }

    /// `gradients` has an entry for each of `parameters`: a vector in the order of its view.
    pub(super) fn add(
        &mut self,
        parameters: Range<usize>,
        gradients: &[Option<Tensor>],
    ) -> Result<(), TorchError> {
        let step = self.step.as_mut().ok_or_else(not_begun)?;
        let mut parts = self.parts[parameters.clone()].to_vec();
        for (part, gradient) in parts.iter_mut().zip(gradients) {
            part.floats = gradient.as_ref().map_or(0, address);
            part.dtype = gradient.as_ref().map_or(Ok(Dtype::F32), dtype)?;
        }
        let is_first = !step.has_sum[parameters.start];
        if step.has_sum[parameters.clone()].contains(&is_first) {
            return Err(error("a parameter was left out of an addition"));
        }
        step.has_sum[parameters.clone()].fill(true);
        let addition = Addition {
            scales: address_at(&step.scales, parameters.start),
            magnitudes: Some(address_at(&step.magnitudes, parameters.start)),
            limit: f32::INFINITY,
            is_first,
        };
        // SAFETY: autograd has checked each gradient's shape and device. libtorch reuses freed
        // memory only for later work on the same stream.
        unsafe {
            self.kernels
                .add_gradients(Stream::DEFAULT, &parts, addition)
        }
        .map_err(error)
    }

    /// Each parameter's largest magnitude so far.
    pub(super) fn magnitudes(&self) -> Option<Tensor> {
        Some(self.step.as_ref()?.magnitudes.shallow_clone())
    }

    pub(super) fn to_floats(&self, parameters: Range<usize>) -> Result<(), TorchError> {
        let step = self.step.as_ref().ok_or_else(not_begun)?;
        let divisors = address_at(&step.scales, parameters.start);
        let parts = &self.parts[parameters];
        // SAFETY: the views are f32, and the shim keeps their memory and that of the sums alive.
        unsafe { self.kernels.divide_sums(Stream::DEFAULT, parts, divisors) }.map_err(error)
    }
}

fn address(tensor: &Tensor) -> u64 {
    tensor.data_ptr().addr() as u64
}

fn address_at(vector: &Tensor, index: usize) -> u64 {
    address(vector) + (index * size_of::<f32>()) as u64
}

fn dtype(gradient: &Tensor) -> Result<Dtype, TorchError> {
    const DTYPES: [(Kind, Dtype); 4] = [
        (Kind::Float, Dtype::F32),
        (Kind::Half, Dtype::F16),
        (Kind::BFloat16, Dtype::Bf16),
        (Kind::Double, Dtype::F64),
    ];
    let kind = gradient.kind();
    let pair = DTYPES.iter().find(|(known, _)| *known == kind);
    pair.map(|(_, dtype)| *dtype)
        .ok_or_else(|| error(format!("a gradient has the type {kind:?}")))
}

fn not_begun() -> TorchError {
    error("the sums were never reset")
}

pub(super) fn error(cause: impl ToString) -> TorchError {
    TorchError {
        operation: OPERATION,
        message: cause.to_string(),
    }
}
