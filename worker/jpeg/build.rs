//! Compiles the C shim against the headers of the library that mozjpeg-sys built.

fn main() {
    println!("cargo::rerun-if-changed=shim");
    let headers = std::env::var_os("DEP_JPEG_INCLUDE").expect("mozjpeg-sys names its headers");
    cc::Build::new()
        .includes(std::env::split_paths(&headers))
        .file("shim/decode.c")
        .compile("convoy_jpeg_shim");
}
