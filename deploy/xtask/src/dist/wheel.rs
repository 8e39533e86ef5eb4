//! Builds the Python wheel. It has the binaries, which pip installs under any Python 3, and the
//! package `convoy`, which needs Python 3.10.

mod links;

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use convoy_setup::{commands, libtorch};

use super::{LICENCE_FILES, NAME, SUMMARY, VERSION, copy_sources, install_files, read, write};
use crate::workspace::Workspace;
use links::Repository;

/// `Requires-Python` admits the system Python of RHEL 8, because the programs need no Python.
const FIXED_METADATA: &str = "\
Keywords: pytorch,distributed training,fault tolerance,elastic training,reproducibility
Classifier: Development Status :: 3 - Alpha
Classifier: Intended Audience :: Science/Research
Classifier: Operating System :: POSIX :: Linux
Classifier: Programming Language :: Python :: 3
Classifier: Programming Language :: Rust
Classifier: Topic :: Scientific/Engineering :: Artificial Intelligence
Classifier: Topic :: System :: Distributed Computing
Requires-Python: >=3.6
";

/// Stages the wheel in `tree` and packs it into `out`, using the `wheel` package installed in
/// `tool`.
pub(super) fn pack(
    workspace: &Workspace,
    programs: &Path,
    tree: &Path,
    tool: &Path,
    out: &Path,
) -> Result<()> {
    let data = tree.join(folder_name("data"));
    let glibc = install_files(
        workspace,
        programs,
        &data.join("scripts"),
        &data.join("data/share"),
    )?;
    pack_with_package(workspace, tree, glibc, tool, out)
}

fn folder_name(suffix: &str) -> String {
    format!("{}-{VERSION}.{suffix}", NAME.replace('-', "_"))
}

/// Adds the Python package and the metadata to the binaries in `tree`, and packs it.
fn pack_with_package(
    workspace: &Workspace,
    tree: &Path,
    glibc: u32,
    tool: &Path,
    out: &Path,
) -> Result<()> {
    copy_sources(
        &workspace.root.join("deploy/python/convoy"),
        &tree.join("convoy"),
    )?;
    let info = tree.join(folder_name("dist-info"));
    let mut licence_fields = String::new();
    for name in LICENCE_FILES {
        write(&info.join("licenses").join(name), &read(workspace, name)?)?;
        licence_fields += &format!("License-File: {name}\n");
    }
    let torch = libtorch::VERSION;
    let licence = env!("CARGO_PKG_LICENSE");
    let repository = Repository::from_environment();
    let urls = repository
        .as_ref()
        .map(Repository::project_urls)
        .unwrap_or_default();
    let readme = links::for_package_index(&read(workspace, "README.md")?, repository.as_ref());
    let metadata = format!(
        "Metadata-Version: 2.4\nName: {NAME}\nVersion: {VERSION}\nSummary: {SUMMARY}\nLicense-Expression: {licence}\n\
         {licence_fields}{urls}{FIXED_METADATA}\
         Provides-Extra: torch\nRequires-Dist: torch=={torch}; extra == \"torch\"\n\
         Description-Content-Type: text/markdown\n\n{readme}"
    );
    write(&info.join("METADATA"), &metadata)?;
    write(
        &info.join("WHEEL"),
        &format!(
            "Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: false\nTag: py3-none-manylinux_2_{glibc}_x86_64\n"
        ),
    )?;
    let mut wheel = Command::new("python3");
    wheel
        .env("PYTHONPATH", tool)
        .args(["-m", "wheel", "pack", "--dest-dir"])
        .args([out, tree]);
    commands::capture(&mut wheel, "packing the wheel").map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wheel_has_the_typed_package_and_no_bytecode() {
        let workspace = Workspace::locate().unwrap();
        let tool = crate::python::WHEEL.folder(&workspace);
        if !tool.exists() {
            convoy_skip::report_skipped("needs wheel, which `cargo xtask test` installs");
            return;
        }
        let (tree, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        pack_with_package(&workspace, tree.path(), 28, &tool, out.path()).unwrap();
        let wheel = out.path().read_dir().unwrap().next().unwrap().unwrap();
        let mut list = Command::new("python3");
        list.args(["-m", "zipfile", "--list"]).arg(wheel.path());
        let listing = commands::capture(&mut list, "listing the wheel").unwrap();
        let files = Vec::from_iter(listing.lines().filter_map(|line| line.split(' ').next()));
        for file in ["convoy/__init__.py", "convoy/_job.py", "convoy/py.typed"] {
            assert!(files.contains(&file), "{listing}");
        }
        assert!(!listing.contains(".pyc") && !listing.contains("backend.py"));
    }
}
