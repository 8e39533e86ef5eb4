//! Opens and lists the runs in a work folder, whether they are running or have ended.

use std::path::{Path, PathBuf};

use anyhow::bail;
use convoy_cleanup::names::COORDINATOR_FOLDER;
use convoy_client::JobsClient;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_launch::archive::{self, Archive};
use convoy_launch::live::LiveRun;
use convoy_output::eprint_line;
use convoy_status::JobSummary;

use super::LocatedJob;

pub(crate) struct ListedRun {
    pub(crate) job: JobSummary,
    pub(crate) spec_json: String,
}

/// Lists the runs in `work_dir` in the order of their start.
pub(crate) async fn list_runs(
    work_dir: &Path,
    only_running: bool,
) -> anyhow::Result<Vec<ListedRun>> {
    let mut runs = Vec::new();
    for id in archive::job_folders(work_dir)? {
        if let Some(run) = LiveRun::connect(work_dir, &id)? {
            add_runs(&run.jobs, &mut runs).await?;
        } else if lacks_archive(work_dir, &id) {
            eprint_line(format_args!(
                "job {id} was killed, or is still starting; {}",
                resume_hint(&id)
            ));
        }
    }
    if !only_running {
        let archive = Archive::open(work_dir).await?;
        let added = add_runs(&archive.jobs, &mut runs).await;
        archive.close().await;
        added?;
    }
    runs.sort_by_key(|run| run.job.submitted_unix_ms);
    Ok(runs)
}

async fn add_runs(jobs: &JobsClient, runs: &mut Vec<ListedRun>) -> anyhow::Result<()> {
    for job in jobs.list_jobs(false).await? {
        // A run that is just ending is both running and archived.
        if runs.iter().all(|run| run.job.job != job.job_id) {
            let submitted = jobs.spec(&JobId::try_from(job.job_id.clone())?).await?;
            runs.push(ListedRun {
                job: job.into(),
                spec_json: submitted.spec_json,
            });
        }
    }
    Ok(())
}

/// Whether the run has its coordinator's data, as it has while it runs and while it can be resumed.
pub(super) fn is_unfinished(work_dir: &Path, id: &JobId) -> bool {
    work_dir.join(id.as_str()).join(COORDINATOR_FOLDER).is_dir()
}

/// Whether a run that is not running has left no archive either.
fn lacks_archive(work_dir: &Path, id: &JobId) -> bool {
    is_unfinished(work_dir, id) && !archive::contains(work_dir, id)
}

fn resume_hint(id: &JobId) -> String {
    format!("resume a killed run with `convoy run SPEC --workers N --resume={id}`")
}

/// Calls `action` with the job of a run in `work_dir`: from the run itself, or from its archive.
pub(crate) async fn with_run<T>(
    work_dir: &Path,
    id: &JobId,
    action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    if let Some(run) = LiveRun::connect(work_dir, id)? {
        return with_client(&run.jobs, Some(work_dir.to_owned()), id, action).await;
    }
    if lacks_archive(work_dir, id) {
        let headline = format!("job {id} is not running in {}", work_dir.display());
        bail!(
            Diagnostic::error(Code::JOB_STATE, headline)
                .cause("it was killed, or is still starting")
                .hint(resume_hint(id))
        );
    }
    let archive = Archive::open_run(work_dir, id).await?;
    with_archive(archive, Some(work_dir.to_owned()), id, action).await
}

pub(super) async fn with_archive<T>(
    archive: Archive,
    work_dir: Option<PathBuf>,
    id: &JobId,
    action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let result = with_client(&archive.jobs, work_dir, id, action).await;
    archive.close().await;
    result
}

async fn with_client<T>(
    jobs: &JobsClient,
    work_dir: Option<PathBuf>,
    id: &JobId,
    action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    action(&LocatedJob {
        id: id.clone(),
        jobs: jobs.clone(),
        view: jobs.describe(id).await?,
        work_dir,
        bucket_address: None,
    })
    .await
}
