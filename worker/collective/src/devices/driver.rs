//! Minimal RAII wrappers around the CUDA driver API (through cudarc): devices, streams, events and
//! memory.
//!
//! The driver is loaded on first use. Handles are released on drop, and errors at that point are
//! ignored.
#![expect(unsafe_code, reason = "FFI: handles of the driver")]

use std::ffi::CStr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use cudarc::driver::{DriverError, result, sys};

use crate::error::CollectiveError;
use crate::sync::locked;

/// The sleep between polls of the device. Spinning would compete for cores with the backward pass
/// and the data threads.
pub(super) const POLL_PERIOD: Duration = Duration::from_micros(100);

/// A GPU and its primary context, which the whole process shares, including libtorch.
pub(super) struct Device {
    device: sys::CUdevice,
    context: sys::CUcontext,
}

// SAFETY: the driver lets any thread use a context, also several at once (CUDA driver API, "Context
// Management").
unsafe impl Send for Device {}
// SAFETY: as for `Send`.
unsafe impl Sync for Device {}

impl Device {
    /// Loads the driver, if that was not done yet, and opens the device.
    ///
    /// # Errors
    /// If there is no driver or no device, or it can't be used.
    pub(super) fn open(ordinal: usize) -> Result<Arc<Self>, CollectiveError> {
        let device = Self::find(ordinal)?;
        // SAFETY: `device` comes from the driver. The context is released once, in `drop`.
        let context = unsafe { result::primary_ctx::retain(device) }
            .map_err(|error| driver_error("open the GPU", error))?;
        let device = Self { device, context };
        device.make_current()?;
        Ok(Arc::new(device))
    }

    /// The product name.
    pub(super) fn name(&self) -> Result<String, CollectiveError> {
        result::device::get_name(self.device)
            .map_err(|error| driver_error("query the GPU's name", error))
    }

    fn find(ordinal: usize) -> Result<sys::CUdevice, CollectiveError> {
        check_driver()?;
        result::init().map_err(|error| driver_error("initialize the CUDA driver", error))?;
        result::device::get(i32::try_from(ordinal).unwrap_or(i32::MAX))
            .map_err(|error| driver_error("find the GPU", error))
    }

    /// The GPU's total memory. This needs no context, so it works even if another process has
    /// exclusive use of the GPU.
    pub(super) fn memory_bytes(ordinal: usize) -> Result<u64, CollectiveError> {
        let device = Self::find(ordinal)?;
        // SAFETY: `device` comes from the driver.
        let bytes = unsafe { result::device::total_mem(device) };
        bytes
            .map(|bytes| bytes as u64)
            .map_err(|error| driver_error("query the GPU's memory", error))
    }

    /// Makes this device's context current on the calling thread.
    pub(super) fn make_current(&self) -> Result<(), CollectiveError> {
        // SAFETY: the context is retained until `self` is dropped, and every handle keeps its
        // device alive.
        unsafe { result::ctx::set_current(self.context) }
            .map_err(|error| driver_error("use the GPU", error))
    }

    /// Waits until the work queued on `stream` (`None` for the default stream) has completed or
    /// failed.
    pub(super) fn drain(self: &Arc<Self>, stream: Option<&Stream>) {
        if self.make_current().is_ok()
            && let Ok(event) = EventPool::new(Arc::clone(self)).take()
            && event.record(stream).is_ok()
        {
            while matches!(event.is_done(), Ok(false)) {
                std::thread::sleep(POLL_PERIOD);
            }
        }
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // SAFETY: retained once in `open`.
        let _ = unsafe { result::primary_ctx::release(self.device) };
    }
}

/// Checks that NVIDIA's driver is installed.
///
/// # Errors
/// If its library can't be loaded.
pub fn check_driver() -> Result<(), CollectiveError> {
    static IS_PRESENT: OnceLock<bool> = OnceLock::new();
    // SAFETY: loads the driver's library, whose constructors are NVIDIA's.
    if *IS_PRESENT.get_or_init(|| unsafe { sys::is_culib_present() }) {
        return Ok(());
    }
    Err(CollectiveError::device(
        "use a GPU",
        "there is no NVIDIA driver (libcuda.so) on this machine: install it and check that \
         `nvidia-smi` lists the GPUs, or compute on the CPU",
    ))
}

/// A CUDA stream with the highest priority.
pub(super) struct Stream {
    raw: sys::CUstream,
    _device: Arc<Device>,
}

// SAFETY: streams belong to a context, not to a thread.
unsafe impl Send for Stream {}
// SAFETY: the driver lets several threads queue work on one stream.
unsafe impl Sync for Stream {}

impl Stream {
    /// Creates a stream that doesn't synchronise with the default stream. The device must be
    /// current on the calling thread.
    pub(super) fn with_high_priority(device: &Arc<Device>) -> Result<Self, CollectiveError> {
        let (_least, greatest) = result::stream::get_priority_range()
            .map_err(|error| driver_error("query CUDA stream priorities", error))?;
        let kind = result::stream::StreamKind::NonBlocking;
        let raw = result::stream::create_with_priority(kind, greatest)
            .map_err(|error| driver_error("create a stream", error))?;
        Ok(Self {
            raw,
            _device: Arc::clone(device),
        })
    }

    /// The raw handle, for NCCL.
    pub(super) fn raw(&self) -> sys::CUstream {
        self.raw
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // SAFETY: created once, destroyed once.
        let _ = unsafe { result::stream::destroy(self.raw) };
    }
}

/// A CUDA event, which marks a point in a stream.
pub(super) struct Event {
    raw: sys::CUevent,
    _device: Arc<Device>,
}

// SAFETY: events belong to a context, not to a thread.
unsafe impl Send for Event {}

impl Event {
    /// Records the event after the work queued on `stream`. `None` is the default stream, which
    /// libtorch uses.
    pub(super) fn record(&self, stream: Option<&Stream>) -> Result<(), CollectiveError> {
        let stream = stream.map_or_else(result::stream::null, Stream::raw);
        // SAFETY: both handles live as long as their owners; the default stream is always valid.
        unsafe { result::event::record(self.raw, stream) }
            .map_err(|error| driver_error("record a GPU event", error))
    }

    /// Makes later work on `stream` wait for the event. `None` is the default stream.
    pub(super) fn block(&self, stream: Option<&Stream>) -> Result<(), CollectiveError> {
        let stream = stream.map_or_else(result::stream::null, Stream::raw);
        let flags = sys::CUevent_wait_flags::CU_EVENT_WAIT_DEFAULT;
        // SAFETY: both handles live as long as their owners; the default stream is always valid.
        unsafe { result::stream::wait_event(stream, self.raw, flags) }
            .map_err(|error| driver_error("make a CUDA stream wait for an event", error))
    }

    /// Whether the work before the event has completed.
    ///
    /// # Errors
    /// If any of that work failed.
    pub(super) fn is_done(&self) -> Result<bool, CollectiveError> {
        // SAFETY: the handle is valid until `self` is dropped.
        match unsafe { result::event::query(self.raw) } {
            Ok(()) => Ok(true),
            Err(DriverError(sys::CUresult::CUDA_ERROR_NOT_READY)) => Ok(false),
            Err(error) => Err(driver_error("compute on the GPU", error)),
        }
    }
}

impl Drop for Event {
    fn drop(&mut self) {
        // SAFETY: created once, destroyed once.
        let _ = unsafe { result::event::destroy(self.raw) };
    }
}

/// Reuses events, so that training steps don't create new ones.
pub(super) struct EventPool {
    device: Arc<Device>,
    free: Mutex<Vec<Event>>,
}

impl EventPool {
    pub(super) fn new(device: Arc<Device>) -> Self {
        let free = Mutex::new(Vec::new());
        Self { device, free }
    }

    /// Takes a free event, or creates one.
    pub(super) fn take(&self) -> Result<Event, CollectiveError> {
        if let Some(event) = locked(&self.free).pop() {
            return Ok(event);
        }
        let raw = result::event::create(sys::CUevent_flags::CU_EVENT_DISABLE_TIMING)
            .map_err(|error| driver_error("create a CUDA event", error))?;
        Ok(Event {
            raw,
            _device: Arc::clone(&self.device),
        })
    }

    pub(super) fn release(&self, event: Event) {
        locked(&self.free).push(event);
    }
}

pub(super) struct DeviceMemory {
    address: sys::CUdeviceptr,
    _device: Arc<Device>,
}

impl DeviceMemory {
    /// Allocates a copy of `values`. The device must be current on the calling thread.
    pub(super) fn from_slice(
        device: &Arc<Device>,
        values: &[i64],
    ) -> Result<Self, CollectiveError> {
        // SAFETY: the memory is freed once, in `drop`.
        let address = unsafe { result::malloc_sync(size_of_val(values)) }
            .map_err(|error| driver_error("allocate GPU memory", error))?;
        let memory = Self {
            address,
            _device: Arc::clone(device),
        };
        // SAFETY: the allocation has the size of `values`.
        unsafe { result::memcpy_htod_sync(address, values) }
            .map_err(|error| driver_error("copy to the GPU", error))?;
        Ok(memory)
    }

    /// Copies the memory into `values`.
    pub(super) fn read(&self, values: &mut [i64]) -> Result<(), CollectiveError> {
        // SAFETY: the only caller passes a slice with the length of the allocation.
        unsafe { result::memcpy_dtoh_sync(values, self.address) }
            .map_err(|error| driver_error("copy from the GPU", error))
    }

    pub(super) fn address(&self) -> u64 {
        self.address
    }
}

impl Drop for DeviceMemory {
    fn drop(&mut self) {
        // SAFETY: allocated once, freed once.
        let _ = unsafe { result::free_sync(self.address) };
    }
}

/// Checks that `address` is in device memory. NCCL gets only such addresses, so a wrong one from a
/// caller can't overwrite memory that Rust manages.
pub(super) fn check_is_on_device(address: u64) -> Result<(), CollectiveError> {
    let mut kind = 0u32;
    let attribute = sys::CUpointer_attribute::CU_POINTER_ATTRIBUTE_MEMORY_TYPE;
    // SAFETY: the driver writes an unsigned int for this attribute and doesn't dereference
    // `address`.
    let status = unsafe { sys::cuPointerGetAttribute((&raw mut kind).cast(), attribute, address) };
    status
        .result()
        .map_err(|error| driver_error("find a buffer on the GPU", error))?;
    if kind == sys::CUmemorytype::CU_MEMORYTYPE_DEVICE as u32 {
        return Ok(());
    }
    Err(CollectiveError::device(
        "reduce a buffer on the GPU",
        format!("{address:#x} is not a device address"),
    ))
}

pub(super) fn driver_error(operation: &str, error: DriverError) -> CollectiveError {
    let text = |lookup: Result<&CStr, DriverError>| {
        lookup.map_or_else(
            |_| String::new(),
            |text| text.to_string_lossy().into_owned(),
        )
    };
    let (name, description) = (text(error.error_name()), text(error.error_string()));
    let message = match (name.is_empty(), description.is_empty()) {
        (false, false) => format!("{description} ({name})"),
        (false, true) | (true, false) => name + &description,
        (true, true) => format!("CUDA driver error {}", error.0 as u32),
    };
    CollectiveError::device(operation, message)
}
