//! The preparation that `convoy submit` does for a job that stores its checkpoints in a bucket.
//! With `--resume-or-start`, it looks for an earlier job to continue; otherwise it checks that the
//! bucket is usable.

use std::ops::ControlFlow::{self, Break, Continue};
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::ensure;
use convoy_bucket::CheckpointBucket;
use convoy_cli::Interrupts;
use convoy_cli::failure::{UsageError, emit};
use convoy_client::JobsClient;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_common::inputs::InputKind;
use convoy_common::spec::JobSpec;
use convoy_inputs::Store;
use convoy_launch::bucket::{Lineage, StoredJob, is_same_job};
use convoy_launch::run::{follow_cluster_job, hash_local_data};
use convoy_output::{eprint_line, print_line};

use crate::arguments::SubmitArguments;
use crate::commands::track::background::Exporter;

/// Returns `Break` if there is nothing to submit, because the same job is still active or has
/// finished. Otherwise returns the new job's lineage: what it needs to continue an earlier job and
/// to be continued itself. `original` is `spec` as it was before its inputs were uploaded.
pub(super) async fn prepare(
    arguments: &SubmitArguments,
    jobs: &JobsClient,
    spec: &JobSpec,
    original: &JobSpec,
    exporter: Option<&Exporter>,
) -> anyhow::Result<ControlFlow<ExitCode, Option<Lineage>>> {
    if spec.checkpoints.bucket.is_none() {
        ensure!(
            !arguments.resume_or_start,
            UsageError::new("--resume-or-start needs checkpoints.folder to be in a bucket")
                .hint("to continue a job without a bucket, use `convoy resume JOB`")
        );
        return Ok(Continue(None));
    }
    let (folder, mut earlier) = (arguments.spec.folder()?, None);
    if arguments.resume_or_start {
        if let Some(job) = open_job(jobs, spec, &folder).await? {
            eprint_line(format_args!(
                "job {job} has the same spec and is still active, so no new job was submitted"
            ));
            print_line(&job);
            exporter.inspect(|exporter| exporter.start(&job));
            if !arguments.wait {
                return Ok(Break(ExitCode::SUCCESS));
            }
            let signals = Interrupts::listen()?;
            let now = Instant::now();
            let style = arguments.output_style();
            let code = follow_cluster_job(jobs.clone(), job, signals, style, now, Some(spec));
            return code.await.map(Break);
        }
        earlier = StoredJob::newest(spec, &folder, None)?;
    } else {
        match CheckpointBucket::for_spec(spec).and_then(|bucket| bucket.probe()) {
            Ok(None) => {}
            Ok(Some(warning)) => emit(&Diagnostic::warning(Code::REMOTE_STORE, warning)),
            Err(error) => super::warn_about_this_machine(&error),
        }
    }
    if let Some(job) = earlier.as_ref().filter(|job| job.record.is_finished) {
        eprint_line(format_args!(
            "{} has already finished: nothing to do",
            job.address
        ));
        return Ok(Break(ExitCode::SUCCESS));
    }
    // For uploaded data, give the lineage a hash of the local files.
    let mut data = None;
    if spec.inputs.contains_key(&InputKind::Data) {
        let mut local = original.clone();
        local.resolve_paths(&folder);
        let task = convoy_network::model_task(&local.model).ok().flatten();
        data = hash_local_data(&local, task.as_ref(), Store::for_user().folder())?;
    }
    Ok(Continue(Some(Lineage::new(spec, earlier, data)?)))
}

/// Finds a job with the same spec and bucket that has not ended.
async fn open_job(
    jobs: &JobsClient,
    spec: &JobSpec,
    folder: &Path,
) -> anyhow::Result<Option<JobId>> {
    let open_only = true;
    for job in jobs.list_jobs(open_only).await? {
        // A job's id starts with its name, so this avoids fetching the specs of unrelated jobs.
        if job.job_id.starts_with(&spec.name) {
            let id = JobId::try_from(job.job_id)?;
            let json = jobs.spec(&id).await?.spec_json;
            if is_same_job(&json, spec, folder)
                && JobSpec::from_masked_json(&json)?.checkpoints.bucket == spec.checkpoints.bucket
            {
                return Ok(Some(id));
            }
        }
    }
    Ok(None)
}
