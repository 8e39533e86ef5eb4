//! The driver and NCCL within the test's own process.
#![expect(unsafe_code, reason = "FFI: loads and calls the stand-in's libraries")]

use std::ffi::c_void;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use bytemuck::Pod;
use libloading::os::unix::{Library, RTLD_GLOBAL, RTLD_NOW};

use crate::{CollectiveFault, built};

/// Calls a function of the driver or NCCL with arguments of these types.
macro_rules! call {
    ($name:literal ($($argument:expr => $type:ty),*) -> $result:ty) => {{
        // SAFETY: each use declares the function as `driver/` defines it.
        let function = unsafe { nccl().get::<extern "C" fn($($type),*) -> $result>($name) };
        function.expect("the stand-in has this function")($($argument),*)
    }};
}

/// From now on this process finds these libraries in the place of NVIDIA's. To be called before
/// anything asks for those.
pub fn install() {
    nccl();
}

/// The path of an NCCL that lacks `ncclBroadcast`.
#[must_use]
pub fn nccl_without_broadcast() -> PathBuf {
    built("driver/libnccl-without-broadcast.so")
}

/// Lets the aborts of [`CollectiveFault::HangsInAbort`] return.
pub fn release_aborts() {
    call!(b"stand_in_release_aborts"() -> ());
}

/// How many communicators have begun a collective with [`CollectiveFault::HangsInAbort`].
#[must_use]
pub fn stuck_communicators() -> i32 {
    call!(b"stand_in_stuck_communicators"() -> i32)
}

/// The calling thread's next `ncclCommShrink` goes wrong.
pub fn fail_next_shrink(fault: CollectiveFault) {
    call!(b"stand_in_fail_next_shrink"(fault as i32 => i32) -> ());
}

/// How many shrinks the calling thread has completed.
#[must_use]
pub fn shrinks() -> i32 {
    call!(b"stand_in_shrinks"() -> i32)
}

/// From now on this device memory counts as the buffer of a collective that has not ended.
pub fn hold_in_collective(address: u64, bytes: usize) {
    call!(b"stand_in_begin_flight"(address => u64, bytes => usize) -> ());
}

/// Lets `kernel` change a copy of device memory, and writes that back. As the device's own work,
/// it needs no context, and waits for no stream.
pub fn run_kernel<T: Pod>(address: u64, elements: usize, kernel: impl FnOnce(&mut [T])) {
    if elements == 0 {
        return kernel(&mut []);
    }
    let mut values = vec![T::zeroed(); elements];
    let bytes = size_of_val(&values[..]);
    let memory = call!(b"stand_in_host_address"(address => u64, bytes => usize) -> *mut u8);
    assert!(!memory.is_null(), "{address:#x} is not device memory");
    // SAFETY: the driver has found so many bytes there, to which Rust has no reference.
    unsafe { memory.copy_to(values.as_mut_ptr().cast(), bytes) };
    kernel(&mut values);
    // SAFETY: as above.
    unsafe { memory.copy_from(values.as_ptr().cast(), bytes) };
}

/// Has the device do this on its default stream, after what was queued there before.
pub fn compute(work: impl FnOnce() + Send + 'static) {
    type Work = Box<dyn FnOnce() + Send>;
    extern "C" fn run(work: *mut c_void) {
        // SAFETY: made below, and run once.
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

/// Numbers on the first GPU.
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

    /// As NCCL takes it.
    #[must_use]
    pub fn address(&self) -> u64 {
        self.address
    }

    /// How many numbers it holds.
    #[must_use]
    pub fn elements(&self) -> usize {
        self.elements
    }

    /// Replaces all numbers, without waiting for any stream.
    pub fn write(&self, values: &[i64]) {
        run_kernel(self.address, self.elements, |all| {
            all.copy_from_slice(values)
        });
    }

    /// What is there now, without waiting for any stream.
    #[must_use]
    pub fn read(&self) -> Vec<i64> {
        let mut values = Vec::new();
        run_kernel(self.address, self.elements, |all| values = all.to_vec());
        values
    }

    /// The next collective on this memory goes wrong.
    pub fn fail_next_collective(&self, fault: CollectiveFault) {
        call!(b"stand_in_plant_fault"(self.address => u64, fault as i32 => i32) -> ());
    }
}

impl Drop for DeviceMemory {
    fn drop(&mut self) {
        call!(b"cuMemFree_v2"(self.address => u64) -> i32);
    }
}

/// Leaves the thread's context as it was, so that tests still show whether Convoy sets one.
fn in_context(call: impl FnOnce() -> i32) {
    let (mut previous, mut first) = (0, 0);
    check(call!(b"cuCtxGetCurrent"(&raw mut previous => *mut isize) -> i32));
    check(call!(b"cuDevicePrimaryCtxRetain"(&raw mut first => *mut isize, 0 => i32) -> i32));
    check(call!(b"cuCtxSetCurrent"(first => isize) -> i32));
    check(call());
    check(call!(b"cuCtxSetCurrent"(previous => isize) -> i32));
}

fn check(result: i32) {
    assert_eq!(result, 0, "the driver's result");
}

/// It links to the driver, whose functions are therefore found in it too.
fn nccl() -> &'static Library {
    static NCCL: OnceLock<Library> = OnceLock::new();
    NCCL.get_or_init(|| load(&built("driver/libnccl.so.2")))
}

/// For good. A library that is loaded is found by its name from then on (dlopen(3)).
pub(crate) fn load(path: &Path) -> Library {
    // SAFETY: the driver's constructors only initialise its own state. Those of libtorch_cuda.so
    // change libtorch's, and it is loaded before the only test of its process uses that.
    let loaded = unsafe { Library::open(Some(path), RTLD_NOW | RTLD_GLOBAL) };
    loaded.unwrap_or_else(|error| panic!("{}: {error:?}", path.display()))
}
