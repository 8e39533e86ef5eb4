//! The checks that `convoy run` makes before it starts any process, and the validated settings that
//! they produce.

use std::env::current_dir;
use std::path::{PathBuf, absolute};

use anyhow::Context;
use convoy_access::Access;
use convoy_cli::spec_file::{self, PinnedNetwork, Workload};
use convoy_cli::starting_weights;
use convoy_common::ids::JobId;
use convoy_common::spec::{JobSpec, check_message_size};

use super::job_number::{self, JobReservation};
use super::options::RunOptions;

/// A spec as it was read, with relative paths.
pub struct SpecFile {
    pub spec: JobSpec,
    /// The absolute folder against which the paths are resolved.
    pub folder: PathBuf,
}

/// The settings of a run that don't depend on its worker count or job number.
pub(super) struct RunSetup {
    /// With absolute paths.
    pub(super) spec: JobSpec,
    /// The spec as submitted. Paths stay relative, so the run can be resumed after its folder is
    /// moved.
    pub(super) spec_json: String,
    /// The absolute folder against which relative paths are resolved.
    pub(super) spec_dir: PathBuf,
    pub(super) workload: Workload,
    /// Describes the network file and starting weights, if any.
    pub(super) weights_summary: Option<String>,
    /// Set if the job has a custom network.
    pub(super) network: Option<PinnedNetwork>,
    /// From `--pause-after-epoch`.
    pub(super) pause_step: Option<u64>,
    /// The working directory.
    pub(super) folder: PathBuf,
    /// An absolute path, checked to be writable.
    pub(super) work_dir: PathBuf,
}

impl RunSetup {
    /// Reserves an unused job number above `floor`.
    pub(super) fn reserve_job_after(&self, floor: u64) -> anyhow::Result<JobReservation> {
        let checkpoints = &self.spec.checkpoints.folder;
        job_number::reserve(&self.spec.name, checkpoints, &self.work_dir, floor)
    }
}

/// A run that has passed all checks and has a job id.
pub(super) struct PreparedRun<'a> {
    pub(super) options: &'a RunOptions,
    pub(super) setup: RunSetup,
    /// The number of workers at the start.
    pub(super) workers: u32,
    /// A newly reserved job number, or that of the resumed run.
    pub(super) reservation: JobReservation,
    /// Whether this resumes an earlier run.
    pub(super) is_resume: bool,
    /// A run that could be resumed instead.
    pub(super) unfinished: Option<JobId>,
}

impl PreparedRun<'_> {
    /// The id that the job will have.
    pub(super) fn job(&self) -> &JobId {
        self.reservation.job()
    }
}

/// Checks spec, data, folders and binaries, and the number of workers if that is known.
pub(super) fn inspect(
    options: &RunOptions,
    spec_file: anyhow::Result<SpecFile>,
    workers: Option<u32>,
) -> anyhow::Result<RunSetup> {
    let access = Access::open(options.cluster_key.as_deref(), options.insecure)?;
    access.check_listen(options.listen.ip())?;
    let spec_file = spec_file?;
    let (mut original_spec, spec_dir) = (spec_file.spec, spec_file.folder);
    workers.map_or(Ok(()), |workers| original_spec.check_workers(workers))?;
    let mut spec = original_spec.clone();
    spec.resolve_paths(&spec_dir);
    let workload = spec_file::check_data(&spec, !options.may_resume())?;
    let weights_summary = starting_weights::check(&spec, &workload)?;
    let network = spec_file::pin_network(&mut original_spec, &spec_dir)?;
    spec.model.file.clone_from(&original_spec.model.file);
    let spec_json = original_spec.to_json()?;
    check_message_size(&spec_json, workers.unwrap_or(1))?;
    let checkpoints = &spec.checkpoints.folder;
    convoy_files::probe_writable(checkpoints).context("checkpoints.folder can't be written to")?;
    let work_dir = absolute(&options.work_dir).context("--work-dir is not a valid path")?;
    convoy_files::probe_writable(&work_dir).context("--work-dir can't be written to")?;
    convoy_process::sibling_binary("convoy-agent")?;
    convoy_cli::worker_program::WorkerProgram::find_with_libtorch()?;
    // A pause after the last epoch is ignored: the job finishes instead.
    let pause_epoch = options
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
        folder: current_dir().context("the working directory is gone")?,
        work_dir,
    })
}

pub(super) fn spec_mismatch_message(job: &JobId) -> String {
    format!(
        "job {job} can't be resumed: it began with another spec than this one; undo the changes, name the run of this spec with --resume=JOB, or continue with the changes by `convoy fork {job} --set KEY=VALUE`"
    )
}
