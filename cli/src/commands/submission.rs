//! The last steps of every command that sends a job to a cluster: checks that need no cluster, the
//! submission itself, and following the job.

use std::process::ExitCode;
use std::time::Instant;

use convoy_cli::Interrupts;
use convoy_cli::display::OutputStyle;
use convoy_cli::failure::emit;
use convoy_client::JobsClient;
use convoy_common::diagnostic::{Diagnostic, Severity};
use convoy_common::ids::JobId;
use convoy_common::scheduling::{JobRequest, WorkerRange};
use convoy_common::spec::{JobSpec, SpecTooLong, check_message_size};
use convoy_launch::bucket::Lineage;
use convoy_launch::run::{follow_cluster_job, has_rest_of_script};
use convoy_output::print_line;
use convoy_status::job_diagnostic;

use super::track::background::Exporter;
use crate::rest_of_script::pending_note;

/// How `--wait` follows a job.
pub(super) struct Wait {
    pub(super) style: OutputStyle,
    /// The start of the wall time in the summary.
    pub(super) started: Instant,
}

/// Submits a job and prints its id. `workers` overrides the minimum in `request`.
pub(super) async fn submit_job(
    jobs: &JobsClient,
    spec_json: String,
    workers: WorkerRange,
    mut request: JobRequest,
    wait: Option<Wait>,
    lineage: Option<Lineage>,
    exporter: Option<&Exporter>,
) -> anyhow::Result<ExitCode> {
    check_size(&spec_json, workers)?;
    request.min_workers = workers.min;
    // Handle signals before submitting, so that Ctrl-C can cancel the job.
    let interrupts = wait.is_some().then(Interrupts::listen).transpose()?;
    let spec = JobSpec::from_json(&spec_json);
    let lineage = lineage.unwrap_or_default();
    let job = lineage
        .submit(jobs, spec_json, workers.max, &request)
        .await?;
    print_line(&job);
    exporter.inspect(|exporter| exporter.start(&job));
    warn_if_too_large(jobs, &job).await;
    let mut code = ExitCode::SUCCESS;
    if let Some((Wait { style, started }, interrupts)) = wait.zip(interrupts) {
        let spec = spec.as_ref().ok();
        code =
            follow_cluster_job(jobs.clone(), job.clone(), interrupts, style, started, spec).await?;
    }
    // This machine may lack the data and the GPUs, so the user decides where the rest runs.
    if code == ExitCode::SUCCESS && spec.is_ok_and(|spec| has_rest_of_script(&spec)) {
        emit(&pending_note(job.as_str(), None));
    }
    Ok(code)
}

/// Checks the size of the spec before anything is uploaded.
pub(super) fn check_size(spec_json: &str, workers: WorkerRange) -> Result<(), SpecTooLong> {
    check_message_size(spec_json, workers.max)
}

/// Checks that the spec allows both ends of the worker range.
pub(super) fn check_range(spec: &JobSpec, workers: WorkerRange) -> anyhow::Result<()> {
    spec.check_workers(workers.max)?;
    Ok(spec.check_workers(workers.min_workers())?)
}

/// Warns if the job can't fit on the current nodes; it is accepted anyway, since nodes may join.
/// Errors are ignored so that they don't hide the acceptance.
pub(super) async fn warn_if_too_large(jobs: &JobsClient, job: &JobId) {
    if let Ok(view) = jobs.describe(job).await
        && view
            .scheduling
            .as_ref()
            .is_some_and(|scheduling| scheduling.never_fits)
    {
        let reason = job_diagnostic(&view).with_severity(Severity::Warning);
        emit(&about_job(job.as_str(), reason));
    }
}

/// Names the job in its diagnostic.
pub(super) fn about_job(job: &str, mut diagnostic: Diagnostic) -> Diagnostic {
    diagnostic.headline = format!("job {job}: {}", diagnostic.headline);
    diagnostic
}
