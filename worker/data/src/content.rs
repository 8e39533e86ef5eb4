//! What is suspicious in samples that can be read: copies across splits, conflicting labels, blank
//! images, masks of one value, clipped boxes, and class names that are nearly equal.
//!
//! Images are compared as the network gets them in an evaluation, so a copy in another lossless
//! format is found, and one that was compressed again is not.
//!
//! **Invariant:** 24 bytes are kept of a sample, and the findings don't depend on the order in which
//! samples are added.

mod class_names;

use std::borrow::Cow;
use std::sync::{Mutex, PoisonError};

use convoy_common::order::mix;
use convoy_common::task::{BOX_VALUES, FieldKind, MISSING, Task};

use crate::dataset::{Pixels, Sample};

pub use class_names::similar_classes;

/// Examples that a finding keeps.
const MAX_EXAMPLES: usize = 3;

/// A sample of a dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SampleId {
    /// The number of its split; 0 is the training split.
    pub split: u8,
    /// Its index in that split.
    pub index: u32,
}

/// Samples that have something in common.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Occurrences {
    /// How many.
    pub count: u64,
    /// The first of them, each with the sample that it was compared with, if any.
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
    /// Samples that were added.
    pub samples: u64,
    /// For each split, its samples whose inputs a training sample has too; none for that split itself.
    pub copies: [Occurrences; 3],
    /// Inputs that occur with different targets, each counted once.
    pub conflicts: Occurrences,
    /// Images of one colour. They count as neither copies nor conflicts.
    pub blank: Occurrences,
    /// Images whose file ends early.
    pub truncated: Occurrences,
    /// Samples that have a mask.
    pub with_mask: u64,
    /// Those with a mask of one value, besides ignored pixels.
    pub uniform_masks: Occurrences,
    /// Samples with boxes that reach beyond the image.
    pub clipped: Occurrences,
    /// How many such boxes there are.
    pub clipped_boxes: u64,
    /// For each class, the samples in which it occurs.
    pub class_counts: Vec<u64>,
}

/// Hashes of 64 bits: two of a million samples share one by chance once in 30 million datasets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Hashes {
    inputs: u64,
    sample: SampleId,
    targets: u64,
}

/// Collects samples from any thread.
pub struct ContentCheck {
    task: Task,
    seen: Mutex<(ContentFindings, Vec<Hashes>)>,
}

impl ContentCheck {
    /// For the samples of a network with this task, which may be [`Task::classifier`].
    #[must_use]
    pub fn new(task: Task) -> Self {
        let findings = ContentFindings {
            class_counts: vec![0; task.classes as usize],
            ..ContentFindings::default()
        };
        Self {
            task,
            seen: Mutex::new((findings, Vec::new())),
        }
    }

    /// Looks at a sample that is not augmented.
    pub fn add(&self, id: SampleId, sample: &Sample<'_>) {
        let pixels = pixel_bytes(sample);
        let is_blank = !self.task.without_image && is_uniform(&pixels, self.task.images);
        let (inputs, targets) = self.hashes(sample, &pixels);
        let (classes, is_mask_uniform) = (self.classes(sample), self.is_mask_uniform(sample));
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let (findings, hashes) = &mut *seen;
        findings.samples += 1;
        if is_blank {
            findings.blank.add(id, None);
        } else {
            hashes.push(Hashes {
                inputs,
                sample: id,
                targets,
            });
        }
        findings.with_mask += u64::from(is_mask_uniform.is_some());
        if is_mask_uniform == Some(true) {
            findings.uniform_masks.add(id, None);
        }
        if sample.flaws.clipped_boxes > 0 {
            findings.clipped.add(id, None);
            findings.clipped_boxes += u64::from(sample.flaws.clipped_boxes);
        }
        for class in classes {
            if let Some(count) = findings.class_counts.get_mut(class) {
                *count += 1;
            }
        }
    }

    /// Records a sample that [`Dataset::is_truncated`](crate::Dataset::is_truncated).
    pub fn add_truncated(&self, id: SampleId) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.0.truncated.add(id, None);
    }

    /// Compares all samples with each other.
    #[must_use]
    pub fn finish(self) -> ContentFindings {
        let seen = self.seen.into_inner();
        let (mut findings, mut hashes) = seen.unwrap_or_else(PoisonError::into_inner);
        hashes.sort_unstable();
        for equal in hashes.chunk_by(|one, other| one.inputs == other.inputs) {
            // A training sample, if there is one among them.
            let first = equal[0];
            if first.sample.split == 0 {
                for copy in equal.iter().filter(|one| one.sample.split > 0) {
                    let copies = &mut findings.copies[usize::from(copy.sample.split)];
                    copies.add(copy.sample, Some(first.sample));
                }
            }
            if let Some(other) = equal.iter().find(|one| one.targets != first.targets) {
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

    /// Of the image with all other inputs, and of the targets.
    fn hashes(&self, sample: &Sample<'_>, pixels: &[u8]) -> (u64, u64) {
        let chain = |all: u64, next: u64| mix(all.wrapping_add(1)) ^ next;
        let inputs = sample.fields.iter().take(self.task.inputs.len());
        let inputs = inputs.map(|values| hash_values(values));
        let targets = self.targets(sample).map(|(kind, values)| match kind {
            // In any order.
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

    /// Those that occur in its targets, each once.
    fn classes(&self, sample: &Sample<'_>) -> Vec<usize> {
        let mut classes = Vec::from_iter(sample.label.map(|label| label as usize));
        let known = |value: f32| (value >= 0.0).then_some(value as usize);
        for (kind, values) in self.targets(sample) {
            match kind {
                FieldKind::Class | FieldKind::Mask { .. } => {
                    let runs = values.chunk_by(|one, next| one == next);
                    classes.extend(runs.filter_map(|run| known(run[0])));
                }
                FieldKind::Classes => {
                    classes.extend((0..values.len()).filter(|at| values[*at] > 0.0))
                }
                FieldKind::Boxes { .. } => {
                    classes.extend(boxes(values).filter_map(|row| known(row[4])))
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
        let each = masks.filter_map(|(_, values)| {
            let mut known = values.iter().filter(|value| **value != MISSING);
            let first = known.next()?;
            Some(known.all(|value| value == first))
        });
        each.reduce(|one, other| one || other)
    }
}

/// Plane by plane, with as many bytes for each value.
fn pixel_bytes<'a>(sample: &'a Sample<'_>) -> Cow<'a, [u8]> {
    match &sample.pixels {
        Pixels::Bytes(bytes) => Cow::Borrowed(bytes),
        Pixels::Floats(floats) => floats.iter().flat_map(|one| one.to_le_bytes()).collect(),
    }
}

fn is_uniform(pixels: &[u8], [channels, height, width]: [usize; 3]) -> bool {
    let plane = pixels.len() / channels;
    let value = plane / (height * width);
    let mut planes = pixels.chunks_exact(plane);
    height * width > 1 && planes.all(|plane| plane[value..] == plane[..plane.len() - value])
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
