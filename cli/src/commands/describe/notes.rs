//! The extra lines of `convoy describe`. For a job with a Python script, they say which version of
//! the code trained which steps, and how to continue after a failure. For a job that runs a
//! command, they show the command line. Warnings about steps that were not finite come last.

use convoy_cli::formatting::printable;
use convoy_cli::{not_finite, script_failure};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::job_kind::JobKind;
use convoy_common::spec::JobSpec;
use convoy_setup::commands::shell_quote;

use super::reason::hint_line;
use crate::job_code;
use crate::job_locator::{JobSource, LocatedJob};
use crate::rest_of_script::{KeptFiles, pending_note};

/// Returns `None` if the spec can't be read: the rest of the description does not need it.
pub(super) async fn read_spec(job: &LocatedJob) -> Option<JobSpec> {
    let submitted = job.jobs.spec(&job.id).await.ok()?;
    JobSpec::from_masked_json(&submitted.spec_json).ok()
}

pub(super) async fn read(
    job: &LocatedJob,
    source: &JobSource,
    spec: Option<JobSpec>,
) -> Vec<String> {
    let mut lines = match spec {
        Some(spec) => from_spec(job, source, spec).await,
        None => Vec::new(),
    };
    let warnings = not_finite::diagnostics(&job.id, &job.view.not_finite_steps);
    lines.extend(warnings.iter().map(Diagnostic::render));
    lines
}

async fn from_spec(job: &LocatedJob, source: &JobSource, spec: JobSpec) -> Vec<String> {
    match spec.kind() {
        JobKind::Training => {
            let history = job_code::history_lines(&job.view, spec.fork.as_ref());
            let hints = script_failure::hints(&job.view, &spec, job.work_dir.is_some());
            let history = history.into_iter().map(|line| format!("code {line}"));
            let hints = hints.iter().map(|hint| hint_line(hint));
            let mut lines = Vec::from_iter(history.chain(hints));
            // `convoy finish` can't read a job from a bucket.
            if let JobSource::Id(_) = source
                && let Ok(Some(kept)) = KeptFiles::find(job, &spec).await
                && !kept.has_succeeded()
            {
                lines.push(pending_note(job.id.as_str(), job.work_dir.as_deref()).render());
            }
            lines
        }
        JobKind::Command(command) => {
            let words = Vec::from_iter(command.arguments.iter().map(|word| shell_quote(word)));
            vec![format!("command: {}", printable(&words.join(" ")))]
        }
    }
}
