//! Lets this package's binary and tests find libtorch.

fn main() {
    println!("cargo::rerun-if-env-changed=CONVOY_DIST");
    // Packaged builds get no rpath: on another machine, anyone might put libraries at that path.
    let is_packaged = std::env::var_os("CONVOY_DIST").is_some();
    if let Some(lib) = std::env::var_os("DEP_CONVOY_TORCH_LIB").filter(|_| !is_packaged) {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{}", lib.display());
    }
}
