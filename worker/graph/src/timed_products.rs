//! Times products of f32 matrices, by which `convoy bench nodes` compares the speed of devices.

use std::time::{Duration, Instant};

use convoy_engine::EngineError;
use convoy_torch::DeviceType;
use tch::{Device, Kind, Tensor};

/// The matrices fit a core's own caches, so that other cores affect the result little.
const CPU_SIDE: i64 = 256;
/// One product occupies all multiprocessors of a large GPU.
const GPU_SIDE: i64 = 2_048;
/// Products between two waits for the device, so that a GPU is rarely idle.
const QUEUED_PRODUCTS: u32 = 4;

/// Multiplies matrices for at least `duration`, and returns the GFLOP/s.
pub(crate) fn measure_gflops(
    device_type: DeviceType,
    duration: Duration,
) -> Result<f64, EngineError> {
    let side = match device_type {
        DeviceType::Cpu => CPU_SIDE,
        DeviceType::Gpu => GPU_SIDE,
    };
    // Constant values would need less power, and so hide a device that overheats.
    let matrix = Tensor::f_rand([side, side], (Kind::Float, Device::Cpu))
        .and_then(|matrix| matrix.f_to_device(device_type.device()))
        .map_err(EngineError::fatal)?;
    let multiply = |count: u32| -> Result<(), EngineError> {
        for _ in 0..count {
            drop(matrix.f_mm(&matrix).map_err(EngineError::fatal)?);
        }
        device_type.synchronize(1).map_err(EngineError::fatal)
    };
    // The first product loads the kernel.
    multiply(1)?;
    let start = Instant::now();
    let mut products = 0;
    while products == 0 || start.elapsed() < duration {
        multiply(QUEUED_PRODUCTS)?;
        products += QUEUED_PRODUCTS;
    }
    let operations = 2.0 * (side as f64).powi(3) * f64::from(products);
    Ok(operations / start.elapsed().as_secs_f64() / 1e9)
}
