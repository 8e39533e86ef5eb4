//! Everything that can be known to be wrong before a process is started.

use std::env::current_dir;
use std::net::SocketAddr;
use std::path::{Path, PathBuf, absolute};

use anyhow::Context;
use convoy_access::Access;
use convoy_cli::spec_file::{self, NetworkToSend, Workload};
use convoy_cli::words::count;
use convoy_common::ids::JobId;
use convoy_common::spec::{JobSpec, check_message};

use super::job_number::{self, Claim};
use crate::arguments::RunArguments;
use crate::shards::{self, Known, Workers};
use crate::starting_weights;

/// A run that can start as far as that can be told.
pub(crate) struct Checked {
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
    /// A warning, if its data shards are too small.
    small_shards: Option<String>,
    /// Set if the job has a network of the user's own.
    pub(crate) network: Option<NetworkToSend>,
    pub(crate) workers: u32,
    /// Whether each has a GPU.
    pub(crate) gpus: bool,
    pub(crate) opens_dashboard: bool,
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
    /// The id that the job will have.
    pub(crate) fn job(&self) -> &JobId {
        self.claim.job()
    }

    /// Takes a new number, so that it is a new run.
    pub(crate) fn begin_anew(&mut self) -> anyhow::Result<()> {
        let checkpoints = &self.spec.checkpoints.folder;
        self.claim = job_number::claim(&self.spec.name, checkpoints, &self.work_dir)?;
        self.resumes = false;
        Ok(())
    }
}

/// Checks spec, data, folders and binaries.
pub(crate) fn check(arguments: &RunArguments) -> anyhow::Result<Checked> {
    let cluster_key = arguments.cluster_key.as_deref();
    let access = Access::open(cluster_key, arguments.insecure)?;
    access.check_listen(arguments.listen.ip())?;
    let mut as_written: JobSpec = convoy_documents::read_as_written(&arguments.spec)?;
    as_written.check_workers(arguments.workers)?;
    let specs_from = convoy_documents::folder_of(&arguments.spec)?;
    let mut spec = as_written.clone();
    spec.resolve_paths(&specs_from);
    let is_new = arguments.resume.is_none() && !arguments.resume_or_start;
    let workload = spec_file::check_data(&spec, is_new)?;
    let weights = starting_weights::check(&spec, &workload)?;
    let workers = Workers {
        count: arguments.workers,
        on_gpus: arguments.gpus,
    };
    let small_shards = shards::warning(&spec, Known::from_workload(&workload), workers);
    let network = spec_file::pin_network(&mut as_written, &specs_from)?;
    spec.model.file.clone_from(&as_written.model.file);
    let spec_json = as_written.to_json()?;
    check_message(&spec_json, arguments.workers)?;
    let checkpoints = &spec.checkpoints.folder;
    convoy_files::probe_writable(checkpoints).context("checkpoints.folder can't be written to")?;
    let work_dir = absolute(&arguments.work_dir).context("--work-dir is no path")?;
    convoy_files::probe_writable(&work_dir).context("--work-dir can't be written to")?;
    let agent_binary = convoy_process::sibling_binary("convoy-agent")?;
    convoy_cli::worker_program::WorkerProgram::ready()?;
    let named = arguments.resume.as_ref().and_then(Option::as_ref);
    let unfinished = job_number::unfinished(&spec.name, &work_dir, named)?;
    let resumes = arguments.resume.is_some() || (arguments.resume_or_start && unfinished.is_some());
    let (claim, unfinished) = if resumes {
        (resumable(unfinished, named, &spec, &work_dir)?, None)
    } else {
        let claim = job_number::claim(&spec.name, checkpoints, &work_dir)?;
        (claim, unfinished.map(|unfinished| unfinished.job().clone()))
    };
    Ok(Checked {
        spec,
        spec_json,
        specs_from,
        workload,
        weights,
        small_shards,
        network,
        workers: arguments.workers,
        listen: arguments.listen,
        access,
        cluster_key: cluster_key
            .map(absolute)
            .transpose()
            .context("--cluster-key is no path")?,
        folder: current_dir().context("the working directory is gone")?,
        work_dir,
        agent_binary,
        claim,
        resumes,
        may_start: arguments.resume_or_start,
        gpus: arguments.gpus,
        opens_dashboard: arguments.open,
        unfinished,
    })
}

fn resumable(
    unfinished: Option<Claim>,
    named: Option<&JobId>,
    spec: &JobSpec,
    work_dir: &Path,
) -> anyhow::Result<Claim> {
    unfinished.with_context(|| {
        let folder = work_dir.display();
        let why = match named {
            Some(job) => format!(
                "job {job} in {folder} came to its end, or is none of {:?}",
                spec.name
            ),
            None => format!(
                "all runs of {:?} in {folder} came to their ends, or there is none",
                spec.name
            ),
        };
        format!("there is nothing to resume: {why}; leave out --resume to start over")
    })
}

/// What is going to happen, in two or three lines.
pub(crate) fn summary(checked: &Checked) -> Vec<String> {
    let Checked {
        spec,
        workload,
        weights,
        workers,
        ..
    } = checked;
    let steps = workload.plan.steps() * u64::from(spec.training.epochs);
    let mut lines = vec![
        format!(
            "job {}: {} for {} ({} of {} images)",
            checked.job(),
            count(u64::from(*workers), "worker"),
            count(u64::from(spec.training.epochs), "epoch"),
            count(steps, "step"),
            spec.training.global_batch
        ),
        format!("data: {} images", workload.splits()),
    ];
    lines.extend(workload.notes.clone());
    lines.extend(weights.clone());
    // The spec of a run that goes on can't be changed.
    lines.extend(checked.small_shards.clone().filter(|_| !checked.resumes));
    if let Some(job) = &checked.unfinished {
        lines.push(format!(
            "job {job} did not finish: unless its run still goes on, --resume={job} continues it"
        ));
    }
    lines
}
