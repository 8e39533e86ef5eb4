//! `convoy fetch`: saves a job's model to a local file, wherever its checkpoint is stored.

mod files;
mod layout;
mod model;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::bail;
use convoy_checkpoint::CheckpointError;
use convoy_cli::failure::emit;
use convoy_cli::formatting::count;
use convoy_cli::result_file;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_common::job_kind::JobKind;
use convoy_common::spec::PORTING_HINT;
use convoy_status::JobViewKind;

use super::block_on;
use super::checkpoint::warn_about_extension;
use crate::arguments::FetchArguments;
use crate::job_locator::LocatedJob;
use model::Selection;

pub(crate) fn fetch(arguments: &FetchArguments) -> anyhow::Result<ExitCode> {
    let is_chosen = arguments.chooses_checkpoint();
    let fetch = async |job: &LocatedJob| {
        match job.view.kind() {
            JobKind::Training if !arguments.files => fetch_model(job, arguments).await?,
            JobKind::Command(_) if is_chosen => bail!(no_checkpoints_error(&job.id)),
            JobKind::Training | JobKind::Command(_) => files::fetch(job, arguments).await?,
        }
        warn_about_skipped_steps(job);
        Ok(())
    };
    block_on(arguments.locator.with_source(&arguments.job, fetch))?;
    Ok(ExitCode::SUCCESS)
}

fn no_checkpoints_error(job: &JobId) -> Diagnostic {
    let headline = format!(
        "job {job} is a plain command, but --best and --step only work when Convoy runs the \
         training loop"
    );
    Diagnostic::error(Code::WRONG_JOB_KIND, headline)
        .hint("omit the flag to get the command's files")
        .hint(PORTING_HINT)
}

fn warn_about_skipped_steps(job: &LocatedJob) {
    let (id, progress) = (&job.id, job.view.progress.as_ref());
    let skipped = progress.map_or(0, |progress| progress.skipped);
    if skipped > 0 {
        let steps = count(skipped, "step");
        let headline = format!("job {id} skipped {steps} with NaN or infinite values");
        let warning = Diagnostic::warning(Code::NOT_FINITE, headline);
        emit(&warning.hint(format!("run `convoy describe {id}` for details")));
    }
}

async fn fetch_model(job: &LocatedJob, arguments: &FetchArguments) -> anyhow::Result<()> {
    let check = |step| check_output(&output_path(arguments, &job.id, step), arguments.force);
    let selection = Selection::new(job, arguments).await?;
    let model = selection.read(job, check).await?;
    let out = output_path(arguments, &job.id, model.step());
    model.save(&out, arguments.force)?;
    warn_about_extension(&out);
    Ok(())
}

/// Returns `--out` if it is a file name, otherwise a file named after the job and step.
fn output_path(arguments: &FetchArguments, job: &JobId, step: u64) -> PathBuf {
    let name = format!("{job}-step-{step}.safetensors");
    match &arguments.out {
        None => PathBuf::from(name),
        Some(folder) if folder.is_dir() => folder.join(name),
        Some(file) => file.clone(),
    }
}

/// Validates the output path before the possibly large download starts.
fn check_output(out: &Path, may_replace: bool) -> anyhow::Result<()> {
    if !may_replace && out.exists() {
        return Err(CheckpointError::output_exists(out).into());
    }
    result_file::check("--out", out)
}
