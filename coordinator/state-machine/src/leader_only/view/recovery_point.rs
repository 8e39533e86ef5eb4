//! Computes the step that a job would roll back to if all of its workers were lost now.

use convoy_common::ids::{Generation, StepIndex};

use crate::job::Job;
use crate::records::GenerationRecord;

/// The step from which a job would continue if it lost all its workers now. For a job that uploads
/// its checkpoints to a bucket, it assumes that all machines are lost too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryPoint {
    pub step: StepIndex,
    pub is_in_bucket: bool,
}

impl RecoveryPoint {
    /// `None` once the job has ended.
    pub(super) fn new(job: &Job, uploaded: Option<StepIndex>) -> Option<Self> {
        if job.phase.is_over() {
            return None;
        }
        let is_in_bucket = job.spec.has_bucket();
        let saved = if is_in_bucket {
            uploaded.max(known_in_bucket(job))
        } else {
            job.restorable_checkpoint(None).map(|entry| entry.key.step)
        };
        // Without a checkpoint, use the job's first step. That is not 0 if the job was forked from
        // another job's checkpoint.
        let start = job.generation(Generation(1)).map(|first| first.start);
        Some(Self {
            step: saved.or(start).unwrap_or_default(),
            is_in_bucket,
        })
    }
}

/// The newest step that the replicated state shows to be in the bucket. This includes checkpoints
/// inherited from an earlier job that this one continues, which are in that job's folder.
fn known_in_bucket(job: &Job) -> Option<StepIndex> {
    let uploaded = job.upload_note.as_ref().map(|note| note.newest.step);
    let inherited = job.checkpoints.iter().filter(|entry| {
        let generation = job.generation(entry.key.generation);
        generation.is_some_and(GenerationRecord::is_inherited)
    });
    let inherited = inherited.map(|entry| entry.key.step);
    inherited.chain(uploaded).max()
}
