//! Where a command looks for a job: in a cluster, or among the ended runs of this machine.

use std::path::{Path, PathBuf};

use clap::Args;
use convoy_cli::arguments::ClusterFlags;
use convoy_client::{ClientError, JobsClient};
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_output::eprint_line;
use convoy_proto::v1;

use crate::archive::{self, Archive};
use crate::arguments::WORK_DIR;
use crate::commands::explained;

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct JobPlace {
    /// Look among the runs in this --work-dir of `convoy run`, not in a cluster.
    ///
    /// Without it, those in .convoy are taken where no cluster answers or has the job.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["lists", "cluster-name"])]
    pub(crate) work_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) coordinators: ClusterFlags,
}

/// A job, and who answers for it.
pub(crate) struct FoundJob {
    pub(crate) id: JobId,
    pub(crate) jobs: JobsClient,
    pub(crate) view: v1::JobView,
    /// Of a run of this machine.
    pub(crate) work_dir: Option<PathBuf>,
}

impl JobPlace {
    pub(crate) fn cluster(coordinators: &ClusterFlags) -> Self {
        Self {
            work_dir: None,
            coordinators: coordinators.clone(),
        }
    }

    /// For a command that trains with this `--work-dir`.
    pub(crate) fn beside(work_dir: &Path) -> Self {
        let work_dir = (work_dir != Path::new(WORK_DIR)).then(|| work_dir.to_owned());
        Self {
            work_dir,
            ..Self::default()
        }
    }

    /// The folder of runs that counts where no cluster does; none if a flag names a cluster.
    pub(crate) fn runs(&self) -> Option<&Path> {
        let usual = (!self.coordinators.is_named()).then_some(Path::new(WORK_DIR));
        self.work_dir.as_deref().or(usual)
    }

    /// Finds the job and runs `ask` with it.
    pub(crate) async fn with_job<T>(
        &self,
        id: &JobId,
        ask: impl AsyncFnOnce(&FoundJob) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        if let Some(work_dir) = &self.work_dir {
            return with_run(work_dir, id, ask).await;
        }
        let jobs = JobsClient::new(self.coordinators.caller()?);
        let local = self.runs().filter(|work_dir| archive::has(work_dir, id));
        let is_absent = |error: &ClientError| error.is_not_found() || is_unreachable(error);
        match (jobs.describe(id).await, local) {
            (Ok(view), _) => {
                if local.is_some() {
                    eprint_line(format_args!(
                        "note: this is job {id} of the cluster; add --work-dir {WORK_DIR} for the run of this machine"
                    ));
                }
                let (id, work_dir) = (id.clone(), None);
                ask(&FoundJob {
                    id,
                    jobs,
                    view,
                    work_dir,
                })
                .await
            }
            (Err(error), Some(work_dir)) if is_absent(&error) => with_run(work_dir, id, ask).await,
            (Err(error), None) if is_unreachable(&error) && self.has_runs() => {
                let hint = format!(
                    "{WORK_DIR} has no run {id} that has ended (`convoy runs` lists them), and no cluster answers"
                );
                Err(anyhow::Error::from(error).context(hint))
            }
            (Err(error), _) => Err(explained(&jobs, id, error).await),
        }
    }

    /// Whether [`JobPlace::runs`] has any.
    pub(crate) fn has_runs(&self) -> bool {
        let listed = self
            .runs()
            .and_then(|work_dir| archive::list(work_dir).ok());
        listed.is_some_and(|runs| !runs.is_empty())
    }
}

impl FoundJob {
    /// Where the relative paths of its spec start, if it is a run of this machine.
    pub(crate) fn spec_folder(&self) -> anyhow::Result<Option<PathBuf>> {
        let folder = self.work_dir.as_ref();
        let folder = folder.map(|work_dir| archive::spec_folder(work_dir, &self.id));
        Ok(folder.transpose()?)
    }

    /// Its spec with absolute paths, if it is a run of this machine.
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

/// Runs `ask` with a run in `work_dir`.
pub(crate) async fn with_run<T>(
    work_dir: &Path,
    id: &JobId,
    ask: impl AsyncFnOnce(&FoundJob) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let archive = Archive::open_run(work_dir, id).await?;
    let asked = async {
        ask(&FoundJob {
            id: id.clone(),
            jobs: archive.jobs.clone(),
            view: archive.jobs.describe(id).await?,
            work_dir: Some(work_dir.to_owned()),
        })
        .await
    };
    let answer = asked.await;
    archive.close().await;
    answer
}
