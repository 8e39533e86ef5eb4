//! The record that a finished run leaves beside its logs, so that rerunning a batch script does not
//! train the job again.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, bail};
use convoy_cleanup::names::FINISHED_FILE;
use convoy_cli::spec_file;
use convoy_cli::summary::RunSummary;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{JobId, StepIndex};
use convoy_common::spec::JobSpec;
use convoy_files::FileError;
use serde::{Deserialize, Serialize};

use super::job_number::{JobReservation, coordinator_data_dir, newest_first};
use super::preflight::{PreparedRun, SpecFile};
use crate::allocation::SlurmStep;

#[derive(Serialize, Deserialize)]
struct FinishedRun {
    /// The spec as submitted.
    spec_json: String,
    summary: RunSummary,
    /// The Slurm job id and its restart count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slurm: Option<(u64, u64)>,
}

/// Records that the run finished. Returns `true` on success: the coordinators' logs can then be
/// deleted.
pub(super) fn record(prepared: &PreparedRun<'_>, summary: RunSummary) -> bool {
    let finished = FinishedRun {
        spec_json: prepared.setup.spec_json.clone(),
        summary,
        slurm: SlurmStep::from_env().map(|step| (step.job, step.restarts)),
    };
    // The spec may have secrets in `[env]`.
    let path = record_path(&prepared.setup.work_dir, prepared.job());
    let written = convoy_files::replace_private(&path, |file| {
        writeln!(file, "{}", serde_json::to_string_pretty(&finished)?)
    });
    if let Err(error) = &written {
        tracing::warn!(%error, "cannot write the file that marks the job as finished; keeping the coordinator's log instead");
    }
    written.is_ok()
}

/// Returns the summary of the newest run of this spec, if it finished. The search goes from newest
/// to oldest, and stops at an unfinished run. Fails if the only finished runs it found have the
/// same name but a different spec.
pub(super) fn newest_summary(
    file: &SpecFile,
    work_dir: &Path,
) -> anyhow::Result<Option<RunSummary>> {
    let (spec, folder) = (pinned_spec(file)?, &file.folder);
    let work_dir = absolute(work_dir).context("--work-dir is not a valid path")?;
    if !work_dir.is_dir() {
        return Ok(None);
    }
    // Forks and `--set` variants share the name, so compare the specs.
    let mut other_spec_job = None;
    let runs = newest_first(&spec.name, &work_dir)?;
    for job in runs.iter().map(JobReservation::job) {
        match read_record(&record_path(&work_dir, job))? {
            Some(run) if spec_file::is_same_spec(&run.spec_json, &spec, folder) => {
                return Ok(Some(run.summary));
            }
            Some(_) => other_spec_job = other_spec_job.or(Some(job)),
            // A run without a record that still has coordinator data is unfinished.
            None if coordinator_data_dir(&work_dir, job).is_dir() => break,
            None => {}
        }
    }
    match other_spec_job {
        Some(job) => {
            let headline = format!("job {job} already finished with a different spec");
            let hint = "undo the changes, or omit --resume-or-start to start a new job";
            bail!(Diagnostic::error(Code::JOB_STATE, headline).hint(hint))
        }
        None => Ok(None),
    }
}

/// Returns the summary of a run of this spec that this Slurm job finished before it was requeued.
/// Errors are ignored here and reported later.
pub(super) fn summary_before_requeue(file: &SpecFile, work_dir: &Path) -> Option<RunSummary> {
    let step = SlurmStep::from_env().filter(|step| step.restarts > 0)?;
    let (spec, folder) = (pinned_spec(file).ok()?, &file.folder);
    let jobs = newest_first(&spec.name, work_dir).ok()?;
    let mut runs = jobs
        .iter()
        .filter_map(|run| read_record(&record_path(work_dir, run.job())).ok()?);
    let is_before_requeue = |(job, restarts)| job == step.job && restarts < step.restarts;
    let run = runs.find(|run| {
        run.slurm.is_some_and(is_before_requeue)
            && spec_file::is_same_spec(&run.spec_json, &spec, folder)
    });
    Some(run?.summary)
}

/// The spec with absolute paths, and with its network file identified by the hash of its content.
pub(super) fn pinned_spec(file: &SpecFile) -> anyhow::Result<JobSpec> {
    let mut spec = file.spec.clone();
    spec.resolve_paths(&file.folder);
    spec_file::pin_network(&mut spec, &file.folder)?;
    Ok(spec)
}

/// The step of the best checkpoint of the run in `work_folder`, if it finished and has one.
pub fn best_step(work_folder: &Path) -> Option<StepIndex> {
    let finished = read_record(&work_folder.join(FINISHED_FILE)).ok()??;
    let manifest = convoy_checkpoint::read_manifest(&finished.summary.best_checkpoint?);
    Some(manifest.ok()?.step)
}

fn record_path(work_dir: &Path, job: &JobId) -> PathBuf {
    work_dir.join(job.as_str()).join(FINISHED_FILE)
}

fn read_record(file: &Path) -> anyhow::Result<Option<FinishedRun>> {
    match fs::read(file) {
        Ok(bytes) => {
            let finished = serde_json::from_slice(&bytes).map_err(|error| {
                Diagnostic::error(Code::FILE_ACCESS, format!("{} is damaged", file.display()))
                    .cause(error)
                    .hint("remove it")
            })?;
            Ok(Some(finished))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(FileError::new("read", file, error).into()),
    }
}
