//! The sample list that the reader of every dataset layout produces. Each sample has an image and
//! one [`Cell`] for each *field*, which is an input or target of the model.

pub mod annotation;

pub mod boxes;
pub mod cells;
pub mod classes;
pub mod missing;
pub mod numeric;
pub mod objects;
pub(crate) mod regions;
pub(crate) mod rotation;
pub mod values;

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use convoy_common::task::{FieldKind, Task};

use self::annotation::Annotation;
use self::cells::Cell;
use super::error::{ImagesError, unusable};
use super::listing::Listing;
use super::lookup::to_nfc;
use super::shard_samples::ShardSamples;
use crate::files::Audit;

/// The samples of one split. Cells hold indexes into `labels` until [`classes::assign`] runs.
pub struct SampleList {
    /// The split's path, for error messages.
    pub(crate) path: PathBuf,
    /// The base folder of the files that cells refer to.
    pub folder: PathBuf,
    pub images: Listing,
    /// One cell per field for each sample, in sample order.
    pub cells: Vec<Cell>,
    pub labels: LabelInterner,
    pub(crate) audit: Audit,
    /// The class names in index order, if the dataset lists them.
    pub(crate) class_names: Vec<String>,
    /// Whether numeric labels are class names rather than indexes.
    pub(crate) labels_are_names: bool,
    /// If some samples' labels are read only during training (`data.lazy_index`): the indexes in
    /// `labels` of the possible labels `0`, `1` and so on. Otherwise empty.
    pub(crate) deferred_labels: Vec<u32>,
    /// A compact form of the samples of streamed shards. If it is set, it holds all samples, and
    /// `images` holds only one example per label.
    pub(crate) by_shard: Option<ShardSamples>,
}

/// Assigns an index to each distinct label string of a split.
pub struct LabelInterner {
    /// Each label, and the first file in which it occurred.
    pub entries: Vec<(String, PathBuf)>,
    indexes: HashMap<String, u32>,
    /// Maps the current shard's class indexes to the split's.
    shard_index_map: HashMap<String, String>,
    /// The file that is being read.
    pub(crate) file: PathBuf,
    /// Whether the spec names a layout. Only then are labels Unicode-normalised.
    has_explicit_layout: bool,
    /// `data.labels.numeric_labels`.
    pub(crate) has_numeric_labels: bool,
    /// The table row that is being read. Set only while a CLI command checks the data.
    pub(crate) line: Option<u64>,
    /// For each label that may mean "missing", such as `NA`: the first few lines that have it, in
    /// the file where it first occurred. Warnings quote them.
    marker_lines: HashMap<String, Vec<u64>>,
}

impl LabelInterner {
    /// Returns the label's index in `entries`, adding it if it is new.
    pub(crate) fn add(&mut self, label: &str) -> u32 {
        // Read a float such as `1.0` as the integer `1`, if labels are known to be numbers.
        let integer = numeric::as_integer(label).filter(|integer| {
            self.has_numeric_labels || self.shard_index_map.contains_key(integer)
        });
        let label = integer.as_deref().unwrap_or(label);
        // Translate a shard's own class index to the split's; see `SampleList::start_shard`.
        let label = self
            .shard_index_map
            .get(label)
            .map_or(label, String::as_str);
        let label = if self.has_explicit_layout {
            to_nfc(label)
        } else {
            label.into()
        };
        let known_index = self.indexes.get(&*label).copied();
        let is_in_first_file =
            || known_index.is_none_or(|index| self.entries[index as usize].1 == self.file);
        if let Some(line) = self.line
            && missing::may_be_marker(&label)
            && is_in_first_file()
        {
            let lines = self.marker_lines.entry(label.to_string()).or_default();
            if lines.len() < missing::MAX_EXAMPLES && lines.last() != Some(&line) {
                lines.push(line);
            }
        }
        if let Some(index) = known_index {
            return index;
        }
        let index = self.entries.len() as u32;
        self.indexes.insert(label.to_string(), index);
        self.entries.push((label.into_owned(), self.file.clone()));
        index
    }

    /// Removes the labels for which `is_removed` is set. Returns the new index for each old one.
    /// The entries of removed labels are meaningless.
    fn remove(&mut self, is_removed: &[bool]) -> Vec<u32> {
        let mut new_indexes = Vec::new();
        self.indexes.clear();
        for (entry, is_removed) in std::mem::take(&mut self.entries)
            .into_iter()
            .zip(is_removed)
        {
            let index = self.entries.len() as u32;
            new_indexes.push(index);
            if !is_removed {
                self.indexes.insert(entry.0.clone(), index);
                self.entries.push(entry);
            }
        }
        new_indexes
    }

    pub fn texts(&self) -> impl Iterator<Item = &str> + Clone {
        self.entries.iter().map(|(text, _)| text.as_str())
    }
}

impl SampleList {
    /// Creates an empty list for images under `folder`.
    pub fn new(audit: &Audit, path: &Path, folder: &Path, has_explicit_layout: bool) -> Self {
        Self {
            path: path.to_path_buf(),
            folder: folder.to_path_buf(),
            images: Listing::new(folder),
            cells: Vec::new(),
            labels: LabelInterner {
                entries: Vec::new(),
                indexes: HashMap::new(),
                shard_index_map: HashMap::new(),
                file: path.to_path_buf(),
                has_explicit_layout,
                has_numeric_labels: false,
                line: None,
                marker_lines: HashMap::new(),
            },
            audit: audit.clone(),
            class_names: Vec::new(),
            labels_are_names: false,
            deferred_labels: Vec::new(),
            by_shard: None,
        }
    }

    /// Starts a shard whose labels are indexes into `names`. Shards written at different times may
    /// list different classes, so classes are matched by name.
    pub(crate) fn start_shard(&mut self, path: &Path, names: &[String]) {
        self.labels.shard_index_map.clear();
        // The first class list becomes the split's. A shard with the same list needs no mapping.
        if self.class_names.is_empty() || self.class_names == names {
            return names.clone_into(&mut self.class_names);
        }
        let reason = match names.is_empty() {
            true => "without a class list (using the list from the other shards)",
            false => {
                "with a different class list from earlier shards (classes are matched by name)"
            }
        };
        self.audit.count("shard", reason, || format!("{path:?}"));
        let mut index_by_name: HashMap<_, _> = self.class_names.iter().cloned().zip(0..).collect();
        for (shard_index, name) in names.iter().enumerate() {
            let index = index_by_name.entry(name.clone()).or_insert_with(|| {
                self.class_names.push(name.clone());
                self.class_names.len() - 1
            });
            self.labels
                .shard_index_map
                .insert(shard_index.to_string(), index.to_string());
        }
    }

    /// Appends the cells of a sample whose only target is a class.
    pub(crate) fn push_class(&mut self, label: &str, task: &Task) {
        let label = self.labels.add(label);
        let cells = task
            .fields()
            .map(|field| match field.kind == FieldKind::Class {
                true => Cell::Class(label),
                false => Cell::Missing,
            });
        self.cells.extend(cells);
    }

    /// Adds an image with its annotation. For a classifier, an image without a class is skipped.
    pub(crate) fn push_annotated(
        &mut self,
        image: &Path,
        annotation: &Annotation,
        task: &Task,
    ) -> Result<(), ImagesError> {
        let cells = task.fields().map(|field| {
            let cell = annotation.to_cell(&self.audit, &field.kind, image);
            cell.map_err(|reason| format!("{image:?}: {}: {reason}", field.name))
        });
        let cells: Result<Vec<Cell>, _> = cells.collect();
        let cells = cells.map_err(|reason| unusable(&self.labels.file, reason))?;
        self.push(image, cells, task);
        Ok(())
    }

    pub(crate) fn push(&mut self, image: &Path, cells: Vec<Cell>, task: &Task) {
        if task.is_classifier && matches!(cells[..], [Cell::Missing]) {
            let example = || format!("{image:?}");
            self.audit
                .count("image", "skipped (no class label)", example);
            return self.audit.mark_used(&self.images.folder().join(image));
        }
        // The 0 is a placeholder for the listing's label, which is set once classes are assigned.
        self.images.push(image, 0);
        self.cells.extend(cells);
    }

    /// Keeps the samples whose entry in `keep` is true.
    pub(crate) fn retain(&mut self, keep: &[bool]) {
        // Each sample has this many consecutive cells, so repeat its flag for each of them.
        let fields = self.cells.len() / keep.len().max(1);
        let mut flags = keep.iter().flat_map(|flag| vec![*flag; fields]);
        self.cells.retain(|_| flags.next() == Some(true));
        self.images = self.images.partition(|index| keep[index]).1;
    }
}
