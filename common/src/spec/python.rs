//! The job spec's `[python]` table: a script that defines the model, data, loss and optimizer.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::is_default;
use crate::document::file_path;

/// The limit on command-line arguments, far more than any real command has.
pub(super) const MAX_ARGUMENTS: usize = 1_000;

/// The limits on `accept`, far above the number and length of the names that exist.
const MAX_ACCEPTED_NAMES: usize = 100;
const MAX_ACCEPTED_NAME_BYTES: usize = 100;

/// The only valid `edition`, which `convoy new` used to write.
pub(super) const VALID_EDITION: u32 = 2;

/// Your own PyTorch code.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct PythonSpec {
    /// The Python file. Its folder is the job's code, except for files such as secrets and those
    /// that `.gitignore` excludes.
    #[schemars(length(min = 1))]
    #[garde(custom(file_path))]
    pub script: PathBuf,
    /// Has no effect, and may be removed. Only 2 is valid. Default: none.
    // Parsing drops a valid value, so that specs with and without the key are equal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(skip)]
    pub(super) edition: Option<u32>,
    /// A parent folder of the script, to use as the job's code and working directory. Default: the
    /// script's folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(file_path)))]
    pub project: Option<PathBuf>,
    /// The script's command line, as `sys.argv[1:]`. `--set python.arguments.lr=0.1` changes the
    /// value of `--lr`, or of Hydra's `lr=`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = MAX_ARGUMENTS))]
    pub arguments: Vec<String>,
    /// Run the script as `__main__`, and take over where it calls `train()` of a Hugging Face
    /// `Trainer` or `fit()` of a Lightning `Trainer`. Each data shard is then a rank with a copy of
    /// that Trainer.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub main: bool,
    /// Features of the script that Convoy can't run, and that it may leave out although they change
    /// the training, such as `"strategy"`. The error that refuses one gives its name. Default:
    /// none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(
        length(max = MAX_ACCEPTED_NAMES),
        inner(length(min = 1, max = MAX_ACCEPTED_NAME_BYTES))
    )]
    pub accept: Vec<String>,
    /// The job's model is its best checkpoint instead of its last, as with Hugging Face's
    /// `load_best_model_at_end`. `convoy fetch` and the rest of the script then get that one. Needs
    /// `main`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub load_best: bool,
    /// The functions with which the script trains. A script with `main` has none of them.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub form: ScriptForm,
    /// Make each data shard a rank of `torch.distributed`, so that collectives and `SyncBatchNorm`
    /// see the whole batch. `main` and the form `"step"` imply this.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub ranks: bool,
    /// Let the script's `sampler()`, or that of its Trainer's DataLoader, choose the samples of
    /// each epoch.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub sampler: bool,
    /// Let the script's `decode()` turn each raw sample of `[data]` into what `collate()` gets.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub decode: bool,
    /// Call the script's `report()` at each evaluation. It returns images or writes files.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub report: bool,
    /// Clip gradients to this 2-norm, taken over all trained weights. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1e-9, max = 1e9))]
    pub clip_norm: Option<f64>,
    /// Arguments of the script's functions, by name. Default: the script's own defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[garde(skip)]
    pub parameters: BTreeMap<String, serde_json::Value>,
}

/// The functions with which a script trains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ScriptForm {
    /// `model()`, `optimizer()` and `loss()`. Convoy runs the backward pass and the update.
    #[default]
    Loss,
    /// `setup()` and `step()`, the body of a DDP loop.
    Step,
}

impl PythonSpec {
    /// Whether each data shard (micro-batch) is a `torch.distributed` rank, with its own replica of
    /// the script's state.
    #[must_use]
    pub fn has_ranks(&self) -> bool {
        self.main || self.asks_for_ranks()
    }

    /// Whether a key other than `main` gives the job ranks.
    pub(super) fn asks_for_ranks(&self) -> bool {
        self.ranks || self.form == ScriptForm::Step
    }

    /// The folder whose files are submitted as the job's code.
    #[must_use]
    pub fn code_folder(&self) -> &Path {
        let folder = self.project.as_deref().or(self.script.parent());
        folder.unwrap_or(&self.script)
    }

    /// Makes `folder` the job's code folder. The script keeps its path relative to the code folder.
    pub fn move_to(&mut self, folder: &Path) {
        let inside = self.script.strip_prefix(self.code_folder()).ok();
        let name = Path::new(self.script.file_name().unwrap_or_default());
        // Use the script's path within the old code folder, or else only its file name. With the
        // project "." and the script "tools/train.py", `strip_prefix` fails, but the script's path
        // is already relative to the project; `in_dot` covers that case.
        let relative = Some(self.script.as_path()).filter(|script| script.is_relative());
        let in_dot = relative.filter(|_| self.code_folder() == Path::new("."));
        self.script = folder.join(inside.or(in_dot).unwrap_or(name));
        if let Some(project) = &mut self.project {
            folder.clone_into(project);
        }
    }
}
