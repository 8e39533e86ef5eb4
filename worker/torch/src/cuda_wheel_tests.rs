//! Checks that the libraries of PyTorch's real CUDA wheel load without Python. Needs no GPU.
#![expect(unsafe_code, reason = "FFI: the test calls NVRTC as libtorch does")]

use std::env;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::ptr::{null, null_mut};

/// Passes NVRTC's path to the child process, which loads the wheel's libtorch.
const NVRTC_VARIABLE: &str = "CONVOY_TEST_NVRTC";
const RTLD_NOW: c_int = 2;

type CStrPtr = *const c_char;
type CreateProgramFn =
    unsafe extern "C" fn(*mut *mut c_void, CStrPtr, CStrPtr, c_int, CStrPtr, CStrPtr) -> c_int;
type CompileProgramFn = unsafe extern "C" fn(*mut c_void, c_int, *const CStrPtr) -> c_int;

unsafe extern "C" {
    fn dlopen(path: CStrPtr, flags: c_int) -> *mut c_void;
    fn dlsym(library: *mut c_void, name: CStrPtr) -> *mut c_void;
}

#[test]
fn kernels_compile_at_run_time_once_cuda_is_loaded() {
    if let Ok(nvrtc) = env::var(NVRTC_VARIABLE) {
        // Without a GPU this fails, but only after the libraries are loaded.
        let load_result = crate::load_cuda();
        let status = compile(&CString::new(nvrtc).unwrap());
        assert_eq!(status, 0, "NVRTC's status after {load_result:?}");
        return;
    }
    let nvrtc_in = |packages: &Path| packages.join("nvidia/cu13/lib/libnvrtc.so.13");
    let Some(packages) = site_packages().filter(|packages| nvrtc_in(packages).exists()) else {
        return convoy_skip::report_skipped("set CONVOY_PYTHON to a Python with torch for CUDA 13");
    };
    // A process can load only one libtorch, so rerun this test in a child process.
    let output = Command::new(env::current_exe().unwrap())
        .arg("kernels_compile_at_run_time_once_cuda_is_loaded")
        .env(NVRTC_VARIABLE, nvrtc_in(&packages))
        .env("LD_LIBRARY_PATH", packages.join("torch/lib"))
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains("1 passed"),
        "{stdout}"
    );
}

/// The folder in which Python finds torch.
fn site_packages() -> Option<PathBuf> {
    let python = env::var_os("CONVOY_PYTHON").unwrap_or_else(|| "python3".into());
    let script = "import importlib.util; print(importlib.util.find_spec('torch').origin)";
    let output = Command::new(python).args(["-c", script]).output().ok()?;
    let module = PathBuf::from(String::from_utf8(output.stdout).ok()?);
    Some(module.parent()?.parent()?.to_owned())
}

/// Compiles a one-line kernel and returns NVRTC's status.
fn compile(nvrtc: &CStr) -> c_int {
    let source = c"extern \"C\" __global__ void product(float* x) { x[0] *= x[1]; }";
    let options = [c"--gpu-architecture=sm_75".as_ptr()];
    let mut program = null_mut();
    // SAFETY: the types are those of nvrtc.h, and all pointers live through the calls.
    unsafe {
        let library = dlopen(nvrtc.as_ptr(), RTLD_NOW);
        assert!(!library.is_null(), "{nvrtc:?} can't be loaded");
        let create: Option<CreateProgramFn> =
            std::mem::transmute(dlsym(library, c"nvrtcCreateProgram".as_ptr()));
        let compile: Option<CompileProgramFn> =
            std::mem::transmute(dlsym(library, c"nvrtcCompileProgram".as_ptr()));
        let created = create.unwrap()(&raw mut program, source.as_ptr(), null(), 0, null(), null());
        assert_eq!(created, 0);
        compile.unwrap()(program, 1, options.as_ptr())
    }
}
