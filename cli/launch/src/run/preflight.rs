//! The checks that `convoy run` makes before it starts any process, and the validated settings that
//! they produce.

use std::env::current_dir;
use std::net::SocketAddr;
use std::path::{PathBuf, absolute};

use anyhow::{Context, anyhow};
use convoy_access::Access;
use convoy_cli::formatting::count;
use convoy_cli::spec_file::{self, PinnedNetwork, Workload};
use convoy_common::ids::JobId;
use convoy_common::spec::{JobSpec, check_message_size};

use super::job_number::{self, JobClaim};
use crate::arguments::RunArguments;
use crate::shards::{self, ShardContext, TargetWorkers};
use crate::starting_weights;

/// The settings of a run that don't depend on its worker count or job number.
pub(crate) struct RunSetup {
    /// With absolute paths.
    pub(crate) spec: JobSpec,
    /// The spec as submitted. Paths stay relative, so the run can be resumed after its folder is
    /// moved.
    pub(crate) spec_json: String,
    /// The absolute folder against which relative paths are resolved.
    pub(crate) spec_dir: PathBuf,
    pub(crate) workload: Workload,
    /// Describes the network file and starting weights, if any.
    pub(crate) weights_summary: Option<String>,
    /// Set if the job has a custom network.
    pub(crate) network: Option<PinnedNetwork>,
    pub(crate) opens_dashboard: bool,
    /// From `--pause-after-epoch`.
    pub(crate) pause_step: Option<u64>,
    pub(crate) listen: SocketAddr,
    /// How the coordinator authenticates clients.
    pub(crate) access: Access,
    /// Absolute path of the key file.
    pub(crate) cluster_key: Option<PathBuf>,
    /// The working directory.
    pub(crate) folder: PathBuf,
    /// An absolute path, checked to be writable.
    pub(crate) work_dir: PathBuf,
    pub(crate) agent_binary: PathBuf,
}

impl RunSetup {
    /// Reserves an unused job number above `floor`.
    pub(super) fn claim_after(&self, floor: u64) -> anyhow::Result<JobClaim> {
        let checkpoints = &self.spec.checkpoints.folder;
        job_number::claim(&self.spec.name, checkpoints, &self.work_dir, floor)
    }
}

/// A run that has passed all checks and has a job id.
pub(crate) struct PreparedRun {
    pub(crate) setup: RunSetup,
    pub(crate) workers: u32,
    /// Whether each worker has a GPU.
    pub(crate) gpus: bool,
    /// A newly reserved job number, or that of the resumed run.
    pub(crate) claim: JobClaim,
    /// Whether this resumes an earlier run.
    pub(crate) resumes: bool,
    /// Whether to start over if there is nothing to resume (`--resume-or-start`).
    pub(crate) may_start_over: bool,
    /// A run that could be resumed instead.
    unfinished: Option<JobId>,
}

impl PreparedRun {
    pub(super) fn new(
        setup: RunSetup,
        claim: JobClaim,
        workers: TargetWorkers,
        resumes: bool,
    ) -> Self {
        Self {
            setup,
            workers: workers.count,
            gpus: workers.on_gpus,
            claim,
            resumes,
            may_start_over: false,
            unfinished: None,
        }
    }

    /// The id that the job will have.
    pub(crate) fn job(&self) -> &JobId {
        self.claim.job()
    }

    /// Turns this into a new run with a new job number.
    pub(crate) fn start_over(&mut self) -> anyhow::Result<()> {
        self.claim = self.setup.claim_after(0)?;
        self.resumes = false;
        Ok(())
    }
}

/// Prepares a single-node run.
pub(crate) fn check(arguments: &RunArguments, workers: u32) -> anyhow::Result<PreparedRun> {
    let setup = inspect(arguments, Some(workers))?;
    let requested_job = arguments.resume.as_ref().and_then(Option::as_ref);
    let unfinished =
        job_number::newest_unfinished(&setup.spec.name, &setup.work_dir, requested_job)?;
    let resumes = arguments.resume.is_some() || (arguments.resume_or_start && unfinished.is_some());
    let (claim, unfinished) = if resumes {
        (
            unfinished.ok_or_else(|| nothing_to_resume(requested_job, &setup))?,
            None,
        )
    } else {
        (
            setup.claim_after(0)?,
            unfinished.map(|unfinished| unfinished.job().clone()),
        )
    };
    let workers = TargetWorkers {
        count: workers,
        on_gpus: arguments.gpus,
    };
    Ok(PreparedRun {
        may_start_over: arguments.resume_or_start,
        unfinished,
        ..PreparedRun::new(setup, claim, workers, resumes)
    })
}

/// Checks spec, data, folders and binaries, and the number of workers if that is known.
pub(super) fn inspect(arguments: &RunArguments, workers: Option<u32>) -> anyhow::Result<RunSetup> {
    let cluster_key = arguments.cluster_key.as_deref();
    let access = Access::open(cluster_key, arguments.insecure)?;
    access.check_listen(arguments.listen.ip())?;
    let mut original_spec: JobSpec = arguments.spec.read(&arguments.job_location())?;
    workers.map_or(Ok(()), |workers| original_spec.check_workers(workers))?;
    let spec_dir = arguments.spec.folder()?;
    let mut spec = original_spec.clone();
    spec.resolve_paths(&spec_dir);
    let workload = spec_file::check_data(&spec, !arguments.may_resume())?;
    let weights_summary = starting_weights::check(&spec, &workload)?;
    let network = spec_file::pin_network(&mut original_spec, &spec_dir)?;
    spec.model.file.clone_from(&original_spec.model.file);
    let spec_json = original_spec.to_json()?;
    check_message_size(&spec_json, workers.unwrap_or(1))?;
    let checkpoints = &spec.checkpoints.folder;
    convoy_files::probe_writable(checkpoints).context("checkpoints.folder can't be written to")?;
    let work_dir = absolute(&arguments.work_dir).context("--work-dir is no path")?;
    convoy_files::probe_writable(&work_dir).context("--work-dir can't be written to")?;
    let agent_binary = convoy_process::sibling_binary("convoy-agent")?;
    convoy_cli::worker_program::WorkerProgram::find_with_libtorch()?;
    let pause_epoch = arguments
        .pause_after_epoch
        .filter(|epoch| *epoch < spec.training.epochs);
    Ok(RunSetup {
        pause_step: pause_epoch.map(|epoch| u64::from(epoch) * workload.plan.steps()),
        spec,
        spec_json,
        spec_dir,
        workload,
        weights_summary,
        network,
        listen: arguments.listen,
        access,
        cluster_key: cluster_key
            .map(absolute)
            .transpose()
            .context("--cluster-key is no path")?,
        folder: current_dir().context("the working directory is gone")?,
        work_dir,
        agent_binary,
        opens_dashboard: arguments.open,
    })
}

pub(super) fn nothing_to_resume(requested_job: Option<&JobId>, setup: &RunSetup) -> anyhow::Error {
    let (name, folder) = (&setup.spec.name, setup.work_dir.display());
    let reason = match requested_job {
        Some(job) => format!("job {job} in {folder} came to its end, or is none of {name:?}"),
        None => format!("all runs of {name:?} in {folder} came to their ends, or there is none"),
    };
    anyhow!("there is nothing to resume: {reason}; leave out --resume to start over")
}

pub(super) fn spec_mismatch_message(job: &JobId) -> String {
    format!(
        "job {job} can't be resumed: it began with another spec than this one; undo the changes, name the run of this spec with --resume=JOB, or continue with the changes by `convoy fork {job} --set KEY=VALUE`"
    )
}

/// Returns the lines that describe the run before it starts.
pub(crate) fn summary(prepared: &PreparedRun) -> Vec<String> {
    let RunSetup {
        spec,
        workload,
        weights_summary,
        ..
    } = &prepared.setup;
    let workers = TargetWorkers {
        count: prepared.workers,
        on_gpus: prepared.gpus,
    };
    let steps = workload.plan.steps() * u64::from(spec.training.epochs);
    let mut lines = vec![
        format!(
            "job {}: {} for {} ({} of {} images)",
            prepared.job(),
            count(u64::from(workers.count), "worker"),
            count(u64::from(spec.training.epochs), "epoch"),
            count(steps, "step"),
            spec.training.global_batch
        ),
        format!("data: {} images", workload.describe_splits()),
    ];
    lines.extend(workload.notes.clone());
    lines.extend(weights_summary.clone());
    // Skip the advice for a resumed run, whose spec can't be changed.
    let small_shards = shards::warning(spec, ShardContext::from_workload(workload), workers);
    lines.extend(small_shards.filter(|_| !prepared.resumes));
    if let Some(job) = &prepared.unfinished {
        lines.push(format!(
            "job {job} did not finish: unless its run still goes on, --resume={job} continues it"
        ));
    }
    lines
}
