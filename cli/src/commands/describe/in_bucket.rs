//! Adapts the output of `convoy describe` for a job that is known only from the record that it
//! uploaded to a bucket, and not from a cluster.

use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_status::{Job, JobState};

/// Removes the details that only the job's cluster could know. For an unfinished job, replaces the
/// reason with a hint on how to continue it.
pub(super) fn adapt(job: &mut Job, address: &str) {
    job.inputs.clear();
    job.unsaved = None;
    if job.state == JobState::Paused {
        let headline = "unfinished at its last upload to the bucket";
        let diagnostic = Diagnostic::new(Severity::Note, Code::PAUSED, headline).hint(format!(
            "if the job is no longer running, resume with `convoy run {address} --resume \
             --workers N`; add --trust if it runs a script"
        ));
        job.reason = diagnostic.to_string();
        job.diagnostic = Some(diagnostic.into());
        // Omit these values, since they may come from a different step than the checkpoint.
        if let Some(progress) = &mut job.progress {
            progress.loss = None;
            progress.accuracy = None;
        }
    }
}
