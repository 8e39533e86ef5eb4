//! The GPUs of this process, over cudarc: what a group needs of the driver, and no more.
//!
//! The driver is loaded when somebody asks for it. Its handles are closed when their owners are dropped; what it says to that is nobody's
//! concern any more.
#![expect(unsafe_code, reason = "FFI: handles of the driver")]

use std::ffi::CStr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use cudarc::driver::{DriverError, result, sys};

use crate::error::{CollectiveError, Failure};

/// How often a thread polls the device: it shares few cores with backward and the data threads.
pub(super) const POLL_PERIOD: Duration = Duration::from_micros(100);

/// A GPU in the one context that everyone in a process shares, libtorch included.
pub(super) struct Device {
    device: sys::CUdevice,
    context: sys::CUcontext,
}

// SAFETY: the driver lets any thread use a context, also several at once (CUDA driver API, "Context Management").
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
            .map_err(|error| failed("open the GPU", error))?;
        let device = Self { device, context };
        device.enter()?;
        Ok(Arc::new(device))
    }

    /// As its maker names it.
    pub(super) fn name(&self) -> Result<String, CollectiveError> {
        result::device::get_name(self.device)
            .map_err(|error| failed("ask for the GPU's name", error))
    }

    fn find(ordinal: usize) -> Result<sys::CUdevice, CollectiveError> {
        check_driver()?;
        result::init().map_err(|error| failed("start the driver", error))?;
        result::device::get(i32::try_from(ordinal).unwrap_or(i32::MAX))
            .map_err(|error| failed("find the GPU", error))
    }

    /// It needs no context, so it works on a GPU that another process has to itself.
    pub(super) fn memory_bytes(ordinal: usize) -> Result<u64, CollectiveError> {
        let device = Self::find(ordinal)?;
        // SAFETY: `device` comes from the driver.
        let bytes = unsafe { result::device::total_mem(device) };
        bytes
            .map(|bytes| bytes as u64)
            .map_err(|error| failed("ask for the GPU's memory", error))
    }

    /// What the calling thread asks of the driver from now on is about this device.
    pub(super) fn enter(&self) -> Result<(), CollectiveError> {
        // SAFETY: the context is held until `self` is dropped; whoever uses a handle on a thread keeps the device alive.
        unsafe { result::ctx::set_current(self.context) }
            .map_err(|error| failed("use the GPU", error))
    }

    /// Waits until what is queued on `stream`, or on the default stream, has ended or failed.
    pub(super) fn drain(self: &Arc<Self>, stream: Option<&Stream>) {
        if self.enter().is_ok()
            && let Ok(event) = Events::new(Arc::clone(self)).take()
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

/// Whether NVIDIA's driver is installed.
///
/// # Errors
/// If its library can't be loaded.
pub fn check_driver() -> Result<(), CollectiveError> {
    static THERE: OnceLock<bool> = OnceLock::new();
    // SAFETY: loads the driver's library, whose constructors are NVIDIA's.
    if *THERE.get_or_init(|| unsafe { sys::is_culib_present() }) {
        return Ok(());
    }
    Err(Failure::Device {
        operation: "use a GPU".to_owned(),
        what: "there is no NVIDIA driver (libcuda.so) on this machine: install it until `nvidia-smi` lists the GPUs, \
               or compute on the CPU"
            .to_owned(),
    }
    .into())
}

/// Work that is done in order, before that of others wherever the device can choose.
pub(super) struct Stream {
    raw: sys::CUstream,
    _device: Arc<Device>,
}

// SAFETY: streams belong to a context, not to a thread.
unsafe impl Send for Stream {}

impl Stream {
    /// Of a device that the calling thread has entered. It does not wait for the default stream, nor that for it.
    pub(super) fn with_high_priority(device: &Arc<Device>) -> Result<Self, CollectiveError> {
        let (_least, greatest) = result::stream::get_priority_range()
            .map_err(|error| failed("ask for priorities", error))?;
        let kind = result::stream::StreamKind::NonBlocking;
        let raw = result::stream::create_with_priority(kind, greatest)
            .map_err(|error| failed("make a stream", error))?;
        Ok(Self {
            raw,
            _device: Arc::clone(device),
        })
    }

    /// As NCCL takes it.
    pub(super) fn raw(&self) -> sys::CUstream {
        self.raw
    }

    /// What follows on this stream begins after what `event` marks.
    pub(super) fn wait_for(&self, event: &Event) -> Result<(), CollectiveError> {
        let flags = sys::CUevent_wait_flags::CU_EVENT_WAIT_DEFAULT;
        // SAFETY: both handles live as long as their owners.
        unsafe { result::stream::wait_event(self.raw, event.raw, flags) }
            .map_err(|error| failed("have a stream wait", error))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // SAFETY: made once, destroyed once.
        let _ = unsafe { result::stream::destroy(self.raw) };
    }
}

/// A mark in the work of a device.
pub(super) struct Event {
    raw: sys::CUevent,
    _device: Arc<Device>,
}

// SAFETY: events belong to a context, not to a thread.
unsafe impl Send for Event {}

impl Event {
    /// Marks what was queued on `stream` by now, or on the default stream, where libtorch computes.
    pub(super) fn record(&self, stream: Option<&Stream>) -> Result<(), CollectiveError> {
        let stream = stream.map_or_else(result::stream::null, Stream::raw);
        // SAFETY: both handles live as long as their owners; the default stream is no handle.
        unsafe { result::event::record(self.raw, stream) }
            .map_err(|error| failed("mark work on the GPU", error))
    }

    /// Whether all that it marks is done.
    ///
    /// # Errors
    /// If something of it failed.
    pub(super) fn is_done(&self) -> Result<bool, CollectiveError> {
        // SAFETY: the handle lives as long as its owner.
        match unsafe { result::event::query(self.raw) } {
            Ok(()) => Ok(true),
            Err(DriverError(sys::CUresult::CUDA_ERROR_NOT_READY)) => Ok(false),
            Err(error) => Err(failed("compute on the GPU", error)),
        }
    }
}

impl Drop for Event {
    fn drop(&mut self) {
        // SAFETY: made once, destroyed once.
        let _ = unsafe { result::event::destroy(self.raw) };
    }
}

/// Events that are used again and again: a step makes none.
pub(super) struct Events {
    device: Arc<Device>,
    free: Mutex<Vec<Event>>,
}

impl Events {
    pub(super) fn new(device: Arc<Device>) -> Self {
        let free = Mutex::new(Vec::new());
        Self { device, free }
    }

    /// One that nobody uses.
    pub(super) fn take(&self) -> Result<Event, CollectiveError> {
        let free = self
            .free
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop();
        if let Some(event) = free {
            return Ok(event);
        }
        let raw = result::event::create(sys::CUevent_flags::CU_EVENT_DISABLE_TIMING)
            .map_err(|error| failed("make an event", error))?;
        Ok(Event {
            raw,
            _device: Arc::clone(&self.device),
        })
    }

    pub(super) fn give_back(&self, event: Event) {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        free.push(event);
    }
}

/// Memory on a device.
pub(super) struct Memory {
    address: sys::CUdeviceptr,
    _device: Arc<Device>,
}

impl Memory {
    /// A copy of these values, on a device that the calling thread has entered.
    pub(super) fn copy_of(device: &Arc<Device>, values: &[i64]) -> Result<Self, CollectiveError> {
        // SAFETY: the memory is freed once, in `drop`.
        let address = unsafe { result::malloc_sync(size_of_val(values)) }
            .map_err(|error| failed("take memory on the GPU", error))?;
        let memory = Self {
            address,
            _device: Arc::clone(device),
        };
        // SAFETY: there is room for all values.
        unsafe { result::memcpy_htod_sync(address, values) }
            .map_err(|error| failed("copy to the GPU", error))?;
        Ok(memory)
    }

    /// What lies there now.
    pub(super) fn read(&self, values: &mut [i64]) -> Result<(), CollectiveError> {
        // SAFETY: `values` is as long as what the memory was made for: the one caller keeps both.
        unsafe { result::memcpy_dtoh_sync(values, self.address) }
            .map_err(|error| failed("copy from the GPU", error))
    }

    pub(super) fn address(&self) -> u64 {
        self.address
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: taken once, freed once.
        let _ = unsafe { result::free_sync(self.address) };
    }
}

/// Checks that an address is one of device memory. NCCL is handed nothing else: so whatever a caller claims, no memory that Rust knows of is
/// written behind its back.
pub(super) fn check_is_on_device(address: u64) -> Result<(), CollectiveError> {
    let mut kind = 0u32;
    let attribute = sys::CUpointer_attribute::CU_POINTER_ATTRIBUTE_MEMORY_TYPE;
    // SAFETY: the driver writes an unsigned int for this attribute, and only looks the address up.
    let found = unsafe { sys::cuPointerGetAttribute((&raw mut kind).cast(), attribute, address) };
    found
        .result()
        .map_err(|error| failed("find a buffer on the GPU", error))?;
    if kind == sys::CUmemorytype::CU_MEMORYTYPE_DEVICE as u32 {
        return Ok(());
    }
    Err(Failure::Device {
        operation: "reduce a buffer on the GPU".to_owned(),
        what: format!("{address:#x} is no address of its memory"),
    }
    .into())
}

pub(super) fn failed(operation: &str, error: DriverError) -> CollectiveError {
    let text = |found: Result<&CStr, DriverError>| {
        found.map_or_else(
            |_| String::new(),
            |text| text.to_string_lossy().into_owned(),
        )
    };
    let (name, meaning) = (text(error.error_name()), text(error.error_string()));
    let what = match (name.is_empty(), meaning.is_empty()) {
        (false, false) => format!("{meaning} ({name})"),
        (false, true) | (true, false) => name + &meaning,
        (true, true) => format!("the driver's error {}", error.0 as u32),
    };
    Failure::Device {
        operation: operation.to_owned(),
        what,
    }
    .into()
}
