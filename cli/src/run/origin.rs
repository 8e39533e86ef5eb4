//! Which earlier run a node of an allocation offers to resume.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use convoy_cli::spec_file;
use convoy_common::ids::JobId;
use serde::{Deserialize, Serialize};

use super::job_number::{self, Claim, coordinator_data};
use super::preflight::{Setup, other_spec};
use crate::allocation::{Launch, Past, Replicas};
use crate::arguments::RunArguments;

/// What a run was launched with, beside its coordinators' logs: known before any of them starts.
#[derive(Serialize, Deserialize)]
pub(super) struct Origin {
    spec_json: String,
    slurm_job: Option<u64>,
}

impl Origin {
    pub(super) fn new(setup: &Setup, launch: &Launch) -> Self {
        Self {
            spec_json: setup.spec_json.clone(),
            slurm_job: launch.slurm.as_ref().map(|step| step.job),
        }
    }

    pub(super) fn write(&self, work_dir: &Path, job: &JobId) -> anyhow::Result<()> {
        // The spec may have secrets in `[env]`.
        let write = |file: &mut dyn std::io::Write| Ok(serde_json::to_writer(file, self)?);
        Ok(convoy_files::replace_private(&file(work_dir, job), write)?)
    }

    /// None for a run on one machine.
    fn read(work_dir: &Path, job: &JobId) -> Option<Self> {
        serde_json::from_slice(&fs::read(file(work_dir, job)).ok()?).ok()
    }
}

fn file(work_dir: &Path, job: &JobId) -> PathBuf {
    coordinator_data(work_dir, job).join(".origin.json")
}

/// The run that the flags ask to resume, or else the one that this Slurm job ran before it was
/// requeued.
pub(super) fn past(
    arguments: &RunArguments,
    launch: &Launch,
    setup: &Setup,
) -> anyhow::Result<Past> {
    let (name, work_dir) = (&setup.spec.name, &setup.work_dir);
    let named = arguments.resume.as_ref().and_then(Option::as_ref);
    let requeued = launch.slurm.as_ref().filter(|step| step.restarts > 0);
    let is_wanted = |run: &Claim| {
        let slurm_job = || Origin::read(work_dir, run.job())?.slurm_job;
        arguments.may_resume() || requeued.is_some_and(|step| slurm_job() == Some(step.job))
    };
    let run = job_number::all_unfinished(name, work_dir, named)?.find(is_wanted);
    if let Some(run) = &run {
        let is_same = |origin: Origin| {
            spec_file::is_same_spec(&origin.spec_json, &setup.spec, &setup.specs_from)
        };
        ensure!(
            Origin::read(work_dir, run.job()).is_none_or(is_same),
            other_spec(run.job())
        );
    }
    Ok(Past {
        newest_job: job_number::newest(name, &setup.spec.checkpoints.folder, work_dir)?,
        unfinished: run.map(|run| {
            Replicas::new(coordinator_data(work_dir, run.job())).unfinished(run.number())
        }),
    })
}

/// Whether the flags ask to resume a run that has been on an allocation, which only the cluster of
/// an allocation can continue. What is wrong with the spec is reported later.
pub(super) fn resumes_allocation(arguments: &RunArguments) -> bool {
    let find = || {
        let spec = arguments.spec.read(&arguments.place()).ok()?;
        let named = arguments.resume.as_ref().and_then(Option::as_ref);
        job_number::unfinished(&spec.name, &arguments.work_dir, named).ok()?
    };
    let has_launches =
        |run: Claim| Replicas::new(coordinator_data(&arguments.work_dir, run.job())).has_launches();
    arguments.may_resume() && find().is_some_and(has_launches)
}
