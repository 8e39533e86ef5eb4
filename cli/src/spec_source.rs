//! The job spec that a command is given: a file, and changes to it.

use std::path::PathBuf;
use std::sync::OnceLock;

use clap::Args;
use convoy_cli::settings::{Setting, parse_spec};
use convoy_common::spec::JobSpec;

use crate::checkpoints::resolve_init;
use crate::job_place::JobPlace;

#[derive(Clone, Debug, Args)]
pub(crate) struct SpecSource {
    /// The job spec, a TOML file; its relative paths start from its folder.
    #[arg(value_name = "SPEC")]
    pub(crate) path: PathBuf,
    /// Change a key of the spec, as optimizer.learning_rate=0.01; an empty value removes it. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub(crate) settings: Vec<Setting>,
    #[arg(skip)]
    spec: OnceLock<JobSpec>,
}

impl SpecSource {
    pub(crate) fn new(path: PathBuf, settings: Vec<Setting>) -> Self {
        Self {
            path,
            settings,
            spec: OnceLock::new(),
        }
    }

    /// With relative paths as they are written. A job in `model.init` is looked for in `place`. The
    /// file is read once, so all calls must name the same place.
    pub(crate) fn read(&self, place: &JobPlace) -> anyhow::Result<JobSpec> {
        if let Some(spec) = self.spec.get() {
            return Ok(spec.clone());
        }
        let bytes = convoy_documents::read_bytes::<JobSpec>(&self.path)?;
        let mut spec = parse_spec(&bytes, &self.path.display().to_string(), &self.settings)?;
        resolve_init(&mut spec, &self.folder()?, place)?;
        Ok(self.spec.get_or_init(|| spec).clone())
    }

    /// The same with absolute paths.
    pub(crate) fn resolved(&self, place: &JobPlace) -> anyhow::Result<JobSpec> {
        let mut spec = self.read(place)?;
        spec.resolve_paths(&self.folder()?);
        Ok(spec)
    }

    /// Where its relative paths start; absolute.
    pub(crate) fn folder(&self) -> anyhow::Result<PathBuf> {
        Ok(convoy_documents::base_folder(&self.path)?)
    }
}
