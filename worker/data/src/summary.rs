//! Summarizes a sample as a few hashes and flags, which data checks use to find problems such as
//! duplicates, blank images and missing classes.

use std::borrow::Cow;

use convoy_common::order::mix;
use convoy_common::task::{BOX_VALUES, FieldKind, MISSING, Task};

use crate::dataset::{Pixels, Sample};

/// The hashes and properties of one sample.
pub struct SampleSummary {
    /// The hash of the image and the other inputs.
    pub inputs: u64,
    /// The hash of the targets.
    pub targets: u64,
    /// Whether the image has a single colour.
    pub is_blank: bool,
    /// The distinct classes in the targets.
    pub classes: Vec<usize>,
    /// Whether a mask has a single value, apart from ignored pixels. `None` without a mask.
    pub is_mask_uniform: Option<bool>,
}

impl SampleSummary {
    /// `sample` must not be augmented.
    #[must_use]
    pub fn new(task: &Task, sample: &Sample<'_>) -> Self {
        let pixels = pixel_bytes(sample);
        let (inputs, targets) = hashes(task, sample, &pixels);
        Self {
            inputs,
            targets,
            is_blank: !task.without_image && is_uniform(&pixels, task.images),
            classes: classes(task, sample),
            is_mask_uniform: is_mask_uniform(task, sample),
        }
    }
}

fn targets<'a>(
    task: &'a Task,
    sample: &'a Sample<'_>,
) -> impl Iterator<Item = (&'a FieldKind, &'a [f32])> {
    let fields = task.fields().zip(&sample.fields);
    let targets = fields.skip(task.inputs.len());
    targets.map(|(field, values)| (&field.kind, values.as_slice()))
}

/// Returns `(hash of the image and other inputs, hash of the targets)`.
fn hashes(task: &Task, sample: &Sample<'_>, pixels: &[u8]) -> (u64, u64) {
    let chain = |combined: u64, next: u64| mix(combined.wrapping_add(1)) ^ next;
    let inputs = sample.fields.iter().take(task.inputs.len());
    let inputs = inputs.map(|values| hash_values(values));
    let target_hashes = targets(task, sample).map(|(kind, values)| match kind {
        // Summed, so that the order of the boxes does not matter.
        FieldKind::Boxes { .. } => boxes(values)
            .map(|row| hash_values(row))
            .fold(0, u64::wrapping_add),
        // An image may have several valid captions, so text does not count as a different target.
        FieldKind::Text { .. } | FieldKind::View => 0,
        FieldKind::Class
        | FieldKind::Classes
        | FieldKind::Mask { .. }
        | FieldKind::Instances { .. }
        | FieldKind::Numbers { .. }
        | FieldKind::Image => hash_values(values),
    });
    let label = sample.label.map_or(u64::MAX, u64::from);
    (
        inputs.fold(hash(pixels), chain),
        target_hashes.fold(label, chain),
    )
}

/// The distinct classes in the sample's targets.
fn classes(task: &Task, sample: &Sample<'_>) -> Vec<usize> {
    let mut classes = Vec::from_iter(sample.label.map(|label| label as usize));
    // A negative value is a missing label.
    let to_class = |value: f32| (value >= 0.0).then_some(value as usize);
    for (kind, values) in targets(task, sample) {
        match kind {
            FieldKind::Class | FieldKind::Mask { .. } => {
                // Taking one value per run of equal pixels keeps the list short for a mask.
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
fn is_mask_uniform(task: &Task, sample: &Sample<'_>) -> Option<bool> {
    let masks = targets(task, sample);
    let masks = masks
        .filter(|(kind, _)| matches!(kind, FieldKind::Mask { .. } | FieldKind::Instances { .. }));
    let results = masks.filter_map(|(_, values)| {
        let mut labelled = values.iter().filter(|value| **value != MISSING);
        let first = labelled.next()?;
        Some(labelled.all(|value| value == first))
    });
    results.reduce(|a, b| a || b)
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

/// Whether each plane has a single value, which holds if it equals itself shifted by one value.
fn is_uniform(pixels: &[u8], [channels, height, width]: [usize; 3]) -> bool {
    let plane = pixels.len() / channels;
    let value_bytes = plane / (height * width);
    let mut planes = pixels.chunks_exact(plane);
    height * width > 1
        && planes.all(|plane| plane[value_bytes..] == plane[..plane.len() - value_bytes])
}

/// The rows that hold a box. Index 4 is the class, which is [`MISSING`] in padding rows.
fn boxes(values: &[f32]) -> impl Iterator<Item = &[f32; BOX_VALUES]> {
    let (rows, _) = values.as_chunks();
    rows.iter().filter(|row| row[4] != MISSING)
}

fn hash(bytes: &[u8]) -> u64 {
    let hash = blake3::hash(bytes);
    u64::from_le_bytes(std::array::from_fn(|byte| hash.as_bytes()[byte]))
}

fn hash_values(values: &[f32]) -> u64 {
    let bytes = Vec::from_iter(values.iter().map(|value| value.to_le_bytes()));
    hash(bytes.as_flattened())
}
