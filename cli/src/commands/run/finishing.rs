//! Continues a finished `convoy run` with `convoy finish`.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use convoy_cli::failure::{diagnose, emit};
use convoy_cli::summary::{self, RestOutcome};
use convoy_common::ids::JobId;
use convoy_launch::run::RestOfScript;

use crate::arguments::RunArguments;
use crate::commands::block_on;
use crate::job_locator::{LocatedJob, with_run};
use crate::rest_of_script::{KeptFiles, pending_hint, pending_note};

/// Replaces this process with `convoy finish`, unless that has already succeeded or is not wanted.
/// This process can't wait for it, because a run that shuts down is killed after a timeout.
pub(super) fn start(
    program: anyhow::Result<&Path>,
    rest: &RestOfScript,
    arguments: &RunArguments,
) -> anyhow::Result<()> {
    let (job, work_dir) = (&rest.job, &*arguments.options.work_dir);
    let summary_file = arguments.options.summary.as_deref();
    let summary_file = summary_file.filter(|file| summary::read_for_update(file, job).is_some());
    let record =
        |outcome| summary_file.map_or(Ok(()), |file| summary::record_rest(file, job, outcome));
    // If the job can't be read, `convoy finish` says why.
    let kept = find_kept_files(job, work_dir).ok();
    if kept.as_ref().is_some_and(KeptFiles::has_succeeded) {
        return record(RestOutcome::Succeeded);
    }
    // The folder is gone if `convoy rm` has removed the job's files since.
    let is_removed = kept.is_some_and(|kept| !kept.folder.exists());
    if arguments.no_finish || !rest.may_start || is_removed {
        emit(&pending_note(job.as_str(), Some(work_dir)));
        return Ok(());
    }
    let Err(error) = program.and_then(|program| exec(program, job, summary_file, arguments));
    record(RestOutcome::Failed)?;
    let error =
        diagnose(&error).context(format!("cannot start the rest of the script of job {job}"));
    Err(error
        .hint(pending_hint(job.as_str(), Some(work_dir)))
        .into())
}

fn find_kept_files(job: &JobId, work_dir: &Path) -> anyhow::Result<KeptFiles> {
    let find = async |run: &LocatedJob| {
        let spec = run.local_spec().await?.context("the job is no local run")?;
        let kept = KeptFiles::find(run, &spec).await?;
        kept.context("the job has no checkpoint")
    };
    block_on(with_run(work_dir, job, find))
}

fn exec(
    program: &Path,
    job: &JobId,
    summary_file: Option<&Path>,
    arguments: &RunArguments,
) -> anyhow::Result<!> {
    let mut command = Command::new(program);
    command.args(["finish", job.as_str()]);
    command.arg("--work-dir").arg(&arguments.options.work_dir);
    if let Some(python) = &arguments.options.python {
        command.arg("--python").arg(python);
    }
    if let Some(file) = summary_file {
        command.arg("--summary").arg(file);
    }
    command.args(arguments.trust.is_set().then_some("--trust"));
    convoy_cli::shared_locks::delete();
    Err(command.exec()).with_context(|| format!("cannot run {program:?}"))
}
