//! The functions with which a script *with ranks* averages a bucket of gradients on a CPU. Each
//! call handles all parameters of the bucket, since a call for each would cost more than its work.
//!
//! `offsets` says where each parameter starts in `sums`, which holds them in reverse order. A
//! gradient of `None` is absent.

use convoy_kernels::cpu::{self, Rounding};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::tensor::TensorMemory;

pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(add_gradients, module)?)?;
    module.add_function(wrap_pyfunction!(magnitudes, module)?)?;
    module.add_function(wrap_pyfunction!(write_means, module)?)
}

/// The largest absolute value of each float32 tensor, or infinity if it contains a NaN.
#[pyfunction]
fn magnitudes(tensors: Vec<TensorMemory>) -> Vec<f32> {
    let magnitude = |tensor: &TensorMemory| cpu::magnitude(tensor.values());
    tensors.iter().map(magnitude).collect()
}

/// Adds the gradients to `sums`, or overwrites those if `is_first`. With `rounding`, which is each
/// parameter's scale and the limit, the sums are integers.
#[pyfunction]
fn add_gradients(
    gradients: Vec<Option<TensorMemory>>,
    mut sums: TensorMemory,
    offsets: Vec<usize>,
    rounding: Option<(Vec<f32>, f32)>,
    is_first: bool,
) -> PyResult<()> {
    let sums: &mut [i32] = sums.values_mut();
    for (index, gradient) in gradients.iter().enumerate() {
        let previous = index.checked_sub(1);
        let end = previous.map_or(sums.len(), |previous| offsets[previous]);
        let part = &mut sums[offsets[index]..end];
        let Some(gradient) = gradient else {
            if is_first {
                part.fill(0);
            }
            continue;
        };
        let values: &[f32] = gradient.values();
        let part = part.get_mut(..values.len()).ok_or_else(too_large)?;
        let rounding = rounding.as_ref().map(|(scales, limit)| Rounding {
            scale: scales[index],
            limit: *limit,
        });
        cpu::add_gradient(values, part, rounding, is_first);
    }
    Ok(())
}

/// Overwrites each gradient with its sum, divided by its divisor.
#[pyfunction]
fn write_means(
    mut gradients: Vec<Option<TensorMemory>>,
    sums: TensorMemory,
    offsets: Vec<usize>,
    divisors: Vec<f64>,
    are_integers: bool,
) -> PyResult<()> {
    let sums: &[i32] = sums.values();
    for (index, gradient) in gradients.iter_mut().enumerate() {
        let Some(gradient) = gradient else {
            continue;
        };
        let means: &mut [f32] = gradient.values_mut();
        let part = sums[offsets[index]..].get(..means.len());
        let part = part.ok_or_else(too_large)?;
        if are_integers {
            cpu::scale_integers(part, (1.0 / divisors[index]) as f32, means);
        } else {
            cpu::divide_floats(part, divisors[index] as f32, means);
        }
    }
    Ok(())
}

fn too_large() -> PyErr {
    PyValueError::new_err("a gradient is larger than its parameter")
}
