//! Convoy's own GPU kernels, for `convoy_worker/tensors/gpu_sums.py`. It passes addresses, since
//! asking each tensor for its own would take longer than the kernel.
#![expect(unsafe_code, reason = "a tensor's memory is known only by its address")]

use convoy_kernels::gpu::{Addition, Dtype, KernelError, Part, Stream, SumKernels};
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;

pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<GpuKernels>()?;
    module.add_function(wrap_pyfunction!(gpu_kernels, module)?)
}

/// `None` unless they are switched on.
#[pyfunction]
fn gpu_kernels(py: Python<'_>, ordinal: usize) -> PyResult<Option<GpuKernels>> {
    let kernels = py.detach(|| SumKernels::load_if_switched_on(ordinal));
    Ok(kernels.map_err(runtime_error)?.map(GpuKernels))
}

#[pyclass(frozen)]
struct GpuKernels(SumKernels);

/// The fields of a [`Part`], with torch's name for the type.
type PartFields = (u64, String, u64, u64);

#[pymethods]
impl GpuKernels {
    fn add_gradients(
        &self,
        py: Python<'_>,
        stream: usize,
        parts: Vec<PartFields>,
        rounding: (u64, f32),
        magnitudes: Option<u64>,
        is_first: bool,
    ) -> PyResult<()> {
        let parts = parse_parts(parts)?;
        let (scales, limit) = rounding;
        let addition = Addition {
            scales,
            magnitudes,
            limit,
            is_first,
        };
        // SAFETY: `GpuSums` has checked the device, shape and layout of each tensor, and passes the
        // stream on which torch would use them.
        py.detach(|| unsafe { self.0.add_gradients(Stream(stream), &parts, addition) })
            .map_err(runtime_error)
    }

    fn divide_sums(
        &self,
        py: Python<'_>,
        stream: usize,
        parts: Vec<PartFields>,
        divisors: u64,
    ) -> PyResult<()> {
        let parts = parse_parts(parts)?;
        // SAFETY: as in `add_gradients`.
        py.detach(|| unsafe { self.0.divide_sums(Stream(stream), &parts, divisors) })
            .map_err(runtime_error)
    }
}

fn parse_parts(parts: Vec<PartFields>) -> PyResult<Vec<Part>> {
    let parse = |(floats, name, sums, length): PartFields| {
        let dtype = match name.as_str() {
            "torch.float32" => Dtype::F32,
            "torch.float16" => Dtype::F16,
            "torch.bfloat16" => Dtype::Bf16,
            "torch.float64" => Dtype::F64,
            _ => return Err(PyValueError::new_err(format!("cannot sum {name}"))),
        };
        Ok(Part {
            floats,
            dtype,
            sums,
            length,
        })
    };
    parts.into_iter().map(parse).collect()
}

fn runtime_error(error: KernelError) -> PyErr {
    PyRuntimeError::new_err(error.to_string())
}
