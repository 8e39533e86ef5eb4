//! Builds the Python wheel. It has binaries and no Python modules, so it works with any Python 3.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use convoy_setup::{commands, libtorch};

use super::{NAME, SUMMARY, VERSION, install_files, read, write};
use crate::workspace::Workspace;

/// Stages the wheel in `tree` and packs it into `out`, using the `wheel` package installed in
/// `tool`.
pub(super) fn pack(workspace: &Workspace, tree: &Path, tool: &Path, out: &Path) -> Result<()> {
    let [data, info] = ["data", "dist-info"]
        .map(|suffix| tree.join(format!("{}-{VERSION}.{suffix}", NAME.replace('-', "_"))));
    let glibc = install_files(workspace, &data.join("scripts"), &data.join("data/share"))?;
    let (torch, licence, readme) = (
        libtorch::VERSION,
        env!("CARGO_PKG_LICENSE"),
        read(workspace, "README.md")?,
    );
    let metadata = format!(
        "Metadata-Version: 2.1\nName: {NAME}\nVersion: {VERSION}\nSummary: {SUMMARY}\nLicense: {licence}\n\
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
