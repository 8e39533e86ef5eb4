//! Continues a finished `convoy run` with `convoy finish`.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;
use convoy_cli::failure::emit;
use convoy_launch::run::RestOfScript;

use crate::arguments::RunArguments;
use crate::commands::block_on;
use crate::job_locator::{LocatedJob, with_run};
use crate::rest_of_script::{KeptFiles, pending_note};

/// Replaces this process with `convoy finish`, unless that has already succeeded or is not wanted.
/// This process can't wait for it, because a run that shuts down is killed after a timeout.
pub(super) fn start(rest: &RestOfScript, arguments: &RunArguments) -> anyhow::Result<()> {
    let (job, options) = (&rest.job, &arguments.options);
    if arguments.no_finish || rest.is_interrupted {
        emit(&pending_note(job.as_str(), Some(&options.work_dir)));
        return Ok(());
    }
    let is_pending = async |run: &LocatedJob| {
        let spec = run.local_spec().await?.context("the job is no local run")?;
        let kept = KeptFiles::find(run, &spec).await?;
        // The folder is gone if `convoy rm` has removed the job's files since.
        Ok(kept.is_some_and(|kept| kept.folder.exists() && !kept.has_succeeded()))
    };
    if !block_on(with_run(&options.work_dir, job, is_pending))? {
        return Ok(());
    }
    let program = std::env::current_exe().context("cannot find the convoy executable")?;
    let mut command = Command::new(program);
    command.args(["finish", job.as_str()]);
    command.arg("--work-dir").arg(&options.work_dir);
    if let Some(python) = &options.python {
        command.arg("--python").arg(python);
    }
    convoy_cli::shared_locks::delete();
    Err(command.exec()).context("cannot start `convoy finish`")
}
