//! Data quality checks on readable samples: duplicates across splits, conflicting labels, blank
//! images, uniform masks, clipped boxes, and nearly equal class names.
//!
//! Images are compared after evaluation preprocessing, so a duplicate in another lossless format is
//! found, but a recompressed one is not.
//!
//! **Invariant:** 24 bytes are stored per sample, and the findings don't depend on the order in
//! which samples are added.

mod class_names;

use std::borrow::Cow;
use std::sync::{Mutex, PoisonError};

use convoy_common::order::mix;
use convoy_common::task::{BOX_VALUES, FieldKind, MISSING, Task};

use crate::dataset::{Pixels, Sample};

pub use class_names::similar_classes;

/// Maximum number of examples per finding.
const MAX_EXAMPLES: usize = 3;

/// Identifies a sample of a dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SampleId {
    /// Index of the split; 0 is the training split.
    pub split: u8,
    /// Its index in that split.
    pub index: u32,
}

/// The samples affected by one kind of finding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Occurrences {
    pub count: u64,
    /// The first few samples, each with the one that it duplicates or conflicts with, if any.
    pub examples: Vec<(SampleId, Option<SampleId>)>,
}

impl Occurrences {
    fn add(&mut self, sample: SampleId, other: Option<SampleId>) {
        self.count += 1;
        self.examples.push((sample, other));
        self.examples.sort_unstable();
        self.examples.truncate(MAX_EXAMPLES);
    }
}

/// What a [`ContentCheck`] found.
#[derive(Debug, Default)]
pub struct ContentFindings {
    /// Number of samples checked.
    pub samples: u64,
    /// Per split, the samples whose inputs also occur in the training split. Entry 0 is empty.
    pub duplicates: [Occurrences; 3],
    /// Inputs that occur with different targets, each counted once.
    pub conflicts: Occurrences,
    /// Single-colour images. They count as neither duplicates nor conflicts.
    pub blank: Occurrences,
    /// Images whose file ends early.
    pub truncated: Occurrences,
    /// Number of samples that have a mask.
    pub with_mask: u64,
    /// Samples whose mask has a single value, apart from ignored pixels.
    pub uniform_masks: Occurrences,
    /// Samples with boxes that reach beyond the image.
    pub clipped: Occurrences,
    /// Total number of boxes that reach beyond their image.
    pub clipped_boxes: u64,
    /// For each class, the number of samples that contain it.
    pub class_counts: Vec<u64>,
}

/// 64 bits suffice: with a million samples, one dataset in 30 million has a collision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SampleHashes {
    inputs: u64,
    sample: SampleId,
    targets: u64,
}

/// Accumulates findings over samples added from any thread.
pub struct ContentCheck {
    task: Task,
    state: Mutex<(ContentFindings, Vec<SampleHashes>)>,
}

impl ContentCheck {
    /// `task` is the network's task, which may be [`Task::classifier`].
    #[must_use]
    pub fn new(task: Task) -> Self {
        let findings = ContentFindings {
            class_counts: vec![0; task.classes as usize],
            ..ContentFindings::default()
        };
        Self {
            task,
            state: Mutex::new((findings, Vec::new())),
        }
    }

    /// Checks one sample, which must not be augmented.
    pub fn add(&self, id: SampleId, sample: &Sample<'_>) {
        let pixels = pixel_bytes(sample);
        let is_blank = !self.task.without_image && is_uniform(&pixels, self.task.images);
        let (inputs, targets) = self.hashes(sample, &pixels);
        let (classes, is_mask_uniform) = (self.classes(sample), self.is_mask_uniform(sample));
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (findings, hashes) = &mut *state;
        findings.samples += 1;
        if is_blank {
            findings.blank.add(id, None);
        } else {
            hashes.push(SampleHashes {
                inputs,
                sample: id,
                targets,
            });
        }
        findings.with_mask += u64::from(is_mask_uniform.is_some());
        if is_mask_uniform == Some(true) {
            findings.uniform_masks.add(id, None);
        }
        if sample.issues.clipped_boxes > 0 {
            findings.clipped.add(id, None);
            findings.clipped_boxes += u64::from(sample.issues.clipped_boxes);
        }
        for class in classes {
            if let Some(count) = findings.class_counts.get_mut(class) {
                *count += 1;
            }
        }
    }

    /// Records a sample for which [`Dataset::is_truncated`](crate::Dataset::is_truncated) is true.
    pub fn add_truncated(&self, id: SampleId) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.0.truncated.add(id, None);
    }

    /// Finds duplicates and conflicts, and returns all findings.
    #[must_use]
    pub fn finish(self) -> ContentFindings {
        let state = self.state.into_inner();
        let (mut findings, mut hashes) = state.unwrap_or_else(PoisonError::into_inner);
        hashes.sort_unstable();
        for group in hashes.chunk_by(|entry, other| entry.inputs == other.inputs) {
            // Training samples sort first.
            let first = group[0];
            if first.sample.split == 0 {
                for duplicate in group.iter().filter(|entry| entry.sample.split > 0) {
                    let duplicates = &mut findings.duplicates[usize::from(duplicate.sample.split)];
                    duplicates.add(duplicate.sample, Some(first.sample));
                }
            }
            if let Some(other) = group.iter().find(|entry| entry.targets != first.targets) {
                findings.conflicts.add(first.sample, Some(other.sample));
            }
        }
        findings
    }

    fn targets<'a>(
        &'a self,
        sample: &'a Sample<'_>,
    ) -> impl Iterator<Item = (&'a FieldKind, &'a [f32])> {
        let fields = self.task.fields().zip(&sample.fields);
        let targets = fields.skip(self.task.inputs.len());
        targets.map(|(field, values)| (&field.kind, values.as_slice()))
    }

    /// Returns `(hash of the image and other inputs, hash of the targets)`.
    fn hashes(&self, sample: &Sample<'_>, pixels: &[u8]) -> (u64, u64) {
        let chain = |combined: u64, next: u64| mix(combined.wrapping_add(1)) ^ next;
        let inputs = sample.fields.iter().take(self.task.inputs.len());
        let inputs = inputs.map(|values| hash_values(values));
        let targets = self.targets(sample).map(|(kind, values)| match kind {
            // Summed, so that the order of the boxes does not matter.
            FieldKind::Boxes { .. } => boxes(values).map(hash_values).fold(0, u64::wrapping_add),
            // An image may have several captions.
            FieldKind::Text { .. } | FieldKind::View => 0,
            FieldKind::Class
            | FieldKind::Classes
            | FieldKind::Mask { .. }
            | FieldKind::Instances { .. }
            | FieldKind::Numbers { .. }
            | FieldKind::Image => hash_values(values),
        });
        let label = sample.label.map_or(u64::MAX, u64::from);
        (inputs.fold(hash(pixels), chain), targets.fold(label, chain))
    }

    /// The distinct classes in the sample's targets.
    fn classes(&self, sample: &Sample<'_>) -> Vec<usize> {
        let mut classes = Vec::from_iter(sample.label.map(|label| label as usize));
        let to_class = |value: f32| (value >= 0.0).then_some(value as usize);
        for (kind, values) in self.targets(sample) {
            match kind {
                FieldKind::Class | FieldKind::Mask { .. } => {
                    let runs = values.chunk_by(|previous, next| previous == next);
                    classes.extend(runs.filter_map(|run| to_class(run[0])));
                }
                FieldKind::Classes => {
                    classes.extend((0..values.len()).filter(|index| values[*index] > 0.0))
                }
                FieldKind::Boxes { .. } => {
                    classes.extend(boxes(values).filter_map(|row| to_class(row[4])))
                }
                FieldKind::Instances { .. }
                | FieldKind::Text { .. }
                | FieldKind::Numbers { .. }
                | FieldKind::Image
                | FieldKind::View => {}
            }
        }
        classes.sort_unstable();
        classes.dedup();
        classes
    }

    /// None for a sample without a mask.
    fn is_mask_uniform(&self, sample: &Sample<'_>) -> Option<bool> {
        let masks = self.targets(sample);
        let masks = masks.filter(|(kind, _)| {
            matches!(kind, FieldKind::Mask { .. } | FieldKind::Instances { .. })
        });
        let results = masks.filter_map(|(_, values)| {
            let mut labelled = values.iter().filter(|value| **value != MISSING);
            let first = labelled.next()?;
            Some(labelled.all(|value| value == first))
        });
        results.reduce(|a, b| a || b)
    }
}

/// The raw bytes of the image, plane by plane, with a fixed number of bytes per value.
fn pixel_bytes<'a>(sample: &'a Sample<'_>) -> Cow<'a, [u8]> {
    match &sample.pixels {
        Pixels::Bytes(bytes) => Cow::Borrowed(bytes),
        Pixels::Floats(floats) => floats
            .iter()
            .flat_map(|value| value.to_le_bytes())
            .collect(),
    }
}

fn is_uniform(pixels: &[u8], [channels, height, width]: [usize; 3]) -> bool {
    let plane = pixels.len() / channels;
    let value_bytes = plane / (height * width);
    let mut planes = pixels.chunks_exact(plane);
    height * width > 1
        && planes.all(|plane| plane[value_bytes..] == plane[..plane.len() - value_bytes])
}

fn boxes(values: &[f32]) -> impl Iterator<Item = &[f32]> {
    let rows = values.chunks_exact(BOX_VALUES);
    rows.filter(|row| row[4] != MISSING)
}

fn hash(bytes: &[u8]) -> u64 {
    let hash = blake3::hash(bytes);
    u64::from_le_bytes(std::array::from_fn(|byte| hash.as_bytes()[byte]))
}

fn hash_values(values: &[f32]) -> u64 {
    let bytes = Vec::from_iter(values.iter().map(|value| value.to_le_bytes()));
    hash(bytes.as_flattened())
}
