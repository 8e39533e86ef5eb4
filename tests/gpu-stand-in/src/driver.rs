//! Loads the fake CUDA driver and NCCL into the test process, and lets tests access device memory
//! and inject faults.
#![expect(unsafe_code, reason = "FFI: loads and calls the stand-in's libraries")]

use std::ffi::c_void;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use bytemuck::Pod;
use libloading::os::unix::{Library, RTLD_GLOBAL, RTLD_NOW};

use crate::{CollectiveFault, artifact_path};

/// Calls a function of the driver or NCCL with arguments of these types.
macro_rules! call {
    ($name:literal ($($argument:expr => $type:ty),*) -> $result:ty) => {{
        // SAFETY: each use declares the function as `driver/` defines it.
        let function = unsafe { nccl().get::<extern "C" fn($($type),*) -> $result>($name) };
        function.expect("the stand-in has this function")($($argument),*)
    }};
}

/// Makes this process use the fake libraries instead of NVIDIA's. Call it before anything loads
/// CUDA or NCCL.
pub fn install() {
    static NVRTC: OnceLock<Library> = OnceLock::new();
    nccl();
    NVRTC.get_or_init(|| {
        // SAFETY: it has no constructors. It is local, so that it hides nothing of a real NVRTC.
        let loaded = unsafe { Library::open(Some(artifact_path("driver/libnvrtc.so")), RTLD_NOW) };
        loaded.expect("the stand-in has an NVRTC")
    });
}

/// The path of an NCCL that lacks `ncclBroadcast`.
#[must_use]
pub fn nccl_without_broadcast() -> PathBuf {
    artifact_path("driver/libnccl-without-broadcast.so")
}

/// Unblocks the aborts that hang because of [`CollectiveFault::HangsInAbort`].
pub fn release_aborts() {
    call!(b"stand_in_release_aborts"() -> ());
}

/// How many communicators have started a collective with [`CollectiveFault::HangsInAbort`].
#[must_use]
pub fn stuck_communicators() -> i32 {
    call!(b"stand_in_stuck_communicators"() -> i32)
}

/// Injects `fault` into the calling thread's next `ncclCommShrink`.
pub fn fail_next_shrink(fault: CollectiveFault) {
    call!(b"stand_in_fail_next_shrink"(fault as i32 => i32) -> ());
}

/// How many shrinks the calling thread has completed.
#[must_use]
pub fn shrink_count() -> i32 {
    call!(b"stand_in_shrinks"() -> i32)
}

/// Marks this device memory as the buffer of an in-flight collective.
pub fn hold_in_collective(address: u64, bytes: usize) {
    call!(b"stand_in_begin_flight"(address => u64, bytes => usize) -> ());
}

/// Runs `kernel` on a copy of device memory and writes the result back. This models work on the
/// device itself, so it needs no CUDA context and waits for no stream.
pub fn run_kernel<T: Pod>(address: u64, elements: usize, kernel: impl FnOnce(&mut [T])) {
    if elements == 0 {
        return kernel(&mut []);
    }
    let mut values = vec![T::zeroed(); elements];
    let bytes = size_of_val(&values[..]);
    let memory = call!(b"stand_in_host_address"(address => u64, bytes => usize) -> *mut u8);
    assert!(!memory.is_null(), "{address:#x} is not device memory");
    // SAFETY: the driver checked that `memory` is valid for `bytes` bytes, and Rust holds no
    // reference to them.
    unsafe { memory.copy_to(values.as_mut_ptr().cast(), bytes) };
    let before = values.clone();
    kernel(&mut values);
    // A kernel that only reads must not undo what another stream has written meanwhile.
    if bytemuck::cast_slice::<T, u8>(&values) == bytemuck::cast_slice::<T, u8>(&before) {
        return;
    }
    // SAFETY: as above.
    unsafe { memory.copy_from(values.as_ptr().cast(), bytes) };
}

/// Enqueues `work` on the device's default stream.
pub fn compute(work: impl FnOnce() + Send + 'static) {
    type Work = Box<dyn FnOnce() + Send>;
    extern "C" fn run(work: *mut c_void) {
        // SAFETY: the pointer comes from `Box::into_raw` below, and this callback runs once.
        let work = unsafe { Box::from_raw(work.cast::<Work>()) };
        work();
    }
    let work: Box<Work> = Box::new(Box::new(work));
    check(call!(b"cuLaunchHostFunc"(
        std::ptr::null_mut() => *mut c_void,
        run => extern "C" fn(*mut c_void),
        Box::into_raw(work).cast() => *mut c_void
    ) -> i32));
}

/// A buffer of `i64` values on the first GPU.
pub struct DeviceMemory {
    address: u64,
    elements: usize,
}

impl DeviceMemory {
    /// A copy of `values`, which must not be empty.
    #[must_use]
    pub fn new(values: &[i64]) -> Self {
        let (mut address, bytes) = (0, size_of_val(values));
        in_context(|| call!(b"cuMemAlloc_v2"(&raw mut address => *mut u64, bytes => usize) -> i32));
        let elements = values.len();
        let memory = Self { address, elements };
        memory.write(values);
        memory
    }

    /// The device address, as passed to NCCL.
    #[must_use]
    pub fn address(&self) -> u64 {
        self.address
    }

    /// The length of the buffer.
    #[must_use]
    pub fn elements(&self) -> usize {
        self.elements
    }

    /// Overwrites the buffer without waiting for any stream.
    pub fn write(&self, values: &[i64]) {
        run_kernel(self.address, self.elements, |buffer| {
            buffer.copy_from_slice(values)
        });
    }

    /// Reads the buffer without waiting for any stream.
    #[must_use]
    pub fn read(&self) -> Vec<i64> {
        let mut values = Vec::new();
        run_kernel(self.address, self.elements, |buffer| {
            values = buffer.to_vec()
        });
        values
    }

    /// Injects `fault` into the next collective on this buffer.
    pub fn fail_next_collective(&self, fault: CollectiveFault) {
        call!(b"stand_in_plant_fault"(self.address => u64, fault as i32 => i32) -> ());
    }
}

impl Drop for DeviceMemory {
    fn drop(&mut self) {
        call!(b"cuMemFree_v2"(self.address => u64) -> i32);
    }
}

/// Runs `call` in the first GPU's context, then restores the previous one, so that tests still
/// detect whether Convoy sets a context.
fn in_context(call: impl FnOnce() -> i32) {
    let (mut previous, mut primary) = (0, 0);
    check(call!(b"cuCtxGetCurrent"(&raw mut previous => *mut isize) -> i32));
    check(call!(b"cuDevicePrimaryCtxRetain"(&raw mut primary => *mut isize, 0 => i32) -> i32));
    check(call!(b"cuCtxSetCurrent"(primary => isize) -> i32));
    check(call());
    check(call!(b"cuCtxSetCurrent"(previous => isize) -> i32));
}

fn check(result: i32) {
    assert_eq!(result, 0, "the driver's result");
}

/// The fake NCCL. It links to the driver, so driver symbols also resolve through this handle.
fn nccl() -> &'static Library {
    static NCCL: OnceLock<Library> = OnceLock::new();
    NCCL.get_or_init(|| load(&artifact_path("driver/libnccl.so.2")))
}

/// Loads a library permanently. Later dlopen(3) calls for its name return this copy.
pub(crate) fn load(path: &Path) -> Library {
    // SAFETY: the driver's constructors only initialise its own state. The constructors of
    // libtorch_cuda.so change libtorch's state, but run before the process's only test uses
    // libtorch.
    let loaded = unsafe { Library::open(Some(path), RTLD_NOW | RTLD_GLOBAL) };
    loaded.unwrap_or_else(|error| panic!("{}: {error:?}", path.display()))
}
