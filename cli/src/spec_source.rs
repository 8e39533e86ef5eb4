//! The command-line arguments that specify a job spec: a file and `--set` overrides.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;

use clap::Args;
use convoy_cli::failure::{UsageError, diagnose};
use convoy_cli::settings::{Setting, SparesFlag, parse_spec};
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::document::decode_text;
use convoy_common::job_kind::JobKind;
use convoy_common::spec::JobSpec;

use crate::checkpoints::resolve_init;
use crate::job_locator::JobLocator;
use crate::ranking;

#[derive(Clone, Debug, Args)]
pub(crate) struct SpecSource {
    /// The job spec, a TOML file; relative paths in it are resolved against its folder.
    #[arg(value_name = "SPEC")]
    pub(crate) path: PathBuf,
    /// Override a key of the spec, as in optimizer.learning_rate=0.01; an empty value removes it.
    /// May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub(crate) settings: Vec<Setting>,
    #[command(flatten)]
    pub(crate) spares: SparesFlag,
    #[arg(skip)]
    spec: OnceLock<JobSpec>,
    /// Whether the spec that was read sets `training.best_is`.
    #[arg(skip)]
    has_best_is: OnceLock<bool>,
}

impl SpecSource {
    pub(crate) fn new(path: PathBuf, settings: Vec<Setting>) -> Self {
        Self {
            path,
            settings,
            spares: SparesFlag::default(),
            spec: OnceLock::new(),
            has_best_is: OnceLock::new(),
        }
    }

    /// Reads the spec, leaving its paths relative. A job named in `model.init` is found through
    /// `locator`. The result is cached, so all calls must pass the same locator.
    pub(crate) fn read_any(&self, locator: &JobLocator) -> anyhow::Result<JobSpec> {
        if let Some(spec) = self.spec.get() {
            return Ok(spec.clone());
        }
        let bytes = convoy_toml_files::read_bytes::<JobSpec>(&self.path)
            .map_err(|error| self.explain_if_no_file(error))?;
        let settings = self.spares.added_to(&self.settings);
        let mut spec = parse_spec(&bytes, &self.path.display().to_string(), &settings)
            .map_err(|error| self.explain_if_script(error))?;
        resolve_init(&mut spec, &self.folder()?, locator)?;
        let text = decode_text(&bytes, &self.path.display().to_string())?;
        self.has_best_is
            .get_or_init(|| ranking::has_direction(&text, &settings));
        Ok(self.spec.get_or_init(|| spec).clone())
    }

    /// Adds a hint if the path is missing, or is a folder.
    fn explain_if_no_file(&self, error: anyhow::Error) -> anyhow::Error {
        let kind = error.downcast_ref().map(io::Error::kind);
        let hint = if kind == Some(io::ErrorKind::NotFound) {
            "check the path, or write a spec with `convoy new SCRIPT` or `convoy new FOLDER`"
                .to_owned()
        } else if kind == Some(io::ErrorKind::IsADirectory) {
            let path = self.path.display();
            format!("pass a .toml file; for a dataset, write one with `convoy new {path}`")
        } else {
            return error;
        };
        let diagnostic = Diagnostic {
            code: Code::FILE_NOT_FOUND,
            ..diagnose(&error)
        };
        diagnostic.hint(hint).into()
    }

    /// Replaces the syntax errors of a Python script that was given in place of its spec.
    fn explain_if_script(&self, error: anyhow::Error) -> anyhow::Error {
        if self.path.extension() != Some(OsStr::new("py")) {
            return error;
        }
        let path = self.path.display();
        UsageError::new(format!(
            "{path} is a Python script, but this command needs a job spec"
        ))
        .hint(format!("write one with `convoy new {path}`"))
        .into()
    }

    /// Like [`Self::read_any`], but rejects a spec with a `[command]` section.
    pub(crate) fn read(&self, locator: &JobLocator) -> anyhow::Result<JobSpec> {
        let spec = self.read_any(locator)?;
        match spec.kind() {
            JobKind::Training => Ok(spec),
            JobKind::Command(_) => {
                let path = self.path.display();
                let reason =
                    format!("{path} has a [command] section, which only `convoy submit` supports");
                let error = Diagnostic::error(Code::WRONG_JOB_KIND, reason).hint(format!(
                    "to run it on a cluster, use `convoy submit {path}`"
                ));
                Err(UsageError(error).into())
            }
        }
    }

    /// Warns if the spec that was read ranks epochs by a script's own metric, but does not say
    /// whether its highest or lowest value is best.
    /// Fails if the metric's name contradicts the default. `metrics` is empty if the script was not
    /// checked.
    pub(crate) fn ranking_warning(&self, metrics: &[String]) -> anyhow::Result<Option<Diagnostic>> {
        let spec = self
            .spec
            .get()
            .filter(|_| self.has_best_is.get() == Some(&false));
        match spec.and_then(|spec| ranking::warning(spec, metrics)) {
            Some(error) if error.severity == Severity::Error => Err(UsageError(error).into()),
            warning => Ok(warning),
        }
    }

    /// Like [`Self::read_any`], with absolute paths.
    pub(crate) fn resolved(&self, locator: &JobLocator) -> anyhow::Result<JobSpec> {
        let mut spec = self.read_any(locator)?;
        spec.resolve_paths(&self.folder()?);
        Ok(spec)
    }

    /// The absolute folder of the spec file.
    pub(crate) fn folder(&self) -> anyhow::Result<PathBuf> {
        Ok(convoy_toml_files::base_folder(&self.path)?)
    }
}
