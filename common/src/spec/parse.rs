//! From TOML to a checked spec.

use std::path::{Path, PathBuf};

use super::rules::check_rules;
use super::{JobSpec, SpecErrors, WeightsSource};
use crate::document::{self, Document, Finding};
use crate::partition::MIN_SHARD_SAMPLES;

impl Document for JobSpec {
    const KIND: &'static str = "job spec";

    fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let is_kept = self.model.kept_network().is_some();
        let mut paths = self.data.files.paths_mut();
        paths.extend(
            self.model
                .init
                .iter_mut()
                .filter_map(WeightsSource::path_mut),
        );
        paths.extend(self.model.file.as_mut().filter(|_| !is_kept));
        paths.push(&mut self.checkpoints.folder);
        paths.extend(&mut self.logging.tensorboard);
        paths
    }

    /// Only lowers `elastic.max_workers` where its default would have the spec refused.
    fn derive_defaults(&mut self, is_written: impl Fn(&str, &str) -> bool) {
        if is_written("elastic", "max_workers") {
            return;
        }
        let possible = self.training.global_batch / MIN_SHARD_SAMPLES as u32;
        let shards = self.training.data_shards.unwrap_or(possible);
        let elastic = &mut self.elastic;
        elastic.max_workers = elastic
            .max_workers
            .min(shards.max(elastic.min_workers).max(1));
    }

    fn rules(&self) -> Vec<Finding> {
        check_rules(self)
    }
}

impl JobSpec {
    /// Reads a spec from TOML and checks all of it. `file_name` is only for messages.
    ///
    /// # Errors
    /// Everything that is wrong, each with its place. Syntax comes first: a document that does not parse is checked no
    /// further. Rules between keys are checked where every single value could be read.
    pub fn parse(
        source: &(impl AsRef<[u8]> + ?Sized),
        file_name: &str,
    ) -> Result<Self, SpecErrors> {
        document::parse(source, file_name)
    }

    /// As [`document::resolve_paths`].
    pub fn resolve_paths(&mut self, folder: &Path) {
        document::resolve_paths(self, folder);
    }
}
