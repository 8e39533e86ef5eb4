//! Builds the GPU stand-in (fake CUDA libraries that compute on the CPU) into `OUT_DIR`. `driver/`
//! gets the replacements for NVIDIA's libraries. `libtorch/` gets symlinks to the installed
//! libtorch, plus a fake `libtorch_cuda.so`.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

const LIBTORCH_CUDA: &str = "libtorch_cuda.so";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=driver");
    println!("cargo::rerun-if-changed=../../worker/kernels/src/gpu");
    println!("cargo::rerun-if-env-changed=CLIPPY_ARGS");
    // Clippy runs build scripts separately, and does not need the libraries.
    if env::var_os("CLIPPY_ARGS").is_some() {
        return Ok(());
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let driver = out.join("driver");
    build_driver(&driver)?;
    if env::var_os("CARGO_FEATURE_LIBTORCH").is_some()
        && let Some(installed) = installed_libtorch()
    {
        let lib = link_libtorch(&installed, &out.join("libtorch"))?;
        build_libtorch_cuda(&installed, &lib, &driver);
    }
    Ok(())
}

fn build_driver(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let cuda = folder.join("libcuda.so");
    // Optimised, because they pass over all gradients. A misaligned access traps, as on a GPU.
    let kernels = folder.join("kernels.o");
    run(compiler(&kernels)
        .args(["-O2", "-fno-strict-aliasing", "-Wno-unknown-pragmas"])
        .args(["-fsanitize=alignment", "-fsanitize-undefined-trap-on-error"])
        .args(["-c", "driver/kernels.cpp"]));
    run(shared_library(&cuda)
        .arg("driver/libcuda.cpp")
        .arg(&kernels));
    // Without a version, so that PyTorch's libraries still get the real one.
    run(shared_library(&folder.join("libnvrtc.so")).arg("driver/nvrtc.cpp"));
    run(shared_library(&folder.join("libnvidia-ml.so.1"))
        .arg("driver/nvml.cpp")
        .arg(&cuda));
    // Optimised, because it adds up all gradients.
    let nccl = folder.join("nccl.o");
    run(compiler(&nccl).args(["-O1", "-c", "driver/nccl.cpp"]));
    run(shared_library(&folder.join("libnccl.so.2")).args([&nccl, &cuda]));
    run(shared_library(&folder.join("libnccl-without-broadcast.so"))
        .arg("-Wl,--version-script=driver/without-broadcast.map")
        .args([&nccl, &cuda]));
    Ok(())
}

/// `None` before `cargo xtask setup` has run. Tests that need libtorch then report that; the others
/// still build.
fn installed_libtorch() -> Option<PathBuf> {
    println!("cargo::rerun-if-changed=libtorch");
    println!("cargo::rerun-if-env-changed=LIBTORCH");
    let folder = PathBuf::from(env::var_os("LIBTORCH")?);
    let library = folder.join("lib/libtorch_cpu.so");
    if !library.exists() {
        // A path that never exists, so that this runs again even if an old libtorch is linked in.
        println!("cargo::rerun-if-changed=libtorch/not-installed");
        return None;
    }
    println!("cargo::rerun-if-changed={}", library.display());
    folder.canonicalize().ok()
}

/// Mirrors the installed libtorch with symlinks and returns the new `lib` folder. Workers load the
/// `libtorch_cuda.so` next to their `libtorch_cpu.so`, and we must not write to the installation.
fn link_libtorch(installed: &Path, folder: &Path) -> io::Result<PathBuf> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    let lib = folder.join("torch/lib");
    fs::create_dir_all(&lib)?;
    for entry in fs::read_dir(installed.join("lib"))? {
        let entry = entry?;
        if entry.file_name() != LIBTORCH_CUDA {
            symlink(entry.path(), lib.join(entry.file_name()))?;
        }
    }
    for name in ["version.py", "build-version"] {
        symlink(installed.join(name), lib.with_file_name(name))?;
    }
    // The wheel's libtorch_cpu.so looks for the CUDA runtime in this sibling folder.
    symlink(installed.with_file_name("nvidia"), folder.join("nvidia"))?;
    Ok(lib)
}

fn build_libtorch_cuda(installed: &Path, lib: &Path, driver: &Path) {
    run(shared_library(&lib.join(LIBTORCH_CUDA))
        .arg("-isystem")
        .arg(installed.join("include"))
        .arg("libtorch/all.cpp")
        .arg("-L")
        .arg(lib)
        .args(["-ltorch_cpu", "-lc10"])
        .arg(driver.join("libcuda.so")));
}

/// A command that builds a shared library, with its file name as soname and its folder as rpath.
fn shared_library(path: &Path) -> Command {
    let name = path.file_name().unwrap_or_default().display();
    let mut command = compiler(path);
    // `nodelete`: the library's threads may outlive all handles to it.
    command.args(["-shared", "-Wl,-z,defs,-z,nodelete,-rpath,$ORIGIN"]);
    command.arg(format!("-Wl,-soname,{name}"));
    command
}

/// Unoptimised, which halves the build time. Run time is dominated by libtorch's own kernels.
fn compiler(output: &Path) -> Command {
    let mut build = cc::Build::new();
    build.cpp(true).std("c++17").opt_level(0).debug(false);
    let mut command = build.get_compiler().to_command();
    command.args(["-pthread", "-o"]).arg(output);
    command
}

fn run(command: &mut Command) {
    let status = command.status().expect("the C++ compiler runs");
    assert!(status.success(), "{command:?} failed: {status}");
}
