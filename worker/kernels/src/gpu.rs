//! Fixed-point gradient sums on GPUs: loads and launches the kernels of `gpu/sums.cu`.
//!
//! **Invariant:** they give the bits of each engine's plain path, which is made of libtorch's
//! operators. So the workers of a job need not agree on [`SWITCH`].
#![expect(unsafe_code, reason = "FFI: the driver, and addresses on a GPU")]

mod nvrtc;

use std::collections::BTreeMap;
use std::ffi::{CStr, c_void};
use std::sync::{Mutex, PoisonError};

use cudarc::driver::{DriverError, result, sys};

use nvrtc::Nvrtc;

/// Workers use the kernels only if this variable is `1`, until they have passed on a real GPU.
pub const SWITCH: &str = "CONVOY_GPU_KERNELS";

/// The parts of one launch, whose arguments may have 4 KiB.
const MAX_PARTS: usize = 120;
const THREADS: u32 = 256;
/// The values of one block.
const CHUNK: u64 = 4096;

/// The kernels can't be compiled, loaded or launched.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} Convoy's GPU kernels: {cause}; train without {SWITCH}=1")]
pub struct KernelError {
    operation: &'static str,
    cause: String,
}

/// The type of a gradient's values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u32)]
pub enum Dtype {
    #[default]
    F32,
    F16,
    Bf16,
    F64,
}

/// The addresses of a dense tensor and of its `i32` sums, which have the same order.
#[derive(Clone, Copy, Debug, Default)]
pub struct Part {
    pub floats: u64,
    pub dtype: Dtype,
    pub sums: u64,
    /// In values.
    pub length: u64,
}

/// What [`Kernels::add_gradients`] does with its parts.
#[derive(Clone, Copy, Debug)]
pub struct Addition {
    /// The address of an `f32` for each part, a power of two.
    pub scales: u64,
    /// The address of an `f32` for each part, which is raised to its largest absolute value or NaN.
    pub magnitudes: Option<u64>,
    /// Scaled values are clamped to `-limit..=limit`. It may be infinite.
    pub limit: f32,
    /// Whether the sums are overwritten.
    pub is_first: bool,
}

/// A `CUstream`.
#[derive(Clone, Copy, Debug)]
pub struct Stream(pub usize);

impl Stream {
    /// Also libtorch's default stream.
    pub const DEFAULT: Self = Self(0);
}

/// The kernels on one GPU. They stay loaded until the process ends.
#[derive(Clone, Copy, Debug)]
pub struct Kernels {
    context: sys::CUcontext,
    add_gradients: sys::CUfunction,
    divide_sums: sys::CUfunction,
}

// SAFETY: the driver lets any thread use a context and its functions, also several at once.
unsafe impl Send for Kernels {}
// SAFETY: as for `Send`.
unsafe impl Sync for Kernels {}

impl Kernels {
    /// [`Kernels::load`], or `None` unless [`SWITCH`] turns the kernels on.
    ///
    /// # Errors
    /// As [`Kernels::load`].
    pub fn load_if_switched_on(ordinal: usize) -> Result<Option<Self>, KernelError> {
        let is_on = std::env::var_os(SWITCH).is_some_and(|value| value == "1");
        is_on.then(|| Self::load(ordinal)).transpose()
    }

    /// The first call for a GPU compiles the kernels. The driver must be installed.
    ///
    /// # Errors
    /// If NVRTC is missing or does not know this GPU, or the driver fails.
    pub fn load(ordinal: usize) -> Result<Self, KernelError> {
        static LOADED: Mutex<BTreeMap<usize, Kernels>> = Mutex::new(BTreeMap::new());
        let mut loaded = LOADED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(kernels) = loaded.get(&ordinal) {
            return Ok(*kernels);
        }
        let (device, architecture) = find_device(ordinal).map_err(driver_error("load"))?;
        let cubin = Nvrtc::beside_loaded_libtorch()?.compile(architecture)?;
        let kernels = Self::from_cubin(device, &cubin).map_err(driver_error("load"))?;
        tracing::info!(ordinal, architecture, "loaded Convoy's GPU kernels");
        loaded.insert(ordinal, kernels);
        Ok(kernels)
    }

    /// Scales each gradient, clamps it, rounds it with ties to even, and adds it to its sums. A
    /// part whose `floats` is 0 counts as zeros.
    ///
    /// # Errors
    /// If the driver refuses the launch.
    ///
    /// # Safety
    /// All addresses must be those of aligned memory of that length on this GPU, which no other
    /// stream uses or reuses until `stream` has run the kernel. Parts must not overlap.
    pub unsafe fn add_gradients(
        &self,
        stream: Stream,
        parts: &[Part],
        addition: Addition,
    ) -> Result<(), KernelError> {
        let is_first = u32::from(addition.is_first);
        for (table, offset) in tables(parts) {
            let scales = addition.scales + offset;
            let magnitudes = addition.magnitudes.map_or(0, |address| address + offset);
            let mut arguments = [
                argument(&table),
                argument(&scales),
                argument(&magnitudes),
                argument(&addition.limit),
                argument(&is_first),
            ];
            // SAFETY: the arguments are those of the kernel; the caller vouches for the memory.
            unsafe { self.launch(self.add_gradients, stream, table.blocks(), &mut arguments) }?;
        }
        Ok(())
    }

    /// Converts each sum to the nearest `f32`, divides it, and writes it to `floats`, which may be
    /// the same memory. `divisors` is the address of an `f32` for each part.
    ///
    /// # Errors
    /// If the driver refuses the launch.
    ///
    /// # Safety
    /// As for [`Kernels::add_gradients`]. All `floats` must be of [`Dtype::F32`].
    pub unsafe fn divide_sums(
        &self,
        stream: Stream,
        parts: &[Part],
        divisors: u64,
    ) -> Result<(), KernelError> {
        for (table, offset) in tables(parts) {
            let divisors = divisors + offset;
            let mut arguments = [argument(&table), argument(&divisors)];
            // SAFETY: the arguments are those of the kernel; the caller vouches for the memory.
            unsafe { self.launch(self.divide_sums, stream, table.blocks(), &mut arguments) }?;
        }
        Ok(())
    }

    fn from_cubin(device: sys::CUdevice, cubin: &[u8]) -> Result<Self, DriverError> {
        // SAFETY: `device` comes from the driver. libtorch uses the same context, which is never
        // released.
        let context = unsafe { result::primary_ctx::retain(device) }?;
        in_context(context, || {
            // SAFETY: the image comes from NVRTC.
            let module = unsafe { result::module::load_data(cubin.as_ptr().cast()) }?;
            // SAFETY: the module is never unloaded.
            let find = |name: &CStr| unsafe { result::module::get_function(module, name.into()) };
            Ok(Self {
                context,
                add_gradients: find(c"add_gradients")?,
                divide_sums: find(c"divide_sums")?,
            })
        })
    }

    /// # Safety
    /// `arguments` must point to the arguments of `kernel`.
    unsafe fn launch(
        &self,
        kernel: sys::CUfunction,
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
                kernel,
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

/// `Part` of `gpu/sums.cu`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
struct TableRow {
    floats: u64,
    sums: u64,
    length: u64,
    first_block: u32,
    dtype: Dtype,
}

/// `Table` of `gpu/sums.cu`.
#[repr(C)]
struct Table {
    rows: [TableRow; MAX_PARTS],
    count: u32,
}

impl Table {
    fn new(parts: &[Part]) -> Self {
        let mut table = Self {
            rows: [TableRow::default(); MAX_PARTS],
            count: 0,
        };
        for (index, part) in parts.iter().enumerate() {
            table.rows[index] = TableRow {
                floats: part.floats,
                sums: part.sums,
                length: part.length,
                first_block: table.blocks(),
                dtype: part.dtype,
            };
            table.count += 1;
        }
        table
    }

    /// A GPU's memory holds far fewer than 2^31 chunks.
    fn blocks(&self) -> u32 {
        let last = self.rows[..self.count as usize].last();
        last.map_or(0, |row| row.first_block + row.length.div_ceil(CHUNK) as u32)
    }
}

/// The table of each launch, with the byte offset of its first part in a vector of `f32`.
fn tables(parts: &[Part]) -> impl Iterator<Item = (Table, u64)> {
    let offsets = (0..).step_by(MAX_PARTS * size_of::<f32>());
    parts.chunks(MAX_PARTS).map(Table::new).zip(offsets)
}

/// The driver only reads it.
fn argument<T>(value: &T) -> *mut c_void {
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

#[cfg(test)]
mod tests;
