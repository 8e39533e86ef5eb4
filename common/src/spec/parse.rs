//! Parses and validates a job spec from TOML.

use std::path::{Path, PathBuf};

use super::command::TRAINING_KEYS;
use super::python::VALID_EDITION;
use super::rules::{check_rules, command, python};
use super::{JobSpec, SpecErrors, WeightsSource};
use crate::document::{self, Document, Finding};
use crate::job_kind::JobKind;

impl Document for JobSpec {
    const KIND: &'static str = "job spec";

    fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let is_content_addressed = self.model.network_sha256().is_some();
        let mut paths = Vec::new();
        if let Some(python) = &mut self.python {
            paths.push(&mut python.script);
            paths.extend(&mut python.project);
        }
        paths.extend(self.command.as_mut().map(|command| &mut command.folder));
        paths.extend(self.data.iter_mut().flat_map(|data| data.files.paths_mut()));
        paths.extend(
            self.model
                .init
                .iter_mut()
                .filter_map(WeightsSource::path_mut),
        );
        // A content address (`sha256:...`) in `model.file` is not a path.
        paths.extend(self.model.file.as_mut().filter(|_| !is_content_addressed));
        paths.push(&mut self.checkpoints.folder);
        paths.extend(&mut self.logging.tensorboard);
        paths
    }

    /// Moves a URL in `checkpoints.folder` to `checkpoints.bucket`, drops `python.edition`, and
    /// derives the defaults of a training job.
    fn derive_defaults(&mut self, has_key: impl Fn(&str, &str) -> bool) {
        let checkpoints = &mut self.checkpoints;
        if let Some(address) = checkpoints
            .folder
            .to_str()
            .filter(|text| text.contains("://"))
        {
            checkpoints.bucket = Some(address.to_owned());
            checkpoints.folder = "checkpoints".into();
        }
        if let Some(python) = &mut self.python {
            python.edition.take_if(|edition| *edition == VALID_EDITION);
        }
        match self.kind() {
            JobKind::Training => self.derive_training_defaults(has_key),
            JobKind::Command(_) => {}
        }
    }

    fn conflicting_keys(has_key: impl Fn(&str) -> bool) -> Vec<Finding> {
        if has_key("command") {
            return command::conflicts(has_key);
        }
        let keys = python::REPLACED_BY_SCRIPT.into_iter();
        keys.filter(|(key, _)| has_key("python") && has_key(key))
            .map(|(key, hint)| python::ignored(key, hint))
            .collect()
    }

    fn check_rules(&self) -> Vec<Finding> {
        check_rules(self)
    }
}

impl JobSpec {
    /// The dotted keys that a file of this spec must omit, although serialization may write their
    /// defaults.
    #[must_use]
    pub fn unused_keys(&self) -> Vec<&'static str> {
        match self.kind() {
            JobKind::Training if self.python.is_some() => {
                python::REPLACED_BY_SCRIPT.map(|(key, _)| key).to_vec()
            }
            JobKind::Training => Vec::new(),
            JobKind::Command(_) => TRAINING_KEYS.to_vec(),
        }
    }

    /// Parses and validates TOML. `file_name` is only for messages.
    ///
    /// # Errors
    /// All problems, with source locations; see [`document::parse`].
    pub fn parse(
        source: &(impl AsRef<[u8]> + ?Sized),
        file_name: &str,
    ) -> Result<Self, SpecErrors> {
        document::parse(source, file_name)
    }

    /// Resolves relative paths against `folder`; see [`document::resolve_paths`].
    pub fn resolve_paths(&mut self, folder: &Path) {
        document::resolve_paths(self, folder);
    }

    /// Derives epochs from steps. Also lowers the default `elastic.max_workers` to the number of
    /// data shards, since each worker needs one, but not below `elastic.min_workers`.
    fn derive_training_defaults(&mut self, has_key: impl Fn(&str, &str) -> bool) {
        self.training.derive_epochs();
        if has_key("elastic", "max_workers") {
            return;
        }
        // Without `training.data_shards`, use the most shards that a batch can be split into.
        let max_shards = self.training.global_batch / self.min_shard_samples() as u32;
        let shards = self.training.data_shards.unwrap_or(max_shards);
        let elastic = &mut self.elastic;
        elastic.max_workers = elastic
            .max_workers
            .min(shards.max(elastic.min_workers).max(1));
    }
}
