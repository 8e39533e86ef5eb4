//! Loads the kernels of a CUDA source on a GPU, and launches them through the driver.
#![expect(unsafe_code, reason = "FFI: the driver")]

use std::collections::BTreeMap;
use std::ffi::{CStr, c_void};
use std::sync::{Mutex, PoisonError};

use cudarc::driver::{DriverError, result, sys};

use super::nvrtc::Nvrtc;
use super::{KernelError, Stream, THREADS};

/// CUDA source with `N` kernels. They stay loaded until the process ends.
pub(super) struct Source<const N: usize> {
    pub(super) text: &'static str,
    pub(super) names: [&'static CStr; N],
    /// By the ordinal of the GPU.
    loaded: Mutex<BTreeMap<usize, [Kernel; N]>>,
}

impl<const N: usize> Source<N> {
    pub(super) const fn new(text: &'static str, names: [&'static CStr; N]) -> Self {
        Self {
            text,
            names,
            loaded: Mutex::new(BTreeMap::new()),
        }
    }

    /// Returns the kernels in the order of their names. The first call for a GPU compiles them.
    pub(super) fn load(&self, ordinal: usize) -> Result<[Kernel; N], KernelError> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(kernels) = loaded.get(&ordinal) {
            return Ok(*kernels);
        }
        let (device, architecture) = find_device(ordinal).map_err(driver_error("load"))?;
        let cubin = Nvrtc::beside_loaded_libtorch()?.compile(self.text, architecture)?;
        let kernels = self.load_cubin(device, &cubin);
        let kernels = kernels.map_err(driver_error("load"))?;
        tracing::info!(ordinal, architecture, names = ?self.names, "loaded Convoy's GPU kernels");
        loaded.insert(ordinal, kernels);
        Ok(kernels)
    }

    fn load_cubin(&self, device: sys::CUdevice, cubin: &[u8]) -> Result<[Kernel; N], DriverError> {
        // SAFETY: `device` comes from the driver. libtorch uses the same context, which is never
        // released.
        let context = unsafe { result::primary_ctx::retain(device) }?;
        in_context(context, || {
            // SAFETY: the image comes from NVRTC.
            let module = unsafe { result::module::load_data(cubin.as_ptr().cast()) }?;
            let mut functions = [std::ptr::null_mut(); N];
            for (function, name) in functions.iter_mut().zip(self.names) {
                // SAFETY: the module is never unloaded.
                *function = unsafe { result::module::get_function(module, name.into()) }?;
            }
            Ok(functions.map(|function| Kernel { context, function }))
        })
    }
}

/// A kernel on one GPU.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kernel {
    context: sys::CUcontext,
    function: sys::CUfunction,
}

// SAFETY: the driver lets any thread use a context and its functions, also several at once.
unsafe impl Send for Kernel {}
// SAFETY: as for `Send`.
unsafe impl Sync for Kernel {}

impl Kernel {
    /// # Safety
    /// `arguments` must point to the arguments of this kernel, and the memory that they name must
    /// stay valid until `stream` has run it.
    pub(super) unsafe fn launch(
        self,
        stream: Stream,
        blocks: u32,
        arguments: &mut [*mut c_void],
    ) -> Result<(), KernelError> {
        if blocks == 0 {
            return Ok(());
        }
        let stream = std::ptr::with_exposed_provenance_mut(stream.0);
        // SAFETY: upheld by the caller. The driver copies the arguments.
        let launch = || unsafe {
            result::launch_kernel(
                self.function,
                (blocks, 1, 1),
                (THREADS, 1, 1),
                0,
                stream,
                arguments,
            )
        };
        in_context(self.context, launch).map_err(driver_error("launch"))
    }
}

/// The driver only reads it.
pub(super) fn argument<T>(value: &T) -> *mut c_void {
    std::ptr::from_ref(value).cast_mut().cast()
}

/// Also returns the number of its architecture, such as 90 for compute capability 9.0.
fn find_device(ordinal: usize) -> Result<(sys::CUdevice, i32), DriverError> {
    use sys::CUdevice_attribute::{
        CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR as MAJOR,
        CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MINOR as MINOR,
    };
    result::init()?;
    let device = result::device::get(i32::try_from(ordinal).unwrap_or(i32::MAX))?;
    // SAFETY: `device` comes from the driver.
    let attribute = |name| unsafe { result::device::get_attribute(device, name) };
    Ok((device, 10 * attribute(MAJOR)? + attribute(MINOR)?))
}

/// Restores the thread's context afterwards, since it is also libtorch's current device.
fn in_context<T>(
    context: sys::CUcontext,
    work: impl FnOnce() -> Result<T, DriverError>,
) -> Result<T, DriverError> {
    let previous = result::ctx::get_current()?.unwrap_or(std::ptr::null_mut());
    if previous == context {
        return work();
    }
    // SAFETY: the context is never released.
    unsafe { result::ctx::set_current(context) }?;
    let outcome = work();
    // SAFETY: it was this thread's context, or is null for none.
    unsafe { result::ctx::set_current(previous) }?;
    outcome
}

fn driver_error(operation: &'static str) -> impl FnOnce(DriverError) -> KernelError {
    move |error| KernelError {
        operation,
        cause: error.to_string(),
    }
}
