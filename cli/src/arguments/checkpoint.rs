//! Arguments of `convoy checkpoint` and `convoy fetch`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::OutputFormat;
use crate::checkpoints::CheckpointChoice;
use crate::job_locator::{JobLocator, JobSource};

#[derive(Debug, Subcommand)]
pub(crate) enum CheckpointCommand {
    /// List the checkpoints of a job and their locations.
    #[command(visible_alias = "list")]
    Ls(LsArguments),
    /// Verify a checkpoint and write its model as one .safetensors file.
    Export(ExportArguments),
    /// Verify a checkpoint and show its contents.
    Show(ShowArguments),
}

#[derive(Debug, Args)]
pub(crate) struct ExportArguments {
    /// A job, its checkpoints folder, or a single checkpoint's folder or manifest.json.
    pub(crate) checkpoint: PathBuf,
    #[command(flatten)]
    pub(crate) choice: CheckpointChoice,
    /// The file to write.
    #[arg(long, value_name = "FILE")]
    pub(crate) out: PathBuf,
    /// Overwrite an existing file.
    #[arg(long)]
    pub(crate) force: bool,
    /// Write a description of the export as JSON to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArguments {
    /// A job, its checkpoints folder, or a single checkpoint's folder or manifest.json.
    pub(crate) checkpoint: PathBuf,
    #[command(flatten)]
    pub(crate) choice: CheckpointChoice,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

#[derive(Debug, Args)]
pub(crate) struct LsArguments {
    /// Job id, as `convoy ps` prints it, or s3://BUCKET/FOLDER/JOB.
    pub(crate) job: JobSource,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    pub(crate) output: OutputFormat,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

#[derive(Debug, Args)]
pub(crate) struct FetchArguments {
    /// Job id, as `convoy ps` prints it, or s3://BUCKET/FOLDER/JOB.
    pub(crate) job: JobSource,
    /// Output file, or a folder in which to name it after the job and step; defaults to the current
    /// folder. With --files, the folder to write; defaults to JOB-files.
    #[arg(long, value_name = "FILE|FOLDER")]
    pub(crate) out: Option<PathBuf>,
    /// Write a folder with the files and images of the job's script, and with the model as
    /// model.safetensors.
    #[arg(long)]
    pub(crate) files: bool,
    #[command(flatten)]
    pub(crate) choice: CheckpointChoice,
    /// Use the newest checkpoint, even if the job's Trainer script ends with other weights, such as
    /// the best or averaged ones.
    #[arg(long, conflicts_with_all = ["step", "best"])]
    pub(crate) last: bool,
    /// Overwrite existing files.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

impl FetchArguments {
    pub(crate) fn chooses_checkpoint(&self) -> bool {
        self.choice.step.is_some() || self.choice.best || self.last
    }
}
