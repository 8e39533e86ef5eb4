//! A set of labelled images that one layout has found: a split, or a whole dataset without splits.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_common::spec::{DataLayout, LabelsSpec, TaskName};
use convoy_common::task::{FieldKind, Task};

use super::names::Role;
use super::survey::{MAX_EXAMPLES, Survey};
use crate::images::layouts::{is_mask, main_target};
use crate::images::lookup::parent;

/// Its paths are from the root of the survey, and become the keys of one split.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) layout: DataLayout,
    pub(crate) path: PathBuf,
    pub(crate) images: Option<PathBuf>,
    pub(crate) labels: Option<PathBuf>,
    pub(crate) subset: Option<String>,
    pub(crate) keys: LabelsSpec,
    pub(crate) role: Option<Role>,
    pub(crate) fit: Fit,
    /// About how many images it has.
    pub(crate) samples: usize,
    /// Some of them, and of their masks.
    pub(crate) examples: Vec<PathBuf>,
    pub(crate) masks: Vec<PathBuf>,
    /// Those that were seen, where each image has one.
    pub(crate) classes: BTreeSet<String>,
    /// A sentence.
    pub(crate) evidence: String,
    /// Guesses that the user should check.
    pub(crate) notes: Vec<String>,
}

/// How well a part suits the network, the best first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fit {
    /// Its format or its names say that it holds the targets.
    Named,
    /// It could hold them.
    Guessed,
    /// Only reading it will tell.
    LastResort,
    /// It holds these labels, which the network does not take.
    OtherTask(LabelKind),
    /// It names images, and has no targets for this reason. It may be the list of a split.
    Unusable(String),
}

/// What the images of a dataset are labelled with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the names say it")]
pub enum LabelKind {
    Boxes,
    BoxesAndMasks,
    Class,
    Masks,
    SeveralClasses,
}

impl LabelKind {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Boxes => "boxes",
            Self::BoxesAndMasks => "boxes and masks",
            Self::Class => "classes of whole images",
            Self::Masks => "masks",
            Self::SeveralClasses => "several classes for an image",
        }
    }

    /// The built-in task that learns them.
    pub(super) fn task(self) -> TaskName {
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
pub(crate) struct Content {
    pub(crate) has_boxes: bool,
    pub(crate) has_masks: bool,
    pub(crate) has_tags: bool,
}

impl Content {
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

    /// If `is_all`, no other file can give the fields beside the main target.
    pub(crate) fn fit(self, task: &Task, is_all: bool) -> Fit {
        let gives = |kind: &FieldKind| match kind {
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
            main_target(task).filter(|main| main.kind != FieldKind::View && gives(&main.kind));
        match main.filter(|_| !is_all || task.fields().all(|field| gives(&field.kind))) {
            Some(main) if main.kind == FieldKind::Classes && !self.has_tags => Fit::Guessed,
            Some(_) => Fit::Named,
            None => Fit::OtherTask(match (self.has_boxes, self.has_masks) {
                (true, true) => LabelKind::BoxesAndMasks,
                (true, false) => LabelKind::Boxes,
                (false, true) => LabelKind::Masks,
                (false, false) => LabelKind::Class,
            }),
        }
    }
}

impl Part {
    pub(crate) fn new(layout: DataLayout, path: &Path, fit: Fit) -> Self {
        Self {
            layout,
            path: path.to_path_buf(),
            images: None,
            labels: None,
            subset: None,
            keys: LabelsSpec::default(),
            role: Role::from_path(path),
            fit,
            samples: 0,
            examples: Vec::new(),
            masks: Vec::new(),
            classes: BTreeSet::new(),
            evidence: String::new(),
            notes: Vec::new(),
        }
    }

    /// Finds the images that its file names, by some of those names.
    pub(crate) fn with_images(mut self, survey: &Survey<'_>, names: &[String]) -> Option<Self> {
        let Some(found) = survey.locate(names, parent(&self.path), self.role) else {
            let reason = format!(
                "{:?} names images such as {:?}, which are not in or below its folder",
                self.path,
                names.first()?
            );
            return Some(Self {
                fit: Fit::Unusable(reason),
                ..self
            });
        };
        let different = BTreeSet::from_iter(&found.files).len();
        self.samples = self.samples * different / names.len().max(1);
        self.role = self.role.or(Role::from_path(&found.folder));
        (self.images, self.examples) = (Some(found.folder), found.files);
        Some(self)
    }

    /// The folder in or below which its images lie.
    pub(crate) fn image_folder(&self) -> &Path {
        self.images.as_deref().unwrap_or(&self.path)
    }

    /// The file or folder with its labels, as `--labels` names it.
    pub(crate) fn source(&self) -> PathBuf {
        let is_paired = self.layout != DataLayout::Table;
        let folder = self
            .labels
            .as_ref()
            .filter(|_| is_paired)
            .unwrap_or(&self.path);
        let pattern = self.keys.label_name.as_ref();
        pattern.map_or_else(|| folder.clone(), |pattern| folder.join(pattern))
    }

    /// Those of its images that lie below a folder of this name, if that is the name of a split.
    pub(crate) fn subset_below(&self, name: &str) -> Option<Self> {
        let is_below = |file: &&PathBuf| {
            let within = file.strip_prefix(self.image_folder()).unwrap_or(file);
            parent(within).iter().any(|folder| folder == name)
        };
        let examples = Vec::from_iter(self.examples.iter().filter(is_below).cloned());
        Some(Self {
            role: Some(Role::from_name(name)?),
            subset: Some(name.to_owned()),
            samples: self.samples * examples.len() / self.examples.len().max(1),
            examples,
            ..self.clone()
        })
    }
}

/// At most so many items, from all over the list.
pub(crate) fn spread<T>(items: &[T], count: usize) -> impl Iterator<Item = &T> {
    items.iter().step_by(items.len().div_ceil(count).max(1))
}

/// The same of a stream. It keeps runs of neighbours, since rows of one image follow each other,
/// and splits or classes may take turns.
pub(crate) struct Spread<T> {
    pub(crate) items: Vec<T>,
    pub(crate) offered: usize,
    stride: usize,
}

impl<T> Default for Spread<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            offered: 0,
            stride: 1,
        }
    }
}

impl<T> Spread<T> {
    const RUN: usize = 25;

    pub(crate) fn offer(&mut self, item: impl FnOnce() -> T) {
        if self.items.len() == 2 * MAX_EXAMPLES {
            let mut index = 0..;
            self.items.retain(|_| {
                index
                    .next()
                    .is_some_and(|index: usize| (index / Self::RUN).is_multiple_of(2))
            });
            self.stride *= 2;
        }
        if (self.offered / Self::RUN).is_multiple_of(self.stride) {
            self.items.push(item());
        }
        self.offered += 1;
    }
}
