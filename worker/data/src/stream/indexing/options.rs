//! What a job or a command needs from the indexes of streamed shards.

use convoy_common::spec::{Balance, DataFiles, JobSpec};

use super::counts::{self, LazyIndex};
use super::{FooterOptions, IndexPeer};
use crate::stream::IndexKind;

#[derive(Clone, Default)]
pub struct IndexOptions {
    pub kind: IndexKind,
    /// Whether `_info.json` may replace the scans of raw samples.
    pub(crate) uses_raw_counts: bool,
    /// The number of classes, if the spec sets it.
    pub classes: Option<u32>,
    /// Whether every label must be known before training.
    pub needs_all_labels: bool,
    pub(crate) lazy: Option<LazyIndex>,
    pub(crate) footers: Option<FooterOptions>,
    /// Set by commands that only check data. Only evenly spaced tar shards of about this total size
    /// are scanned, and the others are treated as empty. If indexed shards have very many samples,
    /// some of them are skipped too. `Files::is_sampled` reports whether any shard was skipped.
    pub max_scanned_bytes: Option<u64>,
    /// Only tar shards whose names start with this prefix are scanned; the others are treated as
    /// empty.
    pub scanned_prefix: Vec<u8>,
    pub peers: Vec<IndexPeer>,
}

impl IndexOptions {
    #[must_use]
    pub fn from_spec(spec: &JobSpec) -> Self {
        let is_balanced = spec.training.balance_classes != Balance::None;
        let Some(DataFiles::Images(images)) = spec.data_files() else {
            return Self {
                kind: IndexKind::from_spec(spec),
                uses_raw_counts: spec.raw_data().is_some_and(|raw| raw.lazy_index),
                ..Self::default()
            };
        };
        Self {
            classes: spec.model.classes,
            needs_all_labels: is_balanced || counts::requires_scan(images),
            lazy: LazyIndex::from_spec(images),
            footers: FooterOptions::from_spec(images).filter(|_| images.lazy_index),
            ..Self::default()
        }
    }
}
