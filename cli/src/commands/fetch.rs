//! `convoy fetch`: a job's model from wherever its checkpoint lies.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use convoy_checkpoint::CheckpointError;
use convoy_cli::result_file;
use convoy_output::print_line;

use super::block_on;
use super::checkpoint::{exported, warn_about_ending};
use crate::arguments::FetchArguments;
use crate::checkpoints::of_job;
use crate::job_place::FoundJob;

/// Brings a model here.
pub(crate) fn fetch(arguments: &FetchArguments) -> anyhow::Result<ExitCode> {
    let check = |step| check(&out(arguments, step), arguments.force);
    let read = async |job: &FoundJob| of_job::read(job, arguments.choice, check).await;
    let checkpoint = block_on(arguments.place.with_job(&arguments.job, read))?;
    let out = out(arguments, checkpoint.manifest.step.0);
    print_line(exported(&checkpoint.export(&out, arguments.force)?));
    warn_about_ending(&out);
    Ok(ExitCode::SUCCESS)
}

/// The file that was named, or one of the job's name in the folder that was.
fn out(arguments: &FetchArguments, step: u64) -> PathBuf {
    let name = format!("{}-step-{step}.safetensors", arguments.job);
    match &arguments.out {
        None => PathBuf::from(name),
        Some(folder) if folder.is_dir() => folder.join(name),
        Some(file) => file.clone(),
    }
}

/// Better known before a gigabyte came than after.
fn check(out: &Path, may_replace: bool) -> anyhow::Result<()> {
    if !may_replace && out.exists() {
        let path = out.to_owned();
        return Err(CheckpointError::OutputExists { path }.into());
    }
    result_file::check("--out", out)
}
