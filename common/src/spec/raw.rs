//! Settings of a dataset with `format = "raw"`: tar shards or Parquet files whose samples a script
//! decodes itself.

use std::path::{Path, PathBuf};

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::images::{OnBroken, StreamSpec, is_remote};
use crate::document::file_path;
use crate::redaction::{LIST_SEPARATOR, split_list};

/// Each data shard keeps blocks of every source in use.
pub(super) const MAX_SOURCES: usize = 100;

/// The keys of `[data]` that go with `format = "raw"`. A list of paths is empty if its key is not
/// set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RawSpec {
    pub train: Vec<PathBuf>,
    /// Replaces `train`.
    pub sources: Vec<SourceSpec>,
    pub test: Vec<PathBuf>,
    pub validation: Vec<PathBuf>,
    pub on_broken: OnBroken,
    pub stream_sizes: StreamSpec,
    /// Whether the counts in `_info.json` replace the scans of tar shards.
    pub lazy_index: bool,
}

/// One of several datasets that are mixed for training.
#[derive(Clone, Debug, PartialEq)]
pub struct SourceSpec {
    pub name: String,
    pub train: Vec<PathBuf>,
    pub weight: f64,
}

/// One of several datasets that are mixed for training.
#[derive(Clone, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub(super) struct SourceTable {
    /// Names the source in the audit.
    #[schemars(length(min = 1))]
    #[garde(length(min = 1, max = 64))]
    name: String,
    /// Its files, in any form that `data.train` accepts.
    #[schemars(length(min = 1))]
    #[garde(custom(file_path))]
    train: PathBuf,
    /// Its share of each batch is its weight divided by the sum of all weights.
    #[garde(range(min = 1e-6, max = 1e12))]
    weight: f64,
}

impl From<SourceTable> for SourceSpec {
    fn from(table: SourceTable) -> Self {
        Self {
            name: table.name,
            train: split_paths(Some(table.train)),
            weight: table.weight,
        }
    }
}

impl From<SourceSpec> for SourceTable {
    fn from(source: SourceSpec) -> Self {
        Self {
            name: source.name,
            train: join_paths(&source.train).unwrap_or_default(),
            weight: source.weight,
        }
    }
}

impl RawSpec {
    /// All paths and URLs.
    pub fn locations_mut(&mut self) -> Vec<&mut PathBuf> {
        let sources = self.sources.iter_mut().flat_map(|source| &mut source.train);
        let held_out = self.test.iter_mut().chain(&mut self.validation);
        let training = self.train.iter_mut().chain(sources);
        training.chain(held_out).collect()
    }

    /// The streaming settings, or `None` if the files are local.
    #[must_use]
    pub fn streaming(&self) -> Option<StreamSpec> {
        let sources = self.sources.iter().flat_map(|source| &source.train);
        let first = self.train.iter().chain(sources).next()?;
        is_remote(first).then_some(self.stream_sizes)
    }
}

pub(super) fn split_paths(value: Option<PathBuf>) -> Vec<PathBuf> {
    match value.as_deref().and_then(Path::to_str) {
        Some(text) => split_list(text).into_iter().map(PathBuf::from).collect(),
        None => Vec::from_iter(value),
    }
}

pub(super) fn join_paths(paths: &[PathBuf]) -> Option<PathBuf> {
    let (first, others) = paths.split_first()?;
    let mut joined = first.clone().into_os_string();
    for path in others {
        joined.push(LIST_SEPARATOR);
        joined.push(path);
    }
    Some(joined.into())
}
