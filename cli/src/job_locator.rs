//! Finds jobs for all commands, in a cluster and among the local runs of `convoy run`. A local run
//! that is still running is queried through its own coordinator, and one that has ended through its
//! archive, which is the state that it left in its work folder.

mod local_runs;

use std::path::{Path, PathBuf};

use clap::Args;
use convoy_cli::arguments::{ClusterFlags, DEFAULT_WORK_DIR};
use convoy_cli::failure::emit;
use convoy_cli::formatting::printable;
use convoy_client::{ClientError, JobsClient};
use convoy_common::bucket::is_bucket;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{InvalidId, JobId};
use convoy_common::job_kind::JobKind;
use convoy_common::nearest;
use convoy_common::spec::{JobSpec, PORTING_HINT};
use convoy_launch::{archive, live};
use convoy_proto::v1;
use convoy_status::JobViewKind;

use crate::not_found::explain_job_error;
pub(crate) use local_runs::{ListedRun, list_runs, with_run};
use local_runs::{is_unfinished, with_archive};

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct JobLocator {
    /// Look among the runs in this --work-dir of `convoy run`, not in a cluster.
    ///
    /// By default, both the cluster and the runs in .convoy are searched.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["lists", "cluster-name"])]
    pub(crate) work_dir: Option<PathBuf>,
    /// Look only in the cluster, since a local run may have the same id.
    #[arg(long, hide = true, conflicts_with = "work_dir")]
    cluster_only: bool,
    #[command(flatten)]
    pub(crate) coordinators: ClusterFlags,
}

/// What a command is about to do with a job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    Read,
    /// A local run must not be changed in place of a cluster's job with the same id.
    Change,
    /// Like `Change`, but it also applies to a local run that has ended.
    Remove,
}

/// Where a job was found.
pub(crate) enum Location<'a> {
    Cluster(Box<LocatedJob>),
    Run(&'a Path),
}

/// A job's id, or the address of its folder in a bucket.
#[derive(Clone, Debug)]
pub(crate) enum JobSource {
    Id(JobId),
    Bucket(String),
}

impl std::str::FromStr for JobSource {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        match is_bucket(text) {
            true => Ok(Self::Bucket(text.to_owned())),
            false => JobId::try_from(text.to_owned()).map(Self::Id),
        }
    }
}

/// A job, with a client of the coordinator that knows it.
#[derive(Clone)]
pub(crate) struct LocatedJob {
    pub(crate) id: JobId,
    pub(crate) jobs: JobsClient,
    pub(crate) view: v1::JobView,
    /// Set only for a local run.
    pub(crate) work_dir: Option<PathBuf>,
    /// Set only for a job that is read from its folder in a bucket.
    pub(crate) bucket_address: Option<String>,
}

impl JobLocator {
    pub(crate) fn cluster(cluster_flags: &ClusterFlags) -> Self {
        Self {
            coordinators: cluster_flags.clone(),
            ..Self::default()
        }
    }

    /// Returns the locator for a command that trains with this `--work-dir`. The default folder
    /// counts as not given, so the cluster is searched too.
    pub(crate) fn for_work_dir(work_dir: &Path) -> Self {
        let work_dir = (work_dir != Path::new(DEFAULT_WORK_DIR)).then(|| work_dir.to_owned());
        Self {
            work_dir,
            ..Self::default()
        }
    }

    /// The folder to search for local runs, or `None` if a flag selects a cluster.
    pub(crate) fn runs_dir(&self) -> Option<&Path> {
        let is_cluster = self.cluster_only || self.coordinators.is_named();
        let default_dir = (!is_cluster).then_some(Path::new(DEFAULT_WORK_DIR));
        self.work_dir.as_deref().or(default_dir)
    }

    /// Returns [`Self::runs_dir`] if it contains the run `id`.
    pub(crate) fn dir_of_run(&self, id: &JobId) -> Option<&Path> {
        self.runs_dir()
            .filter(|work_dir| is_unfinished(work_dir, id) || archive::contains(work_dir, id))
    }

    /// Like [`Self::with_job`], but also accepts the address of a job in a bucket.
    pub(crate) async fn with_source<T>(
        &self,
        source: &JobSource,
        action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        match source {
            JobSource::Id(id) => self.with_job(id, action).await,
            JobSource::Bucket(address) => {
                let listed = convoy_launch::bucket::ListedJob::resolve(address)?;
                let job = listed.read()?;
                // Ignore errors here: another job's damaged record must not prevent reading this
                // job.
                if let Ok(furthest) = listed.read_furthest()
                    && furthest.address != job.address
                    && !job.record.is_finished
                {
                    emit(&Diagnostic::note(format!(
                        "the newest checkpoint of this training is in another job, {}",
                        printable(&furthest.address)
                    )));
                }
                let with_address = async |located: &LocatedJob| {
                    let mut located = located.clone();
                    located.bucket_address = Some(job.address.clone());
                    action(&located).await
                };
                with_archive(job.open().await?, None, &job.record.id, with_address).await
            }
        }
    }

    /// Whether `id` may be a local run, judging without asking the cluster.
    pub(crate) fn may_be_run(&self, id: &JobId) -> bool {
        self.work_dir.is_some() || self.dir_of_run(id).is_some()
    }

    /// Finds the job and calls `action` with it.
    pub(crate) async fn with_job<T>(
        &self,
        id: &JobId,
        action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.find(id, Intent::Read)
            .await?
            .with_job(id, action)
            .await
    }

    /// Like [`Self::with_job`], for an `action` that changes the job. Fails for a local run that is
    /// not running, since its archive is only a copy.
    pub(crate) async fn change_job<T>(
        &self,
        id: &JobId,
        action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let change = async |job: &LocatedJob| {
            job.require_coordinator()?;
            action(job).await
        };
        self.find(id, Intent::Change)
            .await?
            .with_job(id, change)
            .await
    }

    /// Decides whether `id` means a job of the cluster or a local run.
    pub(crate) async fn find(&self, id: &JobId, intent: Intent) -> anyhow::Result<Location<'_>> {
        if let Some(work_dir) = &self.work_dir {
            return Ok(Location::Run(work_dir));
        }
        let jobs = JobsClient::new(self.coordinators.caller()?);
        let is_absent = |error: &ClientError| match intent {
            Intent::Read => error.is_not_found() || is_unreachable(error),
            Intent::Change | Intent::Remove => {
                error.is_not_found() || has_no_cluster(&jobs, error, intent)
            }
        };
        match (jobs.describe(id).await, self.dir_of_run(id)) {
            (Ok(view), local) => {
                if let Some(work_dir) = local {
                    report_namesake(&jobs, id, work_dir, intent)?;
                }
                let (id, work_dir) = (id.clone(), None);
                Ok(Location::Cluster(Box::new(LocatedJob {
                    id,
                    jobs,
                    view,
                    work_dir,
                    bucket_address: None,
                })))
            }
            (Err(error), Some(work_dir)) if is_absent(&error) => Ok(Location::Run(work_dir)),
            (Err(error), Some(_)) if is_unreachable(&error) => {
                Err(error.diagnostic().hint(local_run_hint()).into())
            }
            (Err(error), None) if is_unreachable(&error) && self.has_runs() => {
                let headline = format!(
                    "there is no run {id} in {DEFAULT_WORK_DIR}, and no cluster is reachable"
                );
                let runs = self.run_ids();
                let run_hint = match nearest(id.as_str(), runs.iter().map(JobId::as_str)) {
                    Some(run) => format!("did you mean {run}?"),
                    None => "`convoy runs` lists the local runs".to_owned(),
                };
                let diagnostic = Diagnostic::error(Code::UNKNOWN_JOB, headline)
                    .cause(error.diagnostic().summary())
                    .hint(run_hint)
                    .hint("for a job in a cluster, give its address with --coordinator");
                Err(diagnostic.into())
            }
            (Err(error), _) => explain_job_error(&jobs, id, Err(error)).await,
        }
    }

    /// Lists the cluster's jobs. Returns `None` if only local runs can be meant: with `--work-dir`,
    /// or if the user has some, and no cluster.
    pub(crate) async fn cluster_jobs(
        &self,
        only_open: bool,
        intent: Intent,
    ) -> anyhow::Result<Option<Vec<v1::JobSummary>>> {
        if self.work_dir.is_some() {
            return Ok(None);
        }
        let jobs = JobsClient::new(self.coordinators.caller()?);
        match jobs.list_jobs(only_open).await {
            Err(error) if has_no_cluster(&jobs, &error, intent) && self.has_runs() => Ok(None),
            listed => Ok(Some(listed?)),
        }
    }

    /// Whether [`JobLocator::runs_dir`] contains any run.
    pub(crate) fn has_runs(&self) -> bool {
        !self.run_ids().is_empty()
    }

    fn run_ids(&self) -> Vec<JobId> {
        let listed = self.runs_dir().map(archive::job_folders);
        let mut ids = listed.and_then(Result::ok).unwrap_or_default();
        ids.retain(|id| self.dir_of_run(id).is_some());
        ids
    }
}

/// Whether `error` shows that the user has selected no cluster elsewhere, and none runs on this
/// machine.
fn has_no_cluster(jobs: &JobsClient, error: &ClientError, intent: Intent) -> bool {
    let endpoints = jobs.caller().endpoints();
    let is_local = match intent {
        Intent::Read | Intent::Change => {
            let mut addresses = endpoints.addresses().iter();
            addresses.all(|address| address.is_loopback())
        }
        // Another address on loopback may be a tunnel that is down.
        Intent::Remove => convoy_cli::clusters::is_default(endpoints),
    };
    matches!(error, ClientError::Unreachable(details) if details.none_listening) && is_local
}

/// For a job of the cluster that has the id of a local run. The cluster's job is taken, unless a
/// command would remove it, or change it while the run is running.
fn report_namesake(
    jobs: &JobsClient,
    id: &JobId,
    work_dir: &Path,
    intent: Intent,
) -> Result<(), Diagnostic> {
    let is_ambiguous = match intent {
        Intent::Read => false,
        Intent::Change => live::is_running(work_dir, id),
        Intent::Remove => true,
    };
    if is_ambiguous {
        let headline = format!("{id} is both a job of the cluster and a local run");
        let cluster = jobs.caller().endpoints().current_list();
        return Err(Diagnostic::error(Code::INVALID_USAGE, headline)
            .hint(local_run_hint())
            .hint(format!("add --coordinator {cluster} for the cluster's job")));
    }
    emit(&Diagnostic::note(format!("using job {id} on the cluster")).hint(local_run_hint()));
    Ok(())
}

fn local_run_hint() -> String {
    format!("add --work-dir {DEFAULT_WORK_DIR} for the local run with the same id")
}

impl Location<'_> {
    pub(crate) async fn with_job<T>(
        self,
        id: &JobId,
        action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        match self {
            Self::Cluster(job) => action(&job).await,
            Self::Run(work_dir) => with_run(work_dir, id, action).await,
        }
    }
}

impl LocatedJob {
    /// Fails if the job is a command (an arbitrary program), whose training steps Convoy can't see.
    pub(crate) fn require_steps(&self) -> anyhow::Result<()> {
        let id = &self.id;
        match self.view.kind() {
            JobKind::Training => Ok(()),
            JobKind::Command(_) => Err(Diagnostic::error(
                Code::WRONG_JOB_KIND,
                format!(
                    "job {id} is a plain command, but this feature only works when Convoy runs the \
                     training loop"
                ),
            )
            .hint(PORTING_HINT)
            .into()),
        }
    }

    fn require_coordinator(&self) -> Result<(), Diagnostic> {
        let Some(work_dir) = self.work_dir.as_ref().filter(|_| self.has_stopped()) else {
            return Ok(());
        };
        let id = &self.id;
        let headline = format!("job {id} is not running in {}", work_dir.display());
        Err(Diagnostic::error(Code::JOB_STATE, headline).hint(format!(
            "resume an unfinished run with `convoy run SPEC --workers N --resume={id}`, or \
             continue a finished run with `convoy fork {id}`"
        )))
    }

    /// Whether this is a local run whose process has ended or is about to. The job won't change any
    /// more, so a command that follows it should read the remaining output and exit.
    pub(crate) fn has_stopped(&self) -> bool {
        let work_dir = self.work_dir.as_ref();
        work_dir.is_some_and(|work_dir| !live::is_running(work_dir, &self.id))
    }

    /// For a local run, the folder against which the spec's relative paths are resolved.
    pub(crate) fn spec_folder(&self) -> anyhow::Result<Option<PathBuf>> {
        let folder = self.work_dir.as_ref();
        let folder = folder.map(|work_dir| archive::spec_folder(work_dir, &self.id));
        Ok(folder.transpose()?)
    }

    /// For a local run, the spec with absolute paths.
    pub(crate) async fn local_spec(&self) -> anyhow::Result<Option<JobSpec>> {
        let Some(folder) = self.spec_folder()? else {
            return Ok(None);
        };
        let mut spec = JobSpec::from_json(&self.jobs.spec(&self.id).await?.spec_json)?;
        spec.resolve_paths(&folder);
        Ok(Some(spec))
    }
}

pub(crate) fn is_unreachable(error: &ClientError) -> bool {
    matches!(error, ClientError::Unreachable(_))
}

/// Wraps `action` so that it fails for a command job, which has no training steps.
pub(crate) fn needs_steps<T>(
    action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
) -> impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T> {
    async move |job| {
        job.require_steps()?;
        action(job).await
    }
}
