//! The job spec's `[logging]` table: where training metrics are written.

use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::document::file_path;

/// Where training metrics are written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct LoggingSpec {
    /// Folder for TensorBoard event files; each job creates its own subfolder. Default: the log
    /// folder of the worker that writes them, so a multi-node job should set a shared folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    #[garde(inner(custom(file_path)))]
    pub tensorboard: Option<PathBuf>,
    /// Record each sample's loss in each epoch, for `convoy samples`. This takes about 8 bytes per
    /// sample per epoch in `checkpoints.folder`, and results are unaffected. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(skip)]
    pub sample_losses: Option<bool>,
}

impl LoggingSpec {
    #[must_use]
    pub fn records_sample_losses(&self) -> bool {
        self.sample_losses.unwrap_or(true)
    }

    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
