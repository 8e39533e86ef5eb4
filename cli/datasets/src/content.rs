//! Data quality checks on readable samples: duplicates across splits, conflicting labels, blank
//! images, uniform masks, clipped boxes, and nearly equal class names.
//!
//! Images are compared after evaluation preprocessing, so a duplicate in another lossless format is
//! found, but a recompressed one is not.
//!
//! **Invariant:** 24 bytes are stored per sample, and the findings don't depend on the order in
//! which samples are added.

mod class_names;

use std::sync::{Mutex, PoisonError};

use convoy_common::task::Task;
use convoy_data::{Sample, SampleSummary};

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

/// The hashes of one sample's inputs and targets. The derived ordering follows the fields, so
/// sorting makes equal inputs adjacent, with training samples first. 64-bit hashes suffice: with a
/// million samples, one dataset in 30 million has a collision.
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
        let summary = SampleSummary::new(&self.task, sample);
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (findings, hashes) = &mut *state;
        findings.samples += 1;
        if summary.is_blank {
            findings.blank.add(id, None);
        } else {
            hashes.push(SampleHashes {
                inputs: summary.inputs,
                sample: id,
                targets: summary.targets,
            });
        }
        findings.with_mask += u64::from(summary.is_mask_uniform.is_some());
        if summary.is_mask_uniform == Some(true) {
            findings.uniform_masks.add(id, None);
        }
        if sample.issues.clipped_boxes > 0 {
            findings.clipped.add(id, None);
            findings.clipped_boxes += u64::from(sample.issues.clipped_boxes);
        }
        for class in summary.classes {
            if let Some(count) = findings.class_counts.get_mut(class) {
                *count += 1;
            }
        }
    }

    /// Records a sample whose file is [truncated](convoy_data::Dataset::is_truncated).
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
}
