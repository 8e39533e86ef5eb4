//! Compiles the C++ shim against the libtorch that torch-sys found, and exports libtorch's location
//! as `DEP_CONVOY_TORCH_LIB` for the packages that link binaries and tests.

use std::path::{Path, PathBuf};

fn main() {
    println!("cargo::rerun-if-changed=shim");
    println!("cargo::rerun-if-changed=../kernels/src/gpu/norm.h");
    println!("cargo::rerun-if-env-changed=CLIPPY_ARGS");
    let Some(lib) = std::env::var_os("DEP_TCH_LIBTORCH_LIB").map(PathBuf::from) else {
        panic!(
            "torch-sys did not report the location of libtorch: run `cargo xtask quickstart`, or \
             set LIBTORCH to a libtorch 2.11.0"
        );
    };
    // Clippy reruns this script but links nothing, so skip the compilation.
    if std::env::var_os("CLIPPY_ARGS").is_none() {
        compile_shim(&lib);
    }
    println!("cargo::metadata=lib={}", lib.display());
    println!("cargo::rustc-link-arg=-Wl,-rpath,{}", lib.display());
}

fn compile_shim(lib: &Path) {
    let mimalloc = std::env::var_os("DEP_MIMALLOC_INCLUDE_DIR")
        .expect("libmimalloc-sys says where its header is");
    let x86 = std::env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "x86_64");
    let include = lib.with_file_name("include");
    let mut shim = cpp_build(x86);
    shim.opt_level(2)
        // Without OpenMP, libtorch's `parallel_for` is a serial loop. torch-sys links the library.
        .flag("-fopenmp")
        .include(&include)
        .include(include.join("torch/csrc/api/include"))
        .define("_GLIBCXX_USE_CXX11_ABI", "1")
        .include(mimalloc)
        .file("shim/all.cpp")
        .compile("convoy_torch_shim");
    compile_kernels(x86, "normalise", "baseline", &[]);
    if x86 {
        // The extensions that libtorch requires to report AVX512 capability.
        let avx512 = ["f", "vl", "bw", "dq"].map(|extension| format!("-mavx512{extension}"));
        let flags: Vec<&str> = avx512.iter().map(String::as_str).chain(["-mfma"]).collect();
        let avx2 = ["-mavx2", "-mfma"];
        for family in ["depthwise", "normalise", "winograd"] {
            compile_kernels(x86, family, "avx2", &avx2);
            compile_kernels(x86, family, "avx512", &flags);
        }
        compile_kernels(x86, "direct", "avx2", &avx2);
    }
}

/// Compiles the kernels of `family` for one instruction set, exported as the table
/// `{family}_{isa}`. The table to use is chosen at run time.
fn compile_kernels(x86: bool, family: &str, isa: &str, flags: &[&str]) {
    let mut build = cpp_build(x86);
    for flag in flags {
        build.flag(flag);
    }
    build
        .opt_level(3)
        // Silences a note about an old ABI change for vector arguments. Ours are only passed within
        // one file.
        .flag_if_supported("-Wno-psabi")
        .define("CONVOY_KERNELS", format!("{family}_{isa}").as_str())
        .file(format!("shim/{family}_kernels.cpp"))
        .compile(&format!("convoy_{family}_{isa}"));
}

fn cpp_build(x86: bool) -> cc::Build {
    let mut build = cc::Build::new();
    build.cpp(true).std("c++17").warnings(false);
    if x86 {
        build.define("CONVOY_X86", None);
    }
    build
}
