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
use crate::job_locator::LocatedJob;

pub(super) async fn read(job: &LocatedJob) -> Vec<String> {
    let mut lines = from_spec(job).await;
    let warnings = not_finite::diagnostics(&job.id, &job.view.not_finite_steps);
    lines.extend(warnings.iter().map(Diagnostic::render));
    lines
}

/// Returns the lines, or none if the spec can't be read: the rest of the description does not need
/// it.
async fn from_spec(job: &LocatedJob) -> Vec<String> {
    let submitted = job.jobs.spec(&job.id).await.ok();
    let spec = submitted.and_then(|reply| JobSpec::from_masked_json(&reply.spec_json).ok());
    let Some(spec) = spec else {
        return Vec::new();
    };
    match spec.kind() {
        JobKind::Training => {
            let history = job_code::history_lines(&job.view, spec.fork.as_ref());
            let hints = script_failure::hints(&job.view, &spec, job.work_dir.is_some());
            let history = history.into_iter().map(|line| format!("code {line}"));
            history
                .chain(hints.iter().map(|hint| hint_line(hint)))
                .collect()
        }
        JobKind::Command(command) => {
            let words = Vec::from_iter(command.arguments.iter().map(|word| shell_quote(word)));
            vec![format!("command: {}", printable(&words.join(" ")))]
        }
    }
}
