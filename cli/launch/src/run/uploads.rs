//! The extra steps of a run that keeps its checkpoints in a bucket. Before it starts, it looks
//! there for a job to continue. Before it exits, it waits until its last checkpoint is uploaded.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use convoy_cli::audit::audit_job;
use convoy_cli::display::Screen;
use convoy_cli::failure::{emit, error_line};
use convoy_cli::formatting::one_line;
use convoy_cli::inputs::code_files;
use convoy_cli::summary::{Outcome, RunSummary};
use convoy_cli::{Interrupt, Interrupts, block_on, summary};
use convoy_client::JobsClient;
use convoy_client::parse_upload_note;
use convoy_common::bucket::{UploadedCheckpoint, is_bucket};
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::ids::{Generation, JobId, StepIndex};
use convoy_common::spec::JobSpec;

use super::bucket_access::starts_from_bucket;
use super::data_digest::hash_local_data;
use super::finished::pinned_spec;
use super::options::RunOptions;
use super::preflight::{PreparedRun, SpecFile};
use super::run_result::RunResult;
use super::stopping::next_interrupt;
use super::worker_host::WorkerHost;
use crate::bucket::{Lineage, StoredJob};

/// How long a run that has ended waits for uploads that keep failing.
const FAILING_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The summary of the newest job of this spec in the bucket, if it finished.
pub(super) fn finished_summary(
    options: &RunOptions,
    file: &SpecFile,
) -> anyhow::Result<Option<RunSummary>> {
    if !starts_from_bucket(options, &file.spec) {
        return Ok(None);
    }
    let newest = match &file.stored {
        Some(stored) => Some(stored.clone()),
        None => StoredJob::newest(&pinned_spec(file)?, &file.folder, None)?,
    };
    let Some(stored) = newest.filter(|job| job.record.is_finished) else {
        return Ok(None);
    };
    block_on(async {
        let (archive, job) = (stored.open().await?, stored.record.id.clone());
        let view = archive.jobs.describe(&job).await?;
        let audit = Some(audit_job(&archive.jobs, &job).await?.1);
        archive.close().await;
        let reason = view.reason.clone();
        let summary =
            summary::summarise(Some(job), Outcome::Finished, reason, &view, Duration::ZERO);
        Ok(Some(RunSummary { audit, ..summary }))
    })
}

/// Finds the job in the bucket that the run continues, if the flags ask for that.
pub(super) async fn lineage(prepared: &PreparedRun<'_>) -> anyhow::Result<Lineage> {
    let (options, setup) = (prepared.options, &prepared.setup);
    if setup.spec.checkpoints.bucket.is_none() {
        return Ok(Lineage::default());
    }
    let (spec, folder, work_dir) = (
        setup.spec.clone(),
        setup.spec_dir.clone(),
        setup.work_dir.clone(),
    );
    let (may_resume, resume) = (options.may_resume(), options.resume.clone());
    let task = setup.workload.as_ref().and_then(|data| data.task.clone());
    let stored = setup.stored.clone();
    let find = move || {
        // For a job named by its bucket address, skip hashing the data: listing it would need the
        // job's network file. The job's dataset fingerprint covers the contents instead.
        if stored.is_some() {
            return Lineage::new(&spec, stored, None);
        }
        let data = hash_local_data(&spec, task.as_ref(), &work_dir)?;
        let requested = resume.as_ref().and_then(Option::as_ref);
        let earlier = may_resume.then(|| StoredJob::newest(&spec, &folder, requested));
        let earlier = earlier.transpose()?.flatten();
        ensure!(
            resume.is_none() || earlier.as_ref().is_some_and(|job| !job.record.is_finished),
            Diagnostic::error(Code::JOB_STATE, "there is nothing to resume in the bucket")
                .hint("omit --resume to start over")
        );
        check_code(&spec, &folder)?;
        Lineage::new(&spec, earlier, data)
    };
    // Use a blocking thread, because the embedded coordinator runs on the current one.
    tokio::task::spawn_blocking(find).await?
}

/// Refuses code with a secret, since the bucket would store it.
fn check_code(spec: &JobSpec, folder: &Path) -> Result<(), Diagnostic> {
    let mut spec = spec.clone();
    spec.resolve_paths(folder);
    // A fork may run pinned code that is not in this folder.
    let code = spec.python.as_ref().and_then(|_| code_files(&spec).ok());
    code.map_or(Ok(()), |code| code.check_shareable())
}

/// Waits until the bucket has the job's last checkpoint. If the upload fails, a run that would have
/// exited successfully is marked as failed; any other run prints a warning.
pub(super) async fn wait(
    (jobs, job): (&JobsClient, &JobId),
    mut host: WorkerHost<'_>,
    interrupts: &mut Interrupts,
    screen: &Screen,
    result: &mut RunResult,
) {
    // If the newest checkpoint has a bucket address, it was inherited from an earlier job and is
    // already uploaded.
    let newest = result.view.checkpoints.last();
    if result.is_node_only || newest.is_none_or(|newest| is_bucket(&newest.folder)) {
        return;
    }
    let is_finished = result.outcome == Outcome::Finished;
    let is_saving = host.agent().is_some();
    let uploaded = tokio::select! {
        biased;
        uploaded = poll(jobs, job, is_finished, screen) => uploaded,
        interrupt = next_interrupt(interrupts, is_saving) => Err(anyhow!(interrupt.reason())),
        _ = host.exited() => Err(anyhow!("the agent has exited")),
    };
    let Err(error) = uploaded else {
        return;
    };
    let subject = if is_finished {
        "final model"
    } else {
        "last checkpoint"
    };
    let cure = match host {
        WorkerHost::Node(_) => {
            "keep the local checkpoint files, and rerun the command with --resume"
        }
        WorkerHost::Cluster => "the cluster will keep retrying the upload",
    };
    let headline = format!("the {subject} of job {job} is not in the bucket");
    let failure = Diagnostic::error(Code::REMOTE_STORE, headline)
        .cause(error_line(&error))
        .hint(cure);
    if is_finished || result.interrupt == Some(Interrupt::Planned) {
        (result.outcome, result.diagnostic, result.interrupt) = (Outcome::Failed, failure, None);
    } else {
        emit(&failure.with_severity(Severity::Warning));
    }
}

/// Polls the job until its newest checkpoint is uploaded, or uploads have failed for
/// `FAILING_TIMEOUT`.
async fn poll(
    jobs: &JobsClient,
    job: &JobId,
    is_finished: bool,
    screen: &Screen,
) -> anyhow::Result<()> {
    screen.print_line("waiting for the upload to the bucket; press Ctrl-C to stop waiting");
    let mut failing_since: Option<Instant> = None;
    let mut was_delayed = false;
    loop {
        let view = jobs.describe(job).await?;
        let newest = view
            .checkpoints
            .last()
            .context("the checkpoint was lost before it could be uploaded")?;
        let (generation, step) = (Generation(newest.generation), StepIndex(newest.step));
        let newest = UploadedCheckpoint::new(generation, step, is_finished);
        let note = view.upload_note.map(|note| parse_upload_note(*note));
        if let Some(note) = note.filter(|note| note.newest == newest) {
            screen.print_line(&one_line(&note.to_string()));
            return Ok(());
        }
        let (failure, delay) = match &view.upload_problem {
            Some(problem) if problem.has_failed => (Some(one_line(&problem.warning)), None),
            Some(problem) => (None, Some(one_line(&problem.warning))),
            None => (None, None),
        };
        // A delay starts no timeout, because giving up would discard the parts that are uploaded.
        if let Some(delay) = delay.as_ref().filter(|_| !was_delayed) {
            screen.print_line(&Diagnostic::warning(Code::REMOTE_STORE, delay).render());
        }
        was_delayed = delay.is_some();
        match (failure, failing_since) {
            (None, _) => failing_since = None,
            (Some(warning), None) => {
                screen.print_line(&Diagnostic::warning(Code::REMOTE_STORE, warning).render());
                failing_since = Some(Instant::now());
            }
            (Some(warning), Some(since)) => ensure!(since.elapsed() < FAILING_TIMEOUT, warning),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
