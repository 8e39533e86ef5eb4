//! Prepares what is embedded in the worker's library, so that no other file has to be installed:
//! the modules of `convoy_worker`, and the library that is built from `redirect/redirect.c`.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

const PACKAGE: &str = "convoy_worker";

fn main() {
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it"));
    compile_redirect_library(&out.join("redirect.so"));
    write_module_list(&out.join("modules.rs"));
}

fn compile_redirect_library(library: &Path) {
    println!("cargo::rerun-if-changed=redirect");
    let mut build = cc::Build::new();
    build.opt_level(2).debug(false).pic(true);
    let mut command = build.get_compiler().to_command();
    command.args(["-std=gnu11", "-shared", "redirect/redirect.c", "-ldl", "-o"]);
    let status = command.arg(library).status();
    let status = status.expect("there is a C compiler");
    assert!(status.success(), "redirect.c does not compile");
}

/// Writes a Rust array with the name and the source of each module.
fn write_module_list(list: &Path) {
    println!("cargo::rerun-if-changed={PACKAGE}");
    let mut files = Vec::new();
    find_python_files(PACKAGE, &mut files);
    files.sort();
    let mut entries = String::new();
    for file in files {
        let module = file.trim_end_matches(".py").trim_end_matches("/__init__");
        let module = module.replace('/', ".");
        let source = format!(r#"include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/{file}"))"#);
        writeln!(entries, "({module:?}, {source}),").expect("a string accepts any text");
    }
    fs::write(list, format!("[\n{entries}]\n")).expect("the output folder is writable");
}

fn find_python_files(folder: &str, files: &mut Vec<String>) {
    for entry in fs::read_dir(folder).expect("the package can be listed") {
        let entry = entry.expect("the package can be listed");
        let name = entry.file_name().to_string_lossy().into_owned();
        // Editors keep lock files and backups under hidden names.
        if name.starts_with('.') {
            continue;
        }
        let path = format!("{folder}/{name}");
        if entry.path().is_dir() {
            find_python_files(&path, files);
        } else if name.ends_with(".py") {
            files.push(path);
        }
    }
}
