//! Adapts the output of `convoy describe` for a job that is known only from the record that it
//! uploaded to a bucket, and not from a cluster.

use convoy_status::{Job, JobState};

/// Removes the details that only the job's cluster could know. For an unfinished job, replaces the
/// reason with a hint on how to continue it.
pub(super) fn adapt(job: &mut Job, address: &str) {
    job.inputs.clear();
    job.unsaved = None;
    if job.state == JobState::Paused {
        job.reason = format!(
            "unfinished at its last upload to the bucket. If the job is no longer running, \
             resume with `convoy run {address} --resume --workers N`; add --trust if it runs a \
             script"
        );
        // Omit these values, since they may come from a different step than the checkpoint.
        if let Some(progress) = &mut job.progress {
            progress.loss = None;
            progress.accuracy = None;
        }
    }
}
