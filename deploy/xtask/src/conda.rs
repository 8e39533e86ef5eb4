//! Installs tools from conda-forge when distributions lack the required version.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use convoy_setup::commands;

use crate::steps::StepOutcome;

/// Installs `packages` into `prefix`, unless it already contains all of `files`.
pub(crate) fn install(prefix: &Path, packages: &[&str], files: &[&str]) -> Result<StepOutcome> {
    if files.iter().all(|file| prefix.join(file).exists()) {
        return Ok(StepOutcome::UpToDate("nothing is missing".to_owned()));
    }
    let mut create = Command::new("micromamba");
    create.args(["create", "--yes", "--quiet", "--channel", "conda-forge"]);
    create.arg("--prefix").arg(prefix).args(packages);
    commands::capture(&mut create, "micromamba").with_context(|| {
        format!(
            "install micromamba, or run `conda create --channel conda-forge --prefix {} {}`",
            prefix.display(),
            packages.join(" ")
        )
    })?;
    Ok(StepOutcome::Done)
}
