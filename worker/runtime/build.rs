//! Lets this package's tests find libtorch, which only they link.

fn main() {
    println!("cargo::rerun-if-env-changed=LIBTORCH");
    if let Some(libtorch) = std::env::var_os("LIBTORCH") {
        println!(
            "cargo::rustc-link-arg=-Wl,-rpath,{}/lib",
            libtorch.display()
        );
    }
}
