//! The Rust functions that the Python package `convoy_worker` imports as `convoy_native`.
//! `convoy_native.pyi` declares their types.

use convoy_common::diagnostic::Code;
use convoy_common::hangs::Work;
use convoy_kernels::cpu::{self, Rounding};
use convoy_kernels::hash::Hasher;
use convoy_process::Signal;
use convoy_step::buckets::{BucketLayout, GPU_BUCKET_ELEMENTS, RING_BUCKET_ELEMENTS};
use convoy_step::{activity, pauses};
use pyo3::exceptions::{PyOSError, PyValueError};
use pyo3::prelude::*;

use crate::exchange::Exchange;
use crate::gpu_kernels;
use crate::host_buckets;
use crate::interface::python_names;
use crate::link::{GroupBroken, Link};
use crate::reader_batches::ReaderBatch;
use crate::stacks::StackChannel;
use crate::tensor::TensorMemory;

pub(crate) fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("GroupBroken", module.py().get_type::<GroupBroken>())?;
    gpu_kernels::register(module)?;
    host_buckets::register(module)?;
    module.add_class::<Exchange>()?;
    module.add_class::<Link>()?;
    module.add_class::<ReaderBatch>()?;
    module.add_class::<StackChannel>()?;
    module.add_function(wrap_pyfunction!(add_gradient, module)?)?;
    module.add_function(wrap_pyfunction!(bucket_layout, module)?)?;
    module.add_function(wrap_pyfunction!(diagnostic_codes, module)?)?;
    module.add_function(wrap_pyfunction!(die_with_parent, module)?)?;
    module.add_function(wrap_pyfunction!(digest, module)?)?;
    module.add_function(wrap_pyfunction!(encode_png, module)?)?;
    module.add_function(wrap_pyfunction!(list_samples, module)?)?;
    module.add_function(wrap_pyfunction!(python_names, module)?)?;
    module.add_function(wrap_pyfunction!(set_activity, module)?)?;
    module.add_function(wrap_pyfunction!(set_compiling, module)?)?;
    module.add_function(wrap_pyfunction!(set_validating, module)?)?;
    module.add_function(wrap_pyfunction!(set_waiting_for_batch, module)?)?;
    module.add_function(wrap_pyfunction!(redirect_library, module)?)?;
    module.add_function(wrap_pyfunction!(crate::standby::wait_until_worker, module)?)?;
    module.add_function(wrap_pyfunction!(to_bytes, module)?)?;
    module.add_function(wrap_pyfunction!(to_floats, module)?)
}

/// See [`cpu::add_gradient`]; `rounding` is `(scale, limit)`.
#[pyfunction]
fn add_gradient(
    gradient: TensorMemory,
    mut sums: TensorMemory,
    rounding: Option<(f32, f32)>,
    is_first: bool,
) -> f32 {
    let rounding = rounding.map(|(scale, limit)| Rounding { scale, limit });
    cpu::add_gradient(gradient.values(), sums.values_mut(), rounding, is_first)
}

#[pyfunction]
fn to_floats(mut sums: TensorMemory, factor: f32) {
    cpu::to_floats(sums.values_mut(), factor);
}

/// Groups parameters into buckets, which are all-reduced as a unit. Returns each parameter's
/// offset, each parameter's bucket, and each bucket's length. `groups` gives each parameter a
/// number from 0; parameters with different numbers never share a bucket.
#[pyfunction]
fn bucket_layout(
    sizes: Vec<usize>,
    groups: Vec<usize>,
    on_gpu: bool,
) -> (Vec<usize>, Vec<usize>, Vec<usize>) {
    let bucket_elements = if on_gpu {
        GPU_BUCKET_ELEMENTS
    } else {
        RING_BUCKET_ELEMENTS
    };
    let layout = BucketLayout::new(&sizes, &groups, bucket_elements);
    let lengths = layout.buckets.iter().map(|bucket| bucket.len()).collect();
    (layout.offsets, layout.bucket_of, lengths)
}

#[pyfunction]
fn diagnostic_codes() -> Vec<&'static str> {
    Vec::from_iter(Code::ALL.iter().map(|(name, _)| *name))
}

/// Hashes the bytes of the tensors that an iterator yields, one at a time.
#[pyfunction]
fn digest(tensors: &Bound<'_, PyAny>) -> PyResult<String> {
    let mut hasher = Hasher::default();
    for tensor in tensors.try_iter()? {
        hasher.write(tensor?.extract::<TensorMemory>()?.values());
    }
    Ok(format!("{:032x}", hasher.finish()))
}

/// `pixels` has the red, green and blue bytes of each pixel, row by row.
#[pyfunction]
fn encode_png(pixels: TensorMemory, width: u32, height: u32) -> PyResult<Vec<u8>> {
    let mut file = Vec::new();
    let mut encoder = png::Encoder::new(&mut file, width, height);
    encoder.set_color(png::ColorType::Rgb);
    encoder.set_compression(png::Compression::Fast);
    let written = encoder.write_header().and_then(|mut writer| {
        writer.write_image_data(pixels.values())?;
        writer.finish()
    });
    written.map_err(|error| PyValueError::new_err(error.to_string()))?;
    Ok(file)
}

/// The shared library that is built from `redirect/redirect.c`.
#[pyfunction]
fn redirect_library() -> &'static [u8] {
    include_bytes!(concat!(env!("OUT_DIR"), "/redirect.so"))
}

#[pyfunction]
fn to_bytes(tensor: TensorMemory) -> Vec<u8> {
    tensor.values().to_vec()
}

#[pyfunction]
fn die_with_parent(parent: u32) -> PyResult<()> {
    convoy_process::die_with_parent(parent, Signal::KILL)
        .map_err(|error| PyOSError::new_err(error.to_string()))
}

/// See [`activity::replace`].
#[pyfunction]
fn set_activity(text: String) -> String {
    activity::replace(text.into()).into_owned()
}

#[pyfunction]
fn set_compiling(is_compiling: bool) {
    pauses::set_compiling(is_compiling);
}

#[pyfunction]
fn set_validating() {
    let (work, _) = pauses::current();
    if work != Work::Profiling {
        pauses::set_work(Work::Evaluation);
    }
}

#[pyfunction]
fn set_waiting_for_batch(is_waiting: bool) {
    pauses::set_waiting_for_batch(is_waiting);
}

#[pyfunction]
fn list_samples(is_training: bool, indexes: Vec<u64>) -> String {
    activity::list_samples(is_training, &indexes)
}
