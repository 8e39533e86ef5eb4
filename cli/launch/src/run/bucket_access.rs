//! Checks the bucket for a run's checkpoints before the run starts.

use convoy_bucket::CheckpointBucket;
use convoy_cli::failure::emit;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::JobSpec;

use super::job_number::newest_unfinished;
use super::options::RunOptions;

/// Whether the run needs its bucket in order to start. A run that resumes from `--work-dir` does
/// not, so it starts even if the bucket is unreachable.
pub(super) fn starts_from_bucket(options: &RunOptions, spec: &JobSpec) -> bool {
    spec.checkpoints.bucket.is_some() && !resumes_locally(options, spec)
}

pub(super) fn resumes_locally(options: &RunOptions, spec: &JobSpec) -> bool {
    let local = || newest_unfinished(&spec.name, &options.work_dir, options.requested_job());
    options.may_resume_locally() && matches!(local(), Ok(Some(_)))
}

/// Checks access to the bucket. Returns the highest number of a job of this name in it, or 0.
pub(super) fn check(options: &RunOptions, spec: &JobSpec) -> anyhow::Result<u64> {
    if !starts_from_bucket(options, spec) {
        return Ok(0);
    }
    let bucket = CheckpointBucket::for_spec(spec)?;
    if let Some(warning) = bucket.probe()? {
        emit(&Diagnostic::warning(Code::REMOTE_STORE, warning));
    }
    let folders = bucket.list(&format!("{}-", spec.name))?;
    let numbers = folders
        .iter()
        .filter_map(|folder| folder.number(&spec.name));
    Ok(numbers.max().unwrap_or(0))
}
