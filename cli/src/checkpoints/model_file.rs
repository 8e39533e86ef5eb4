//! Resolves a model argument or `model.init` to a safetensors file, exporting it from a checkpoint
//! if necessary.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Args;
use convoy_checkpoint::{MANIFEST_FILE, SCRIPT_KEY, WeightsFile};
use convoy_cli::failure::{emit, error_line};
use convoy_cli::formatting::printable;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{JobSpec, WeightsSource};
use convoy_output::eprint_line;
use tempfile::TempDir;

use super::{Checkpoint, CheckpointChoice, as_job_id, single_model_error};
use crate::job_locator::JobLocator;
use crate::trust::{Author, TrustFlag};

/// Selects a trained model.
#[derive(Debug, Args)]
pub(crate) struct ModelArgument {
    /// A job, the folder of its checkpoints, or a .safetensors file written by `convoy export`.
    pub(crate) model: PathBuf,
    #[command(flatten)]
    pub(crate) choice: CheckpointChoice,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
    #[command(flatten)]
    trust: TrustFlag,
}

/// The file does not say which form its script has, so the hints fit all of them.
fn script_model_error(script: &str) -> Diagnostic {
    let headline = format!(
        "this model was trained by {}, so Convoy has its weights but no graph to run or export",
        printable(script)
    );
    Diagnostic::error(Code::OTHER, headline)
        .hint("download the weights with `convoy fetch JOB --out model.safetensors`")
        .hint(
            "in Python, build the model as the script does, and call its load_state_dict() with \
             weights = safetensors.torch.load_file(\"model.safetensors\")",
        )
        .hint(
            "if setup() returns several modules or parameters, each name starts with its key; \
             select \"G\" with \
             {k.removeprefix(\"G.\"): v for k, v in weights.items() if k.startswith(\"G.\")}",
        )
}

/// A model file. One that was exported from a checkpoint is temporary, and deleted on drop.
pub(crate) struct ModelFile {
    path: PathBuf,
    name: String,
    author: Author,
    _temp_folder: Option<TempDir>,
}

impl ModelFile {
    /// Locates or exports the model, and prints its job and step. Refuses the model of a script,
    /// which only that script can run, and operators that need `--trust`.
    pub(crate) fn find(argument: &ModelArgument) -> anyhow::Result<Self> {
        let model = Self::locate(argument)?;
        if let Ok(file) = WeightsFile::open(&model.path)
            && let Some(script) = file.metadata(SCRIPT_KEY)
        {
            bail!(script_model_error(script));
        }
        model.author.check_network(&model.path)?;
        Ok(model)
    }

    fn locate(
        ModelArgument {
            model,
            choice,
            locator,
            trust,
        }: &ModelArgument,
    ) -> anyhow::Result<Self> {
        if is_model_file(model) {
            if choice.best || choice.step.is_some() {
                return Err(single_model_error(model).into());
            }
            // Errors are reported later, when the file is used.
            if let Ok(file) = WeightsFile::open(model)
                && let Some((job, step)) = file.metadata("job").zip(file.metadata("step"))
            {
                eprint_line(printable(&format!("model: job {job} after step {step}")));
            }
            let path = model.clone();
            return Ok(Self {
                path,
                name: model.display().to_string(),
                author: Author::from_path(model)?.with_flag(*trust),
                _temp_folder: None,
            });
        }
        let (checkpoint, author) = Checkpoint::find_with_author(model, *choice, locator)?;
        eprint_line(format_args!("model: {checkpoint}"));
        let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
        let path = folder.path().join("model.safetensors");
        checkpoint.export(&path, false)?;
        Ok(Self {
            path,
            name: checkpoint.to_string(),
            author: author.with_flag(*trust),
            _temp_folder: Some(folder),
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

/// If `model.init` names a job or a checkpoint, exports its model and substitutes that file,
/// because workers load only files. Relative paths start from `folder`.
pub(crate) fn resolve_init(
    spec: &mut JobSpec,
    folder: &Path,
    locator: &JobLocator,
) -> anyhow::Result<()> {
    let Some(WeightsSource::File(init)) = &mut spec.model.init else {
        return Ok(());
    };
    let path = folder.join(&*init);
    let source = match path.exists() {
        // A checkpoint folder or a manifest.
        true if !is_model_file(&path) => &path,
        false if as_job_id(init).is_some() => &*init,
        // A file, which may exist only on the nodes.
        true | false => return Ok(()),
    };
    // `Checkpoint::find` starts a runtime and the caller may be inside one, so use another thread.
    let find = || Checkpoint::find(source, CheckpointChoice::default(), locator);
    let result = std::thread::scope(|scope| scope.spawn(find).join());
    let result = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let checkpoint = match result {
        Err(error) if !path.exists() => {
            // It may be a file on the nodes; if not, that is reported when it is needed.
            emit(&Diagnostic::note(format!(
                "model.init is treated as a file, since it could not be loaded as a job: {}",
                error_line(&error)
            )));
            return Ok(());
        }
        result => result.context("model.init can't be used")?,
    };
    let models = convoy_setup::data_folder()?.join("models");
    convoy_files::ensure_folder(&models)?;
    let (job, digest) = (
        &checkpoint.manifest.job,
        &checkpoint.manifest.weights_sha256,
    );
    // The name includes the weights' hash, so an existing file can be reused.
    *init = models.join(format!("{job}-{:.12}.safetensors", digest.to_string()));
    if !init.exists() {
        checkpoint.export(init, true)?;
    }
    eprint_line(format_args!(
        "model.init: {checkpoint}, saved to {}",
        init.display()
    ));
    if !checkpoint.manifest.is_final {
        emit(
            &Diagnostic::warning(
                Code::OTHER,
                "the job in model.init may continue training, which would change these starting \
                 weights",
            )
            .hint(
                "to be able to resume the new job or sweep later, set model.init to the file above",
            ),
        );
    }
    Ok(())
}
