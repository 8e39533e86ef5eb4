//! Fills the fields of cluster version 9 from the text that earlier versions stored in their place.

use convoy_common::bucket::{UPLOADED_ANNOTATION, UploadNote, UploadedCheckpoint};
use convoy_common::ids::{Generation, StepIndex};

use crate::job::{AssignedWorker, Job, WorkerProcess};
use crate::records::GenerationRecord;

/// Changes nothing in a job that has the fields already.
pub(crate) fn migrate_job(job: &mut Job) {
    let annotation = job.annotations.get(UPLOADED_ANNOTATION);
    if let Some(note) = annotation.and_then(|text| upload_note(text)) {
        job.annotations.remove(UPLOADED_ANNOTATION);
        job.upload_note.get_or_insert_with(|| Box::new(note));
    }
    mark_recoveries(&mut job.generations);
    for worker in job.workers.values_mut() {
        worker.is_stopped_with_run |= was_stopped_with_run(worker);
    }
    for exclusion in &mut job.excluded_nodes {
        let markers = [
            " has changed code on node ",
            ", which has another build of ",
        ];
        let mut markers = markers.into_iter();
        exclusion.has_changed_code |= markers.any(|marker| exclusion.reason.contains(marker));
    }
}

pub(crate) fn mark_recoveries(generations: &mut [GenerationRecord]) {
    for generation in generations {
        let reason = generation.restored.as_deref().unwrap_or_default();
        generation.is_recovery |= reason.starts_with("the cluster was recovered");
    }
}

fn was_stopped_with_run(worker: &AssignedWorker) -> bool {
    let text = match &worker.process {
        WorkerProcess::Evicted { reason, .. } => reason,
        WorkerProcess::Ended(report) => &report.description,
        WorkerProcess::Assigned | WorkerProcess::Started { .. } => return false,
    };
    text.starts_with("stopped, as another worker failed")
}

fn upload_note(text: &str) -> Option<UploadNote> {
    let (rest, newest) = text.rsplit_once(" has ")?;
    let (step, generation) = match newest.split_once(" of generation ") {
        Some((step, number)) => (step.strip_prefix("step ")?, Some(number.parse().ok()?)),
        None => (newest.strip_prefix("the final model, of step ")?, None),
    };
    let step = StepIndex(step.parse().ok()?);
    let generation = generation.map(Generation);
    let (address, missing_steps) = match rest.split_once(", still without steps ") {
        Some((address, steps)) => (address, step_list(steps)?),
        None => (rest, Vec::new()),
    };
    Some(UploadNote {
        address: address.to_owned(),
        newest: UploadedCheckpoint { step, generation },
        missing_steps,
    })
}

/// Reads `[30, 60],`.
fn step_list(text: &str) -> Option<Vec<u64>> {
    let steps = text.strip_prefix('[')?.strip_suffix("],")?;
    steps.split(", ").map(|step| step.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_note_is_read_with_its_missing_steps() {
        let note = |is_finished, missing_steps| UploadNote {
            address: "s3://b/job".to_owned(),
            newest: UploadedCheckpoint::new(Generation(3), StepIndex(120), is_finished),
            missing_steps,
        };
        let text = "s3://b/job has step 120 of generation 3";
        assert_eq!(upload_note(text), Some(note(false, Vec::new())));
        let text = "s3://b/job, still without steps [30, 60], has the final model, of step 120";
        assert_eq!(upload_note(text), Some(note(true, vec![30, 60])));
        assert_eq!(upload_note("this job has no bucket"), None);
    }
}
