//! Adds libtorch's folder to the run-time library path. Only this package's tests link libtorch.

fn main() {
    println!("cargo::rerun-if-env-changed=LIBTORCH");
    if let Some(libtorch) = std::env::var_os("LIBTORCH") {
        println!(
            "cargo::rustc-link-arg=-Wl,-rpath,{}/lib",
            libtorch.display()
        );
    }
}
