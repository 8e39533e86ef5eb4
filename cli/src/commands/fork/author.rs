//! Decides whether a fork (a job that continues from another job's checkpoint) needs `--trust`,
//! because it would run a script or network that another user may have written.

use std::path::Path;

use anyhow::Context;
use convoy_common::spec::{JobSpec, PythonSpec};

use crate::arguments::ForkArguments;
use crate::checkpoints::Checkpoint;
use crate::job_locator::{JobSource, LocatedJob};
use crate::trust::Author;

/// Fails if the fork needs `--trust` and lacks it. `spec` is the parent job's; its paths are
/// absolute unless that job belongs to a cluster.
pub(super) async fn check(
    arguments: &ForkArguments,
    parent: &LocatedJob,
    spec: &JobSpec,
    checkpoint: &Checkpoint,
) -> anyhow::Result<()> {
    // In a cluster, roles and `--as-admin` decide.
    let is_left_to_cluster = match &arguments.job {
        JobSource::Id(_) => parent.work_dir.is_none(),
        JobSource::Bucket(_) => arguments.locator.runs_dir().is_none(),
    };
    if is_left_to_cluster {
        return Ok(());
    }
    let author = Author::from_source(&arguments.job, parent).await?;
    let author = author.with_flag(arguments.trust);
    if author.is_trusted() {
        return Ok(());
    }
    match (&arguments.job, &spec.python) {
        // A fork takes no code or `[env]` from a bucket. It runs the local script that the spec
        // names, which is safe if that script is the user's own.
        (JobSource::Bucket(_), Some(python)) if is_users_code(python)? => {}
        _ => author.check_spec(spec)?,
    }
    if spec.model.file.is_some() {
        let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
        let network = folder.path().join("network.safetensors");
        checkpoint.export(&network, false)?;
        author.check_network(&network)?;
    }
    Ok(())
}

fn is_users_code(python: &PythonSpec) -> anyhow::Result<bool> {
    let is_users_project = python
        .project
        .as_deref()
        .map_or(Ok(true), is_users_script)?;
    Ok(is_users_project && is_users_script(&python.script)?)
}

/// Whether the script is this user's, or lies below the folder in which they ran the command.
fn is_users_script(script: &Path) -> anyhow::Result<bool> {
    // A missing script is reported when the code is listed.
    let Ok(script) = script.canonicalize() else {
        return Ok(true);
    };
    Ok(script.starts_with(std::env::current_dir()?) || Author::from_path(&script)?.is_trusted())
}
