//! The extra lines of `convoy describe`. For a job with a Python script, they say which version of
//! the code trained which steps, and how to continue after a failure. For a job that runs a
//! command, they show the command line.

use convoy_cli::formatting::printable;
use convoy_cli::script_failure;
use convoy_common::job_kind::JobKind;
use convoy_common::spec::JobSpec;
use convoy_setup::commands::shell_quote;

use crate::job_code;
use crate::job_locator::LocatedJob;

/// Returns the lines, or none if the spec can't be read: the rest of the description does not need
/// it.
pub(super) async fn read(job: &LocatedJob) -> Vec<String> {
    let submitted = job.jobs.spec(&job.id).await.ok();
    let spec = submitted.and_then(|reply| JobSpec::from_masked_json(&reply.spec_json).ok());
    let Some(spec) = spec else {
        return Vec::new();
    };
    match spec.kind() {
        JobKind::Training => {
            let history = job_code::history_lines(&job.view, spec.fork.as_ref());
            let hint = script_failure::hint(&job.view, &spec, job.work_dir.is_some());
            let history = history.into_iter().map(|line| format!("code {line}"));
            history.chain(hint).collect()
        }
        JobKind::Command(command) => {
            let words = Vec::from_iter(command.arguments.iter().map(|word| shell_quote(word)));
            vec![format!("command: {}", printable(&words.join(" ")))]
        }
    }
}
