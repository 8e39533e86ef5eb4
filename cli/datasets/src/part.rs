//! A *part* is a set of labelled images found during layout recognition: one split, or a whole
//! dataset without splits. This file also rates how well a part fits the task.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_common::spec::{BoxFormat, DataLayout, LabelsSpec, TaskName};
use convoy_common::task::{FieldKind, Task};
use convoy_data::images::layouts::{is_mask, main_target};
use convoy_data::images::lookup::parent;
use convoy_data::images::names::SplitRole;

/// A candidate for one split of the spec. Paths are relative to the survey's root.
#[derive(Clone, Debug)]
pub(crate) struct DatasetPart {
    pub(crate) layout: DataLayout,
    pub(crate) path: PathBuf,
    pub(crate) images: Option<PathBuf>,
    pub(crate) labels: Option<PathBuf>,
    pub(crate) subset: Option<String>,
    pub(crate) labels_spec: LabelsSpec,
    pub(crate) role: Option<SplitRole>,
    pub(crate) fit: TaskFit,
    /// The approximate number of images.
    pub(crate) samples: usize,
    /// A sample of the images; `masks` is a sample of their masks.
    pub(crate) examples: Vec<PathBuf>,
    pub(crate) masks: Vec<PathBuf>,
    /// The classes seen, if each image has a single class.
    pub(crate) classes: BTreeSet<String>,
    /// A sentence that explains to the user how the part was recognised.
    pub(crate) evidence: String,
    /// Guesses that the user should check.
    pub(crate) notes: Vec<String>,
    /// The formats that the boxes fit as well as that of `labels_spec`.
    pub(crate) other_box_formats: Vec<BoxFormat>,
    /// A `convoy new` flag that would use the same labels for another task, with an explanation.
    pub(crate) other_task_hint: Option<String>,
}

/// How well a part's labels fit the task, ordered best first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TaskFit {
    /// The format or the names show that the part holds the targets.
    Named,
    /// The part could hold the targets.
    Guessed,
    /// Whether the part holds the targets is unknown until it is read.
    LastResort,
    /// The part has a kind of label that the task does not use.
    OtherTask(LabelKind),
    /// The part names images but has no targets, for the given reason. It may still be a list of
    /// the images in a split.
    Unusable {
        reason: String,
        hint: Option<String>,
    },
}

/// What the images of a dataset are labelled with. If a table has several kinds, the one declared
/// first wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LabelKind {
    Boxes,
    BoxesAndMasks,
    Class,
    Masks,
    SeveralClasses,
}

impl LabelKind {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Boxes => "boxes",
            Self::BoxesAndMasks => "boxes and masks",
            Self::Class => "one class per image",
            Self::Masks => "masks",
            Self::SeveralClasses => "several classes per image",
        }
    }

    /// The built-in task for this kind of label.
    pub(crate) fn task(self) -> TaskName {
        match self {
            Self::Boxes | Self::BoxesAndMasks => TaskName::Detection,
            Self::Class => TaskName::Classification,
            Self::Masks => TaskName::Segmentation,
            Self::SeveralClasses => TaskName::MultiLabel,
        }
    }
}

/// What an annotation format holds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnnotationContent {
    pub(crate) has_boxes: bool,
    pub(crate) has_masks: bool,
    pub(crate) has_tags: bool,
}

impl AnnotationContent {
    pub(crate) const BOXES: Self = Self {
        has_boxes: true,
        has_masks: false,
        has_tags: false,
    };
    pub(crate) const MASKS: Self = Self {
        has_boxes: false,
        has_masks: true,
        has_tags: false,
    };

    /// Rates the content for `task`. With `is_only_source` it must provide every field, not just
    /// the main target.
    pub(crate) fn fit(self, task: &Task, is_only_source: bool) -> TaskFit {
        let provides = |kind: &FieldKind| match kind {
            _ if is_mask(kind) => self.has_masks,
            FieldKind::Boxes { .. } => self.has_boxes,
            FieldKind::Class => self.has_tags,
            FieldKind::Classes => self.has_tags || self.has_boxes,
            FieldKind::View => true,
            FieldKind::Mask { .. }
            | FieldKind::Instances { .. }
            | FieldKind::Text { .. }
            | FieldKind::Numbers { .. }
            | FieldKind::Image => false,
        };
        let main =
            main_target(task).filter(|main| main.kind != FieldKind::View && provides(&main.kind));
        match main.filter(|_| !is_only_source || task.fields().all(|field| provides(&field.kind))) {
            // An image's classes can be derived from its boxes, but tags are a better source.
            Some(main) if main.kind == FieldKind::Classes && !self.has_tags => TaskFit::Guessed,
            Some(_) => TaskFit::Named,
            None => TaskFit::OtherTask(match (self.has_boxes, self.has_masks) {
                (true, true) => LabelKind::BoxesAndMasks,
                (true, false) => LabelKind::Boxes,
                (false, true) => LabelKind::Masks,
                (false, false) => LabelKind::Class,
            }),
        }
    }
}

impl DatasetPart {
    pub(crate) fn new(layout: DataLayout, path: &Path, fit: TaskFit) -> Self {
        Self {
            layout,
            path: path.to_path_buf(),
            images: None,
            labels: None,
            subset: None,
            labels_spec: LabelsSpec::default(),
            role: SplitRole::from_path(path),
            fit,
            samples: 0,
            examples: Vec::new(),
            masks: Vec::new(),
            classes: BTreeSet::new(),
            evidence: String::new(),
            notes: Vec::new(),
            other_box_formats: Vec::new(),
            other_task_hint: None,
        }
    }

    /// The root folder of the part's images.
    pub(crate) fn image_folder(&self) -> &Path {
        self.images.as_deref().unwrap_or(&self.path)
    }

    /// The file or folder with the labels, as it would be passed to `--labels`.
    pub(crate) fn label_source(&self) -> PathBuf {
        // A table is its own label source, even if it refers to a folder of masks.
        let is_paired = self.layout != DataLayout::Table;
        let folder = self
            .labels
            .as_ref()
            .filter(|_| is_paired)
            .unwrap_or(&self.path);
        let pattern = self.labels_spec.label_name.as_ref();
        pattern.map_or_else(|| folder.clone(), |pattern| folder.join(pattern))
    }

    /// Narrows the part to the images under a folder called `name`. Returns `None` unless that is a
    /// split name.
    pub(crate) fn subset_below(&self, name: &str) -> Option<Self> {
        let is_below = |file: &&PathBuf| {
            let relative = file.strip_prefix(self.image_folder()).unwrap_or(file);
            parent(relative).iter().any(|folder| folder == name)
        };
        let examples = Vec::from_iter(self.examples.iter().filter(is_below).cloned());
        Some(Self {
            role: Some(SplitRole::from_name(name)?),
            subset: Some(name.to_owned()),
            samples: self.samples * examples.len() / self.examples.len().max(1),
            examples,
            ..self.clone()
        })
    }
}
