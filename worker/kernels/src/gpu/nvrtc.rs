//! Compiles CUDA source with the NVRTC that torch brings. The result is a cubin, since an older
//! driver may not compile the PTX of a newer NVRTC.
#![expect(unsafe_code, reason = "FFI: NVRTC")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::fs;
use std::path::{Path, PathBuf};
use std::ptr::{null, null_mut};

use libloading::os::unix::{Library, RTLD_NOW};

use super::KernelError;

/// Where NVRTC lies, seen from libtorch's libraries: in NVIDIA's wheels for CUDA 13 and 12, or
/// among them.
const FOLDERS: [&str; 3] = ["../../nvidia/cu13/lib", "../../nvidia/cuda_nvrtc/lib", "."];
/// What the dynamic linker is asked for otherwise.
const NAMES: [&str; 3] = ["libnvrtc.so.13", "libnvrtc.so.12", "libnvrtc.so"];

type Program = *mut c_void;
type Text = *const c_char;
type Create =
    unsafe extern "C" fn(*mut Program, Text, Text, c_int, *const Text, *const Text) -> c_int;
type Compile = unsafe extern "C" fn(Program, c_int, *const Text) -> c_int;
type GetSize = unsafe extern "C" fn(Program, *mut usize) -> c_int;
type GetBytes = unsafe extern "C" fn(Program, *mut u8) -> c_int;
type Destroy = unsafe extern "C" fn(*mut Program) -> c_int;

pub(super) struct Nvrtc {
    library: &'static Library,
}

impl Nvrtc {
    pub(super) fn beside_loaded_libtorch() -> Result<Self, KernelError> {
        let maps = fs::read_to_string("/proc/self/maps").unwrap_or_default();
        let mapping = maps.lines().find(|line| line.ends_with("/libtorch_cpu.so"));
        let file = mapping.and_then(|line| Some(Path::new(&line[line.find('/')?..])));
        Self::beside(file.and_then(Path::parent))
    }

    /// `libraries` is the folder of libtorch's libraries.
    pub(super) fn beside(libraries: Option<&Path>) -> Result<Self, KernelError> {
        // NVRTC opens its built-ins by name without a search path, which works once they are
        // loaded. If they can't be, the compilation says so.
        for builtins in find_files(libraries, "libnvrtc-builtins.so.") {
            open(&builtins);
        }
        let mut candidates = find_files(libraries, "libnvrtc.so.");
        candidates.extend(NAMES.map(PathBuf::from));
        let library = candidates.iter().find_map(|path| open(path));
        let library = library.ok_or_else(|| error("found no libnvrtc beside libtorch"))?;
        Ok(Self { library })
    }

    /// `architecture` is 90 for compute capability 9.0.
    pub(super) fn compile(&self, source: &str, architecture: i32) -> Result<Vec<u8>, KernelError> {
        let source = CString::new(source).map_err(error)?;
        let target =
            CString::new(format!("--gpu-architecture=sm_{architecture}")).map_err(error)?;
        let options = [&*target, c"--std=c++17", c"-default-device"].map(CStr::as_ptr);
        let mut program = null_mut();
        // SAFETY: the types are those of nvrtc.h, all strings end with NUL, and the program is
        // destroyed after its last use.
        unsafe {
            let create: Create = self.function("nvrtcCreateProgram")?;
            let compile: Compile = self.function("nvrtcCompileProgram")?;
            let destroy: Destroy = self.function("nvrtcDestroyProgram")?;
            let (source, name) = (source.as_ptr(), c"convoy.cu".as_ptr());
            check(create(&raw mut program, source, name, 0, null(), null()))?;
            let outcome = match compile(program, options.len() as c_int, options.as_ptr()) {
                0 => self.output(program, "CUBIN"),
                status => {
                    let log = self.output(program, "ProgramLog").unwrap_or_default();
                    let log = String::from_utf8_lossy(&log).replace(['\n', '\0'], " ");
                    let cause = format!("NVRTC's error {status} for sm_{architecture}");
                    Err(error(format!("{cause}: {}", log.trim())))
                }
            };
            destroy(&raw mut program);
            outcome
        }
    }

    /// # Safety
    /// `program` must be alive, and `kind` a result that NVRTC returns as bytes.
    unsafe fn output(&self, program: Program, kind: &str) -> Result<Vec<u8>, KernelError> {
        let mut size = 0;
        // SAFETY: the types are those of nvrtc.h, and the buffer has the size that NVRTC asks for.
        unsafe {
            let get_size: GetSize = self.function(&format!("nvrtcGet{kind}Size"))?;
            let get_bytes: GetBytes = self.function(&format!("nvrtcGet{kind}"))?;
            check(get_size(program, &raw mut size))?;
            let mut bytes = vec![0; size];
            check(get_bytes(program, bytes.as_mut_ptr()))?;
            Ok(bytes)
        }
    }

    /// # Safety
    /// `F` must be the type of the function.
    unsafe fn function<F: Copy>(&self, name: &str) -> Result<F, KernelError> {
        // SAFETY: upheld by the caller. The library is never unloaded.
        let symbol = unsafe { self.library.get::<F>(name) };
        symbol.map(|symbol| *symbol).map_err(error)
    }
}

fn find_files(libraries: Option<&Path>, prefix: &str) -> Vec<PathBuf> {
    let listing = |folder: &&str| fs::read_dir(libraries?.join(folder)).ok();
    let entries = FOLDERS.iter().filter_map(listing).flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| entry.path())
        .collect()
}

/// The library stays loaded, since libtorch may come to use it too.
fn open(path: &Path) -> Option<&'static Library> {
    // SAFETY: loads a library whose constructors are NVIDIA's.
    let library = unsafe { Library::open(Some(path), RTLD_NOW) }.ok()?;
    Some(Box::leak(Box::new(library)))
}

fn check(status: c_int) -> Result<(), KernelError> {
    match status {
        0 => Ok(()),
        _ => Err(error(format!("NVRTC's error {status}"))),
    }
}

fn error(cause: impl ToString) -> KernelError {
    KernelError {
        operation: "compile",
        cause: cause.to_string(),
    }
}
