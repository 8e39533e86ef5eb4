//! Chooses the earlier run that a node offers to resume when the nodes of a multi-node run meet
//! (the rendezvous). Also stores each run's *origin*, the spec and Slurm job on which that choice
//! depends.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use convoy_cli::spec_file;
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use serde::{Deserialize, Serialize};

use super::job_number::{self, JobReservation, coordinator_data_dir, replica_folders};
use super::options::RunOptions;
use super::preflight::{RunSetup, spec_mismatch};
use crate::allocation::{LaunchConfig, RunHistory};

/// The spec and Slurm job that a run was launched with. Stored beside the coordinators' logs, so
/// that it can be read before any coordinator starts.
#[derive(Serialize, Deserialize)]
struct RunOrigin {
    spec_json: String,
    slurm_job: Option<u64>,
}

pub(super) fn write(setup: &RunSetup, launch: &LaunchConfig, job: &JobId) -> anyhow::Result<()> {
    let origin = RunOrigin {
        spec_json: setup.spec_json.clone(),
        slurm_job: launch.slurm.as_ref().map(|step| step.job),
    };
    // The spec may have secrets in `[env]`.
    let path = origin_path(&setup.work_dir, job);
    convoy_files::replace_private(&path, |file| Ok(serde_json::to_writer(file, &origin)?))?;
    Ok(())
}

/// Returns `None` for a local run.
fn read(work_dir: &Path, job: &JobId) -> Option<RunOrigin> {
    serde_json::from_slice(&fs::read(origin_path(work_dir, job)).ok()?).ok()
}

fn origin_path(work_dir: &Path, job: &JobId) -> PathBuf {
    coordinator_data_dir(work_dir, job).join(".origin.json")
}

/// Returns the highest job number in use and the run to resume: the one that the flags request, or
/// else the one that this Slurm job ran before it was requeued.
pub(super) fn previous_runs(
    options: &RunOptions,
    launch: &LaunchConfig,
    setup: &RunSetup,
) -> anyhow::Result<RunHistory> {
    let (name, work_dir) = (&setup.spec.name, &setup.work_dir);
    let requeued = launch.slurm.as_ref().filter(|step| step.restarts > 0);
    let should_resume = |run: &JobReservation| {
        let slurm_job = || read(work_dir, run.job())?.slurm_job;
        options.may_resume_locally() || requeued.is_some_and(|step| slurm_job() == Some(step.job))
    };
    let run =
        job_number::all_unfinished(name, work_dir, options.requested_job())?.find(should_resume);
    if let Some(run) = &run {
        let is_same = |origin: RunOrigin| {
            spec_file::is_same_spec(&origin.spec_json, &setup.spec, &setup.spec_dir)
        };
        ensure!(
            read(work_dir, run.job()).is_none_or(is_same),
            spec_mismatch(run.job())
        );
    }
    Ok(RunHistory {
        newest_job: job_number::max_number(name, &setup.spec.checkpoints.folder, work_dir)?,
        unfinished: run
            .map(|run| replica_folders(work_dir, run.job()).resume_candidate(run.number())),
    })
}

/// Whether the flags request resuming a run that was started through a rendezvous. Errors are
/// ignored here and reported later.
pub(super) fn resumes_rendezvous_run(options: &RunOptions, spec: &JobSpec) -> bool {
    let work_dir = &options.work_dir;
    let run = job_number::newest_unfinished(&spec.name, work_dir, options.requested_job());
    let has_rendezvous_launch =
        |run: JobReservation| replica_folders(work_dir, run.job()).has_rendezvous_launch();
    options.may_resume_locally() && run.is_ok_and(|run| run.is_some_and(has_rendezvous_launch))
}
