//! Chooses the model that `convoy fetch` saves. By default that is the newest checkpoint, but a
//! Trainer script gets the weights with which its `fit()` or `train()` returns.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::bail;
use convoy_checkpoint::CheckpointError;
use convoy_cli::failure::emit;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::JobSpec;
use convoy_files::CreateOutcome;
use convoy_output::print_line;

use crate::arguments::FetchArguments;
use crate::checkpoints::{Checkpoint, CheckpointChoice, from_job};
use crate::commands::checkpoint::export_summary;
use crate::job_locator::{JobSource, LocatedJob};
use crate::rest_of_script::{KeptFiles, pending_note};

const LAST_HINT: &str = "add --last for the last checkpoint";

/// What is to be fetched of a job.
pub(super) struct Selection {
    choice: CheckpointChoice,
    /// Replaces the checkpoint.
    returned_weights: Option<PathBuf>,
    pub(super) kept: Option<KeptFiles>,
}

pub(super) enum Model {
    Checkpoint(Box<Checkpoint>),
    ReturnedWeights { file: PathBuf, step: u64 },
}

impl Selection {
    /// Prints a note if the selection is not simply the newest checkpoint or the chosen one.
    pub(super) async fn new(job: &LocatedJob, arguments: &FetchArguments) -> anyhow::Result<Self> {
        let mut selection = Self {
            choice: arguments.choice,
            returned_weights: None,
            kept: None,
        };
        // A model can be fetched even if this build can't read the job's spec.
        let submitted = job.jobs.spec(&job.id).await.ok();
        let spec = submitted.and_then(|reply| JobSpec::from_masked_json(&reply.spec_json).ok());
        let Some(spec) = spec else {
            return Ok(selection);
        };
        selection.kept = KeptFiles::find(job, &spec).await?;
        if arguments.chooses_checkpoint() {
            return Ok(selection);
        }
        if let Some(kept) = &selection.kept {
            selection.returned_weights = Some(kept.returned_weights()).filter(|file| file.exists());
            if !kept.has_succeeded() && matches!(arguments.job, JobSource::Id(_)) {
                emit(&pending_note(job.id.as_str(), job.work_dir.as_deref()));
            }
        }
        let loads_best = spec.python.is_some_and(|python| python.load_best);
        if selection.returned_weights.is_some() {
            let headline = "using the weights with which the script's Trainer returned, since it \
                            changed them at the end of training";
            emit(&Diagnostic::note(headline).hint(LAST_HINT));
        } else if loads_best && job.view.checkpoints.iter().any(|manifest| manifest.best) {
            selection.choice.best = true;
            let headline = "using the best checkpoint, since the spec has python.load_best";
            emit(&Diagnostic::note(headline).hint(LAST_HINT));
        }
        Ok(selection)
    }

    /// `check` is called with the model's step first, and can abort before the download.
    pub(super) async fn read(
        &self,
        job: &LocatedJob,
        check: impl Fn(u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<Model> {
        let Some(file) = self.returned_weights.clone() else {
            let checkpoint = from_job::read(job, self.choice, check).await?;
            return Ok(Model::Checkpoint(Box::new(checkpoint)));
        };
        let step = job.view.checkpoints.last().map_or(0, |last| last.step);
        check(step)?;
        Ok(Model::ReturnedWeights { file, step })
    }
}

impl Model {
    pub(super) fn step(&self) -> u64 {
        match self {
            Self::Checkpoint(checkpoint) => checkpoint.manifest.step.0,
            Self::ReturnedWeights { step, .. } => *step,
        }
    }

    /// Writes the model as a safetensors file, and prints a summary.
    pub(super) fn save(&self, out: &Path, may_replace: bool) -> anyhow::Result<()> {
        let file = match self {
            Self::Checkpoint(checkpoint) => {
                print_line(export_summary(&checkpoint.export(out, may_replace)?));
                return Ok(());
            }
            Self::ReturnedWeights { file, .. } => file,
        };
        let copy = |writer: &mut dyn io::Write| io::copy(&mut File::open(file)?, writer).map(drop);
        if may_replace {
            convoy_files::replace(out, copy)?;
        } else if let CreateOutcome::AlreadyExists = convoy_files::create_new(out, copy)? {
            bail!(CheckpointError::output_exists(out));
        }
        print_line(format_args!(
            "{}: the weights at the end of training",
            out.display()
        ));
        Ok(())
    }
}
