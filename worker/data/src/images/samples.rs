//! The plain list that every layout yields: an image and a cell for each field of the task.

pub(crate) mod annotation;
pub(crate) mod box_format;
pub(crate) mod boxes;
pub(crate) mod cells;
pub(crate) mod classes;
pub(crate) mod objects;
pub(crate) mod regions;
pub(crate) mod rotation;
pub(crate) mod values;

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use convoy_common::task::{FieldKind, Task};

use self::annotation::Annotation;
use self::cells::Cell;
use super::error::{ImagesError, unusable};
use super::listing::Listing;
use super::lookup::composed;

/// The samples of one split. Cells hold indexes into `labels` until [`classes::assign`] runs.
pub(crate) struct SampleList {
    /// For messages.
    pub(crate) path: PathBuf,
    /// Where the files lie that cells name.
    pub(crate) folder: PathBuf,
    pub(crate) files: Listing,
    /// Sample by sample, one for each field.
    pub(crate) cells: Vec<Cell>,
    pub(crate) labels: Labels,
    /// The classes in their order, if the data list them.
    pub(crate) class_names: Vec<String>,
    /// Whether labels are names even where they are numbers.
    pub(crate) are_names: bool,
}

/// The different labels of a split, as they are written.
pub(crate) struct Labels {
    /// Each with the first file that has it.
    pub(crate) written: Vec<(String, PathBuf)>,
    indexes: HashMap<String, u32>,
    /// From the indexes of the shard that is being read to those of the split.
    renumbered: HashMap<String, String>,
    /// The file that is being read.
    pub(crate) file: PathBuf,
    /// Whether the spec names a layout. Only then are labels in different Unicode forms one.
    is_declared: bool,
}

impl Labels {
    pub(crate) fn add(&mut self, label: &str) -> u32 {
        let label = self.renumbered.get(label).map_or(label, String::as_str);
        let label = match self.is_declared {
            true => composed(label),
            false => label.into(),
        };
        if let Some(index) = self.indexes.get(&*label) {
            return *index;
        }
        let index = self.written.len() as u32;
        self.indexes.insert(label.to_string(), index);
        self.written.push((label.into_owned(), self.file.clone()));
        index
    }

    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> + Clone {
        self.written.iter().map(|(text, _)| text.as_str())
    }
}

impl SampleList {
    /// For images below `folder`. `is_declared` says whether the spec names a layout.
    pub(crate) fn new(path: &Path, folder: &Path, is_declared: bool) -> Self {
        Self {
            path: path.to_path_buf(),
            folder: folder.to_path_buf(),
            files: Listing::of(folder),
            cells: Vec::new(),
            labels: Labels {
                written: Vec::new(),
                indexes: HashMap::new(),
                renumbered: HashMap::new(),
                file: path.to_path_buf(),
                is_declared,
            },
            class_names: Vec::new(),
            are_names: false,
        }
    }

    /// The labels that follow are indexes into `names`. Shards that were written at different
    /// times may list other classes, so they are matched by name.
    pub(crate) fn begin_shard(&mut self, path: &Path, names: &[String]) {
        self.labels.renumbered.clear();
        if self.class_names.is_empty() || self.class_names == names {
            return names.clone_into(&mut self.class_names);
        }
        let reason = match names.is_empty() {
            true => "without the list of classes that others have, read by theirs",
            false => "with another list of classes than those before, matched by name",
        };
        crate::files::audit::count("shard", reason, || format!("{path:?}"));
        let mut known: HashMap<_, _> = self.class_names.iter().cloned().zip(0..).collect();
        for (own, name) in names.iter().enumerate() {
            let index = known.entry(name.clone()).or_insert_with(|| {
                self.class_names.push(name.clone());
                self.class_names.len() - 1
            });
            self.labels
                .renumbered
                .insert(own.to_string(), index.to_string());
        }
    }

    /// The cells of the next sample, which has nothing but a class.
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

    /// Adds an image with what a labelling tool says of it. A classifier's image without a class
    /// is left out.
    pub(crate) fn push_annotated(
        &mut self,
        image: &Path,
        annotation: &Annotation,
        task: &Task,
    ) -> Result<(), ImagesError> {
        let cells = task.fields().map(|field| {
            let cell = annotation.cell(&field.kind, image);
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
            crate::files::audit::count("image", "without a class, left out", example);
            return crate::files::audit::mark_used(&self.files.folder().join(image));
        }
        self.files.push(image, 0);
        self.cells.extend(cells);
    }

    pub(crate) fn retain(&mut self, kept: &[bool]) {
        let fields = self.cells.len() / kept.len().max(1);
        let mut marks = kept.iter().flat_map(|mark| vec![*mark; fields]);
        self.cells.retain(|_| marks.next() == Some(true));
        self.files = self.files.partition(|index| kept[index]).1;
    }
}
