//! Describes a job of which only its record in a bucket is known.

use convoy_status::{Job, JobState};

/// Removes what only the job's cluster could know, and says how to continue it.
pub(super) fn adapt(job: &mut Job, address: &str) {
    job.inputs.clear();
    job.unsaved = None;
    if job.state == JobState::Paused {
        job.reason = format!(
            "unfinished at its last upload; if it is no longer running, resume with `convoy run {address} --resume --workers N`, adding --trust for a script"
        );
        // The last report may be of another step than the checkpoint.
        if let Some(progress) = &mut job.progress {
            progress.loss = None;
            progress.accuracy = None;
        }
    }
}
