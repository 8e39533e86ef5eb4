//! Everything that can be known to be wrong before a process is started.

use std::env::current_dir;
use std::net::SocketAddr;
use std::path::{PathBuf, absolute};

use anyhow::{Context, anyhow};
use convoy_access::Access;
use convoy_cli::formatting::count;
use convoy_cli::spec_file::{self, PinnedNetwork, Workload};
use convoy_common::ids::JobId;
use convoy_common::spec::{JobSpec, check_message_size};

use super::job_number::{self, Claim};
use crate::arguments::RunArguments;
use crate::shards::{self, Known, Workers};
use crate::starting_weights;

/// What a run has, however many workers and whichever number it gets.
pub(crate) struct Setup {
    /// With absolute paths.
    pub(crate) spec: JobSpec,
    /// The same as it travels, with relative paths as they are written: then its folder may be moved, and the run still goes on.
    pub(crate) spec_json: String,
    /// From where these start. Absolute.
    pub(crate) specs_from: PathBuf,
    /// How much there is to do.
    pub(crate) workload: Workload,
    /// What the weights start from, if that is a file.
    pub(crate) weights: Option<String>,
    /// Set if the job has a network of the user's own.
    pub(crate) network: Option<PinnedNetwork>,
    pub(crate) opens_dashboard: bool,
    /// From `--pause-after-epoch`.
    pub(crate) pause_step: Option<u64>,
    pub(crate) listen: SocketAddr,
    /// Whom the coordinator lets in.
    pub(crate) access: Access,
    /// Absolute.
    pub(crate) cluster_key: Option<PathBuf>,
    /// The working directory.
    pub(crate) folder: PathBuf,
    /// Absolute; writable.
    pub(crate) work_dir: PathBuf,
    pub(crate) agent_binary: PathBuf,
}

impl Setup {
    /// Takes a number that no run has here, above `floor`.
    pub(super) fn claim_after(&self, floor: u64) -> anyhow::Result<Claim> {
        let checkpoints = &self.spec.checkpoints.folder;
        job_number::claim(&self.spec.name, checkpoints, &self.work_dir, floor)
    }
}

/// A run that can start as far as that can be told.
pub(crate) struct Checked {
    pub(crate) setup: Setup,
    pub(crate) workers: u32,
    /// Whether each has a GPU.
    pub(crate) gpus: bool,
    /// The number that makes the job's id one that no earlier run has, or that of the run that is resumed.
    pub(crate) claim: Claim,
    /// Whether a run that was interrupted or killed goes on.
    pub(crate) resumes: bool,
    /// Whether it may begin anew where there is nothing to go on with.
    pub(crate) may_start: bool,
    /// A run that could be resumed instead.
    unfinished: Option<JobId>,
}

impl Checked {
    pub(super) fn new(setup: Setup, claim: Claim, workers: Workers, resumes: bool) -> Self {
        Self {
            setup,
            workers: workers.count,
            gpus: workers.on_gpus,
            claim,
            resumes,
            may_start: false,
            unfinished: None,
        }
    }

    /// The id that the job will have.
    pub(crate) fn job(&self) -> &JobId {
        self.claim.job()
    }

    /// Takes a new number, so that it is a new run.
    pub(crate) fn begin_anew(&mut self) -> anyhow::Result<()> {
        self.claim = self.setup.claim_after(0)?;
        self.resumes = false;
        Ok(())
    }
}

/// A run on this machine alone.
pub(crate) fn check(arguments: &RunArguments, workers: u32) -> anyhow::Result<Checked> {
    let setup = inspect(arguments, Some(workers))?;
    let named = arguments.resume.as_ref().and_then(Option::as_ref);
    let unfinished = job_number::unfinished(&setup.spec.name, &setup.work_dir, named)?;
    let resumes = arguments.resume.is_some() || (arguments.resume_or_start && unfinished.is_some());
    let (claim, unfinished) = if resumes {
        (
            unfinished.ok_or_else(|| nothing_to_resume(named, &setup))?,
            None,
        )
    } else {
        (
            setup.claim_after(0)?,
            unfinished.map(|unfinished| unfinished.job().clone()),
        )
    };
    let workers = Workers {
        count: workers,
        on_gpus: arguments.gpus,
    };
    Ok(Checked {
        may_start: arguments.resume_or_start,
        unfinished,
        ..Checked::new(setup, claim, workers, resumes)
    })
}

/// Checks spec, data, folders and binaries, and the number of workers if that is known.
pub(super) fn inspect(arguments: &RunArguments, workers: Option<u32>) -> anyhow::Result<Setup> {
    let cluster_key = arguments.cluster_key.as_deref();
    let access = Access::open(cluster_key, arguments.insecure)?;
    access.check_listen(arguments.listen.ip())?;
    let mut as_written: JobSpec = arguments.spec.read(&arguments.place())?;
    workers.map_or(Ok(()), |workers| as_written.check_workers(workers))?;
    let specs_from = arguments.spec.folder()?;
    let mut spec = as_written.clone();
    spec.resolve_paths(&specs_from);
    let workload = spec_file::check_data(&spec, !arguments.may_resume())?;
    let weights = starting_weights::check(&spec, &workload)?;
    let network = spec_file::pin_network(&mut as_written, &specs_from)?;
    spec.model.file.clone_from(&as_written.model.file);
    let spec_json = as_written.to_json()?;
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
    Ok(Setup {
        pause_step: pause_epoch.map(|epoch| u64::from(epoch) * workload.plan.steps()),
        spec,
        spec_json,
        specs_from,
        workload,
        weights,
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

pub(super) fn nothing_to_resume(named: Option<&JobId>, setup: &Setup) -> anyhow::Error {
    let (name, folder) = (&setup.spec.name, setup.work_dir.display());
    let why = match named {
        Some(job) => format!("job {job} in {folder} came to its end, or is none of {name:?}"),
        None => format!("all runs of {name:?} in {folder} came to their ends, or there is none"),
    };
    anyhow!("there is nothing to resume: {why}; leave out --resume to start over")
}

pub(super) fn other_spec(job: &JobId) -> String {
    format!(
        "job {job} can't be resumed: it began with another spec than this one; undo the changes, name the run of this spec with --resume=JOB, or continue with the changes by `convoy fork {job} --set KEY=VALUE`"
    )
}

/// What is going to happen, in two or three lines.
pub(crate) fn summary(checked: &Checked) -> Vec<String> {
    let Setup {
        spec,
        workload,
        weights,
        ..
    } = &checked.setup;
    let workers = Workers {
        count: checked.workers,
        on_gpus: checked.gpus,
    };
    let steps = workload.plan.steps() * u64::from(spec.training.epochs);
    let mut lines = vec![
        format!(
            "job {}: {} for {} ({} of {} images)",
            checked.job(),
            count(u64::from(workers.count), "worker"),
            count(u64::from(spec.training.epochs), "epoch"),
            count(steps, "step"),
            spec.training.global_batch
        ),
        format!("data: {} images", workload.describe_splits()),
    ];
    lines.extend(workload.notes.clone());
    lines.extend(weights.clone());
    // The spec of a run that goes on can't be changed.
    let small_shards = shards::warning(spec, Known::from_workload(workload), workers);
    lines.extend(small_shards.filter(|_| !checked.resumes));
    if let Some(job) = &checked.unfinished {
        lines.push(format!(
            "job {job} did not finish: unless its run still goes on, --resume={job} continues it"
        ));
    }
    lines
}
