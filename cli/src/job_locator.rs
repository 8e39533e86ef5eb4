//! Finds a job by id, either in a cluster or among the local runs of `convoy run`. A local run that
//! is still running is queried through its own coordinator, and one that has ended through its
//! archive, which is the state that it left in its work folder.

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
use convoy_launch::archive::{self, Archive};
use convoy_launch::live::{self, LiveRun};
use convoy_proto::v1;
use convoy_status::JobViewKind;

use crate::not_found::explain_job_error;

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct JobLocator {
    /// Look among the runs in this --work-dir of `convoy run`, not in a cluster.
    ///
    /// By default, the runs in .convoy are used if no cluster is reachable or it lacks the job.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["lists", "cluster-name"])]
    pub(crate) work_dir: Option<PathBuf>,
    /// Look only in the cluster, since a local run may have the same id.
    #[arg(long, hide = true, conflicts_with = "work_dir")]
    cluster_only: bool,
    #[command(flatten)]
    pub(crate) coordinators: ClusterFlags,
}

const CONTROL_HELP: &str =
    "Change a job that `convoy run` is training in this --work-dir, instead of a cluster job";

// The flags of commands that change a job. Unlike read-only commands, these never fall back to a
// local run that happens to have the same id.
#[derive(Debug, Args)]
#[command(mut_arg("work_dir", |flag| flag.help(CONTROL_HELP).long_help(None)))]
pub(crate) struct JobControl {
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

impl JobControl {
    /// Calls `action` with a client of the cluster or, with `--work-dir`, of the local run `id`,
    /// which must be running.
    pub(crate) async fn with_client<T>(
        &self,
        id: &JobId,
        action: impl AsyncFnOnce(&JobsClient) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let Some(work_dir) = &self.locator.work_dir else {
            return action(&JobsClient::new(self.locator.coordinators.caller()?)).await;
        };
        let run = LiveRun::connect(work_dir, id)?.ok_or_else(|| {
            Diagnostic::error(
                Code::JOB_STATE,
                format!("job {id} is not running in {}", work_dir.display()),
            )
            .hint(format!(
                "resume an unfinished run with `convoy run SPEC --workers N --resume={id}`, or \
                 continue a finished run with `convoy fork {id}`"
            ))
        })?;
        action(&run.jobs).await
    }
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
            .filter(|work_dir| live::is_running(work_dir, id) || archive::contains(work_dir, id))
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
                with_archive(job.open().await?, None, &job.record.id, action).await
            }
        }
    }

    /// Finds the job and calls `action` with it.
    pub(crate) async fn with_job<T>(
        &self,
        id: &JobId,
        action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        if let Some(work_dir) = &self.work_dir {
            return with_run(work_dir, id, action).await;
        }
        let jobs = JobsClient::new(self.coordinators.caller()?);
        let local = self.dir_of_run(id);
        let is_absent = |error: &ClientError| error.is_not_found() || is_unreachable(error);
        // Prefer the cluster's job. Fall back to the local run if the cluster lacks the job or
        // can't be reached.
        match (jobs.describe(id).await, local) {
            (Ok(view), _) => {
                if local.is_some() {
                    emit(
                        &Diagnostic::note(format!("using job {id} on the cluster")).hint(format!(
                            "add --work-dir {DEFAULT_WORK_DIR} for the local run with the same id"
                        )),
                    );
                }
                let (id, work_dir) = (id.clone(), None);
                action(&LocatedJob {
                    id,
                    jobs,
                    view,
                    work_dir,
                })
                .await
            }
            (Err(error), Some(work_dir)) if is_absent(&error) => {
                with_run(work_dir, id, action).await
            }
            (Err(error), None) if is_unreachable(&error) && self.has_runs() => {
                let headline = format!(
                    "there is no run {id} in {DEFAULT_WORK_DIR}, and no cluster is reachable"
                );
                let runs = self.ended_runs();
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

    /// Whether [`JobLocator::runs_dir`] contains any ended run.
    pub(crate) fn has_runs(&self) -> bool {
        !self.ended_runs().is_empty()
    }

    fn ended_runs(&self) -> Vec<JobId> {
        let listed = self.runs_dir().map(archive::list);
        listed.and_then(Result::ok).unwrap_or_default()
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

/// Calls `action` with the job of a run in `work_dir`: from the run itself, or from its archive.
pub(crate) async fn with_run<T>(
    work_dir: &Path,
    id: &JobId,
    action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    if let Some(run) = LiveRun::connect(work_dir, id)? {
        return with_client(&run.jobs, Some(work_dir.to_owned()), id, action).await;
    }
    let archive = Archive::open_run(work_dir, id).await?;
    with_archive(archive, Some(work_dir.to_owned()), id, action).await
}

async fn with_archive<T>(
    archive: Archive,
    work_dir: Option<PathBuf>,
    id: &JobId,
    action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let result = with_client(&archive.jobs, work_dir, id, action).await;
    archive.close().await;
    result
}

async fn with_client<T>(
    jobs: &JobsClient,
    work_dir: Option<PathBuf>,
    id: &JobId,
    action: impl AsyncFnOnce(&LocatedJob) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    action(&LocatedJob {
        id: id.clone(),
        jobs: jobs.clone(),
        view: jobs.describe(id).await?,
        work_dir,
    })
    .await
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
