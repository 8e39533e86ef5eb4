//! Compiles `redirect/redirect.c` into the shared library that `convoy_worker.pins` preloads into
//! Python processes. The library is embedded in the worker's binary, so that no extra file has to
//! be installed.

use std::path::PathBuf;

fn main() {
    println!("cargo::rerun-if-changed=redirect");
    let folder = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it"));
    let mut build = cc::Build::new();
    build.opt_level(2).debug(false).pic(true);
    let mut command = build.get_compiler().to_command();
    command.args(["-std=gnu11", "-shared", "redirect/redirect.c", "-ldl", "-o"]);
    let status = command.arg(folder.join("redirect.so")).status();
    let status = status.expect("there is a C compiler");
    assert!(status.success(), "redirect.c does not compile");
}
