//! Chooses the earlier run that a node offers to resume when it joins an allocation (a multi-node
//! `convoy run`).

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use convoy_cli::spec_file;
use convoy_common::ids::JobId;
use serde::{Deserialize, Serialize};

use super::job_number::{self, JobClaim, coordinator_data_dir};
use super::preflight::{RunSetup, spec_mismatch_message};
use crate::allocation::{LaunchConfig, ReplicaFolders, RunHistory};
use crate::arguments::RunArguments;

/// The spec and Slurm job that a run was launched with. Stored beside the coordinators' logs, so
/// that it can be read before any coordinator starts.
#[derive(Serialize, Deserialize)]
pub(super) struct RunOrigin {
    spec_json: String,
    slurm_job: Option<u64>,
}

impl RunOrigin {
    pub(super) fn new(setup: &RunSetup, launch: &LaunchConfig) -> Self {
        Self {
            spec_json: setup.spec_json.clone(),
            slurm_job: launch.slurm.as_ref().map(|step| step.job),
        }
    }

    pub(super) fn write(&self, work_dir: &Path, job: &JobId) -> anyhow::Result<()> {
        // The spec may have secrets in `[env]`.
        let write = |file: &mut dyn std::io::Write| Ok(serde_json::to_writer(file, self)?);
        Ok(convoy_files::replace_private(
            &origin_path(work_dir, job),
            write,
        )?)
    }

    /// Returns `None` for a single-node run.
    fn read(work_dir: &Path, job: &JobId) -> Option<Self> {
        serde_json::from_slice(&fs::read(origin_path(work_dir, job)).ok()?).ok()
    }
}

fn origin_path(work_dir: &Path, job: &JobId) -> PathBuf {
    coordinator_data_dir(work_dir, job).join(".origin.json")
}

/// Returns the highest job number in use and the run to resume: the one that the flags request, or
/// else the one that this Slurm job ran before it was requeued.
pub(super) fn previous_runs(
    arguments: &RunArguments,
    launch: &LaunchConfig,
    setup: &RunSetup,
) -> anyhow::Result<RunHistory> {
    let (name, work_dir) = (&setup.spec.name, &setup.work_dir);
    let requested_job = arguments.resume.as_ref().and_then(Option::as_ref);
    let requeued = launch.slurm.as_ref().filter(|step| step.restarts > 0);
    let should_resume = |run: &JobClaim| {
        let slurm_job = || RunOrigin::read(work_dir, run.job())?.slurm_job;
        arguments.may_resume() || requeued.is_some_and(|step| slurm_job() == Some(step.job))
    };
    let run = job_number::all_unfinished(name, work_dir, requested_job)?.find(should_resume);
    if let Some(run) = &run {
        let is_same = |origin: RunOrigin| {
            spec_file::is_same_spec(&origin.spec_json, &setup.spec, &setup.spec_dir)
        };
        ensure!(
            RunOrigin::read(work_dir, run.job()).is_none_or(is_same),
            spec_mismatch_message(run.job())
        );
    }
    Ok(RunHistory {
        newest_job: job_number::max_number(name, &setup.spec.checkpoints.folder, work_dir)?,
        unfinished: run.map(|run| {
            ReplicaFolders::new(coordinator_data_dir(work_dir, run.job()))
                .resume_candidate(run.number())
        }),
    })
}

/// Whether the flags request resuming a multi-node run, which only an allocation's cluster can
/// continue. Spec errors are ignored here and reported later.
pub(super) fn resumes_allocation(arguments: &RunArguments) -> bool {
    let find = || {
        let spec = arguments.spec.read(&arguments.job_location()).ok()?;
        let requested_job = arguments.resume.as_ref().and_then(Option::as_ref);
        job_number::newest_unfinished(&spec.name, &arguments.work_dir, requested_job).ok()?
    };
    let has_launches = |run: JobClaim| {
        ReplicaFolders::new(coordinator_data_dir(&arguments.work_dir, run.job())).has_launches()
    };
    arguments.may_resume() && find().is_some_and(has_launches)
}
