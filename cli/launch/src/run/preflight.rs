//! The checks that `convoy run` makes before it starts any process, and the validated settings that
//! they produce.

use std::env::current_dir;
use std::path::{Path, PathBuf, absolute};

use anyhow::Context;
use convoy_access::Access;
use convoy_cli::failure::UsageError;
use convoy_cli::growth;
use convoy_cli::packages::resolve_for_agent;
use convoy_cli::spec_file::{self, PinnedNetwork, Workload};
use convoy_cli::starting_weights;
use convoy_cli::worker_program::WorkerProgram;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_common::limits::MAX_SLOTS;
use convoy_common::redaction::{MASK, has_masked_argument};
use convoy_common::spec::{JobSpec, check_message_size, is_remote};
use convoy_inputs::{CodeFiles, Store};
use convoy_process::python::{EXTENSION_FILE, find_python};
use convoy_setup::libtorch::wheels::Build;

use super::bucket_access::resumes_locally;
use super::job_number::{self, JobReservation};
use super::options::RunOptions;
use super::planned_pause::PlannedPause;
use crate::allocation::SlurmStep;
use crate::bucket::StoredJob;

/// A spec as it was read, with relative paths.
pub struct SpecFile {
    pub spec: JobSpec,
    /// The absolute folder against which the paths are resolved.
    pub folder: PathBuf,
    /// A warning about the spec, for the description of the run.
    pub warning: Option<Diagnostic>,
    /// The job to continue, if the spec is from its record in a bucket.
    pub stored: Option<StoredJob>,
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
    /// The result of checking the data on this machine. `None` if that check was skipped: a script
    /// loads or decodes its own data, [`nodes_check_data`] is true, or the spec is from a bucket.
    pub(super) workload: Option<Workload>,
    /// The Python that runs the job's script, unless the job brings its packages.
    pub(super) python: Option<PathBuf>,
    /// The script's folder as it is now. May be missing in a resumed run, which has a pinned copy.
    pub(super) code: Option<CodeFiles>,
    /// Describes the network file and starting weights, if any.
    pub(super) weights_summary: Option<String>,
    /// Set if the job has a custom network.
    pub(super) network: Option<PinnedNetwork>,
    /// See [`SpecFile::warning`].
    pub(super) spec_warning: Option<Diagnostic>,
    pub(super) packages_warning: Option<String>,
    pub(super) pause: Option<PlannedPause>,
    /// The working directory.
    pub(super) folder: PathBuf,
    /// An absolute path, checked to be writable.
    pub(super) work_dir: PathBuf,
    /// The highest number of a job of this name in the spec's bucket, or 0.
    pub(super) newest_in_bucket: u64,
    /// See [`SpecFile::stored`].
    pub(super) stored: Option<StoredJob>,
}

impl RunSetup {
    /// Reserves an unused job number above `floor`.
    pub(super) fn reserve_job_after(&self, floor: u64) -> anyhow::Result<JobReservation> {
        let checkpoints = &self.spec.checkpoints.folder;
        let floor = floor.max(self.newest_in_bucket);
        job_number::reserve(&self.spec.name, checkpoints, &self.work_dir, floor)
    }
}

/// A run that has passed all checks and has a job id.
pub(super) struct PreparedRun<'a> {
    pub(super) options: &'a RunOptions,
    pub(super) setup: RunSetup,
    /// The number of workers at the start.
    pub(super) workers: u32,
    /// The number of spares for which there are slots at the start.
    pub(super) spares: u32,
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

/// Refuses a spec from a bucket whose secret arguments have not been set again.
fn check_arguments(spec: &JobSpec) -> anyhow::Result<()> {
    if !has_masked_argument(&spec.to_json()?) {
        return Ok(());
    }
    let headline =
        format!("a secret argument of the script is {MASK}, since buckets don't store it");
    let hint =
        "pass it again, with --set 'python.arguments=[...]' or --set python.parameters.NAME=VALUE";
    Err(Diagnostic::error(Code::INVALID_VALUE, headline)
        .hint(hint)
        .into())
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
    // `original_spec` keeps its relative paths and is submitted. `spec` gets absolute paths, for
    // the checks here.
    let (mut original_spec, spec_dir) = (spec_file.spec, spec_file.folder);
    if let Some(workers) = workers {
        let job = job_to_fork(options, &original_spec, spec_file.stored.as_ref());
        growth::check_workers(&original_spec, workers, &job)?;
    }
    check_local_slots(options, &original_spec)?;
    check_arguments(&original_spec)?;
    let mut spec = original_spec.clone();
    spec.resolve_paths(&spec_dir);
    let newest_in_bucket = super::bucket_access::check(options, &spec)
        .context("checkpoints can't be written to the bucket")?;
    let (mut workload, mut weights_summary) = (None, None);
    // If the data is not opened here, only the ranking metric can be checked.
    if spec_file.stored.is_some() || nodes_check_data(options, &spec, newest_in_bucket) {
        starting_weights::check_built_in_metric(&spec, &spec.model)?;
    } else if spec.data.is_some() && !spec.has_decode() {
        // The data gets the stricter checks of a new job, unless the run may be a resumed one.
        let checked = workload.insert(spec_file::check_data(&spec, !options.may_resume())?);
        weights_summary = starting_weights::check(&spec, checked)?;
    }
    // Pinning replaces `model.file` with the file's content hash. Copy that into `spec` too, which
    // is later compared with the specs of earlier runs.
    let network = spec_file::pin_network(&mut original_spec, &spec_dir)?;
    spec.model.file.clone_from(&original_spec.model.file);
    let spec_json = original_spec.to_json()?;
    check_message_size(&spec_json, workers.unwrap_or(1))?;
    let checkpoints = &spec.checkpoints.folder;
    convoy_files::probe_writable(checkpoints).context("checkpoints.folder can't be written to")?;
    let work_dir = absolute(&options.work_dir).context("--work-dir is not a valid path")?;
    convoy_files::probe_writable(&work_dir).context("--work-dir can't be written to")?;
    // Here and below, programs are looked up only to fail early if they are missing.
    convoy_process::sibling_binary("convoy-agent")?;
    let (mut python, mut code) = (None, None);
    if spec.python.is_some() {
        convoy_process::sibling_binary(EXTENSION_FILE)?;
        python = choose_python(options, &spec)?;
        if spec_file.stored.is_none() {
            code = find_code(options, &spec, &work_dir)?;
        }
    } else {
        WorkerProgram::find_or_offer(Build::for_workers(options.gpus))?;
    }
    let is_new_code = code.is_some() && options.resume.is_none() && !is_requeued();
    Ok(RunSetup {
        packages_warning: is_new_code.then(|| resolve_for_agent(&spec)).flatten(),
        newest_in_bucket,
        spec_warning: spec_file.warning,
        stored: spec_file.stored,
        pause: PlannedPause::new(options.pause_after_epoch, &spec),
        python,
        code,
        spec,
        spec_json,
        spec_dir,
        workload,
        weights_summary,
        network,
        folder: working_directory()?,
        work_dir,
    })
}

/// The job that this run could resume, as `convoy fork` needs it. An unfinished run that later ones
/// have superseded counts only if the user has named it.
fn job_to_fork(options: &RunOptions, spec: &JobSpec, stored: Option<&StoredJob>) -> String {
    if let Some(stored) = stored {
        return options.with_fork_flags(&stored.address);
    }
    let runs = job_number::newest_first(&spec.name, &options.work_dir).unwrap_or_default();
    let newest = runs.first().map(JobReservation::job);
    let job = options.requested_job().or(newest);
    match job_number::newest_unfinished(&spec.name, &options.work_dir, job) {
        Ok(Some(run)) => options.with_fork_flags(run.job().as_str()),
        Ok(None) | Err(_) => options.with_fork_flags(growth::ANY_JOB),
    }
}

/// Whether the data is left to the nodes to check, rather than opened here. That is so for streamed
/// data, whose index only the nodes have. It is also so for remote data of a job that may be
/// continued, because only the nodes know which of the objects at an address that job began with.
fn nodes_check_data(options: &RunOptions, spec: &JobSpec, newest_in_bucket: u64) -> bool {
    let may_continue =
        || (options.may_resume() && newest_in_bucket > 0) || resumes_locally(options, spec);
    spec.streaming().is_some() || (has_only_remote_data(spec) && may_continue())
}

pub(super) fn has_only_remote_data(spec: &JobSpec) -> bool {
    spec.data.is_some() && spec.data_locations().iter().all(|path| is_remote(path))
}

fn choose_python(options: &RunOptions, spec: &JobSpec) -> anyhow::Result<Option<PathBuf>> {
    if spec.packages_file().is_none() {
        return Ok(Some(find_python(options.python.as_deref())?));
    }
    let conflict = UsageError::new("--python conflicts with packages.file in the spec");
    anyhow::ensure!(
        options.python.is_none(),
        conflict.hint("remove one of them")
    );
    Ok(None)
}

fn check_local_slots(options: &RunOptions, spec: &JobSpec) -> Result<(), UsageError> {
    let slots = options
        .workers
        .map_or(0, |workers| local_slots(spec, workers));
    if slots > MAX_SLOTS {
        let error = UsageError::new(format!(
            "workers and spares need {slots} slots, but Convoy supports at most {MAX_SLOTS} per \
             machine"
        ));
        return Err(error.hint("lower --workers or --spares, or use several nodes"));
    }
    Ok(())
}

fn find_code(
    options: &RunOptions,
    spec: &JobSpec,
    work_dir: &Path,
) -> anyhow::Result<Option<CodeFiles>> {
    match CodeFiles::find(spec, &[work_dir, Store::for_user().folder()]) {
        // If the run turns out to be new, its agent reports the same error.
        Err(_) if options.may_resume() || is_requeued() => Ok(None),
        found => found.map(Some).context("python.script can't be used"),
    }
}

/// The slots that `--workers` needs on this machine, with those of the spares.
#[must_use]
pub fn local_slots(spec: &JobSpec, workers: u32) -> u32 {
    (workers + spec.elastic.spares) * spec.training.gpus_per_worker()
}

fn is_requeued() -> bool {
    SlurmStep::from_env().is_some_and(|step| step.restarts > 0)
}

pub(super) fn spec_mismatch(job: &JobId) -> Diagnostic {
    let headline = format!("job {job} can't be resumed: it was started with a different spec");
    Diagnostic::error(Code::JOB_STATE, headline)
        .hint("undo the changes")
        .hint("or select the matching run with --resume=JOB")
        .hint(format!(
            "or apply the changes with `convoy fork {job} --set KEY=VALUE`"
        ))
        .hint("or start a new job, without --resume and --resume-or-start")
}

pub fn working_directory() -> Result<PathBuf, Diagnostic> {
    current_dir().map_err(|error| {
        let headline = "your shell's working directory no longer exists";
        Diagnostic::error(Code::FILE_NOT_FOUND, headline)
            .cause(error)
            .hint("`cd` to an existing directory and try again")
    })
}
