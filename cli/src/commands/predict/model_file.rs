//! A trained model as one file, wherever it is.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use convoy_checkpoint::{MANIFEST_FILE, Overwrite, export};
use convoy_common::ids::JobId;
use tempfile::TempDir;

use crate::arguments::{FetchArguments, ModelArgument};
use crate::commands::fetch::fetch_model;

/// The file, and the folder with which it is gone again if it was written for this.
pub(super) struct ModelFile {
    path: PathBuf,
    _folder: Option<TempDir>,
}

impl ModelFile {
    pub(super) fn find(named: &ModelArgument) -> anyhow::Result<Self> {
        let ModelArgument {
            model,
            coordinators,
            gpu: _,
        } = named;
        if model.is_file() && !model.ends_with(MANIFEST_FILE) {
            let path = model.clone();
            return Ok(Self {
                path,
                _folder: None,
            });
        }
        let folder = tempfile::tempdir().context("there is no room for the model")?;
        let path = folder.path().join("model.safetensors");
        if model.exists() {
            export(model, &path, Overwrite::Refuse)?;
        } else {
            let arguments = FetchArguments {
                job: job(model)?,
                out: Some(path.clone()),
                step: None,
                best: false,
                force: false,
                coordinators: coordinators.clone(),
            };
            let missing = || {
                let named = model.display();
                format!(
                    "there is no file or folder {named}, and no model of a job of that name came from a cluster"
                )
            };
            fetch_model(&arguments).with_context(missing)?;
        }
        Ok(Self {
            path,
            _folder: Some(folder),
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

fn job(named: &Path) -> anyhow::Result<JobId> {
    let id = named.to_str().map(|text| JobId::try_from(text.to_owned()));
    match id {
        Some(Ok(job)) => Ok(job),
        Some(Err(_)) | None => bail!("there is no file or folder {}", named.display()),
    }
}
