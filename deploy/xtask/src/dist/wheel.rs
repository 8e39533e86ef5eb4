//! The wheel: programs without any Python module, so that it fits every Python 3.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use convoy_setup::{commands, libtorch};

use super::{NAME, SUMMARY, VERSION, fill, read, write};
use crate::workspace::Workspace;

/// Lays it out in `tree`, and has the `wheel` in the folder `tool` pack it into `out`.
pub(super) fn pack(workspace: &Workspace, tree: &Path, tool: &Path, out: &Path) -> Result<()> {
    let [data, info] = ["data", "dist-info"]
        .map(|ending| tree.join(format!("{}-{VERSION}.{ending}", NAME.replace('-', "_"))));
    let glibc = fill(workspace, &data.join("scripts"), &data.join("data/share"))?;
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
