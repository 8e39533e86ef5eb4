//! A trained model as one file, wherever it is.

use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_checkpoint::{MANIFEST_FILE, WeightsFile};
use convoy_cli::failure::error_line;
use convoy_cli::formatting::printable;
use convoy_common::spec::{JobSpec, WeightsSource};
use convoy_output::eprint_line;
use tempfile::TempDir;

use super::{Checkpoint, job_named, no_choice};
use crate::arguments::{CheckpointChoice, ModelArgument};
use crate::job_place::JobPlace;

/// The file, and the folder with which it is gone again if it was written for this.
pub(crate) struct ModelFile {
    path: PathBuf,
    name: String,
    _folder: Option<TempDir>,
}

impl ModelFile {
    /// Says which checkpoint it is.
    pub(crate) fn find(
        ModelArgument {
            model,
            choice,
            place,
        }: &ModelArgument,
    ) -> anyhow::Result<Self> {
        if is_model_file(model) {
            if choice.best || choice.step.is_some() {
                return Err(no_choice(model).into());
            }
            // Whoever uses the file reports what is wrong with it.
            if let Ok(file) = WeightsFile::open(model)
                && let Some((job, step)) = file.metadata("job").zip(file.metadata("step"))
            {
                eprint_line(printable(&format!("model: job {job} after step {step}")));
            }
            let path = model.clone();
            return Ok(Self {
                path,
                name: model.display().to_string(),
                _folder: None,
            });
        }
        let checkpoint = Checkpoint::find(model, *choice, place)?;
        eprint_line(format_args!("model: {checkpoint}"));
        let folder = tempfile::tempdir().context("there is no room for the model")?;
        let path = folder.path().join("model.safetensors");
        checkpoint.export(&path, false)?;
        Ok(Self {
            path,
            name: checkpoint.to_string(),
            _folder: Some(folder),
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

fn is_model_file(path: &Path) -> bool {
    path.is_file() && !path.ends_with(MANIFEST_FILE)
}

/// If `model.init` names a job or a checkpoint, puts a file with its model in that place, since
/// workers start from files. Relative paths start from `folder`.
pub(crate) fn resolve_init(
    spec: &mut JobSpec,
    folder: &Path,
    place: &JobPlace,
) -> anyhow::Result<()> {
    let Some(WeightsSource::File(named)) = &mut spec.model.init else {
        return Ok(());
    };
    let path = folder.join(&*named);
    let source = match path.exists() {
        true if !is_model_file(&path) => &path,
        false if job_named(named).is_some() => &*named,
        // A file, which may be on the nodes alone.
        true | false => return Ok(()),
    };
    // The caller may be inside a runtime, and this starts one.
    let find = || Checkpoint::find(source, CheckpointChoice::default(), place);
    let found = std::thread::scope(|scope| scope.spawn(find).join());
    let found = found.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let checkpoint = match found {
        Err(error) if !path.exists() => {
            // It may be a file on the nodes, and whoever needs that says if it is missing.
            eprint_line(format_args!(
                "note: model.init is taken for a file: {}",
                error_line(&error)
            ));
            return Ok(());
        }
        found => found.context("model.init can't be used")?,
    };
    let models = convoy_setup::data_folder()?.join("models");
    convoy_files::ensure_folder(&models)?;
    let (job, digest) = (
        &checkpoint.manifest.job,
        &checkpoint.manifest.weights_sha256,
    );
    *named = models.join(format!("{job}-{:.12}.safetensors", digest.to_string()));
    if !named.exists() {
        checkpoint.export(named, true)?;
    }
    eprint_line(format_args!(
        "model.init: {checkpoint}, kept as {}",
        named.display()
    ));
    if !checkpoint.manifest.is_final {
        eprint_line(
            "warning: that job may train on; to resume this one or its sweep after that, put this file into model.init",
        );
    }
    Ok(())
}
