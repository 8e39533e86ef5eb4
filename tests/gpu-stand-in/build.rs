//! Builds the stand-in's libraries into `OUT_DIR`: `driver` holds those of NVIDIA, and `libtorch`
//! is the installed libtorch, as links, with the stand-in's `libtorch_cuda.so` in it.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

const CUDA_PART: &str = "libtorch_cuda.so";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=driver");
    println!("cargo::rerun-if-env-changed=CLIPPY_ARGS");
    // Clippy runs this once more for itself, and runs no test.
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
        build_cuda_part(&installed, &lib, &driver);
    }
    Ok(())
}

fn build_driver(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let cuda = folder.join("libcuda.so");
    run(library(&cuda).arg("driver/libcuda.cpp"));
    run(library(&folder.join("libnvidia-ml.so.1"))
        .arg("driver/nvml.cpp")
        .arg(&cuda));
    // Optimised, because it adds up all gradients.
    let nccl = folder.join("nccl.o");
    run(compiler(&nccl).args(["-O1", "-c", "driver/nccl.cpp"]));
    run(library(&folder.join("libnccl.so.2")).args([&nccl, &cuda]));
    run(library(&folder.join("libnccl-without-broadcast.so"))
        .arg("-Wl,--version-script=driver/without-broadcast.map")
        .args([&nccl, &cuda]));
    Ok(())
}

/// None before `cargo xtask setup`. Tests that need it then say so, and the others still build.
fn installed_libtorch() -> Option<PathBuf> {
    println!("cargo::rerun-if-changed=libtorch");
    println!("cargo::rerun-if-env-changed=LIBTORCH");
    let folder = PathBuf::from(env::var_os("LIBTORCH")?);
    let library = folder.join("lib/libtorch_cpu.so");
    println!("cargo::rerun-if-changed={}", library.display());
    folder.canonicalize().ok().filter(|_| library.exists())
}

/// Workers load the `libtorch_cuda.so` beside their `libtorch_cpu.so`, and the installed folder is
/// not ours to write to. Returns the new `lib`.
fn link_libtorch(installed: &Path, folder: &Path) -> io::Result<PathBuf> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    let lib = folder.join("torch/lib");
    fs::create_dir_all(&lib)?;
    for entry in fs::read_dir(installed.join("lib"))? {
        let entry = entry?;
        if entry.file_name() != CUDA_PART {
            symlink(entry.path(), lib.join(entry.file_name()))?;
        }
    }
    for name in ["version.py", "build-version"] {
        symlink(installed.join(name), lib.with_file_name(name))?;
    }
    // The wheel's libtorch_cpu.so finds CUDA's runtime there.
    symlink(installed.with_file_name("nvidia"), folder.join("nvidia"))?;
    Ok(lib)
}

fn build_cuda_part(installed: &Path, lib: &Path, driver: &Path) {
    run(library(&lib.join(CUDA_PART))
        .arg("-isystem")
        .arg(installed.join("include"))
        .arg("libtorch/all.cpp")
        .arg("-L")
        .arg(lib)
        .args(["-ltorch_cpu", "-lc10"])
        .arg(driver.join("libcuda.so")));
}

/// A shared library that is known by its file's name, and finds others in its folder.
fn library(path: &Path) -> Command {
    let name = path.file_name().unwrap_or_default().display();
    let mut command = compiler(path);
    // Never unloaded: its threads outlive the handles of whoever loaded it.
    command.args(["-shared", "-Wl,-z,defs,-z,nodelete,-rpath,$ORIGIN"]);
    command.arg(format!("-Wl,-soname,{name}"));
    command
}

/// Not optimised: the time goes into libtorch's own kernels, and the build is twice as fast.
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
