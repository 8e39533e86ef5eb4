//! Runs of `convoy run` that have ended. Each leaves a backup of its coordinator's state; a
//! coordinator inside this process answers for them as a cluster does for its jobs.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use convoy_access::tokens::{KeyTokens, Scope};
use convoy_access::{Access, ClusterKey};
use convoy_cleanup::names::{SPEC_FOLDER_FILE, STATE_FILE};
use convoy_client::{CoordinatorAddress, Endpoints, JobsClient};
use convoy_common::ids::JobId;
use convoy_coordinator::backup::Backup;
use convoy_coordinator::recovery::archive_runs;
use convoy_coordinator::{Coordinator, CoordinatorSettings};
use convoy_files::FileError;
use convoy_output::eprint_line;
use tempfile::TempDir;

use crate::commands::download_backup;

/// For a coordinator in this process to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A coordinator with a copy of runs. Nothing that it is asked changes their files.
pub(crate) struct Archive {
    pub(crate) jobs: JobsClient,
    address: CoordinatorAddress,
    /// Of its own, since specs may have secrets and other users reach loopback too.
    key: ClusterKey,
    coordinator: Coordinator,
    _data: TempDir,
}

impl Archive {
    /// With all runs in `work_dir`. One that can't be read is left out with a warning.
    pub(crate) async fn open(work_dir: &Path) -> anyhow::Result<Self> {
        let readable = list(work_dir)?.into_iter().filter_map(|job| {
            let warn = |error: &anyhow::Error| eprint_line(format_args!("warning: {error:#}"));
            read(work_dir, &job).inspect_err(warn).ok()
        });
        Self::start(readable.collect()).await
    }

    /// With one run.
    pub(crate) async fn open_run(work_dir: &Path, job: &JobId) -> anyhow::Result<Self> {
        anyhow::ensure!(
            has(work_dir, job),
            "{} has no run {job} that has ended; `convoy runs` lists them",
            work_dir.display()
        );
        Self::start(vec![read(work_dir, job)?]).await
    }

    async fn start(runs: Vec<Backup>) -> anyhow::Result<Self> {
        let data = tempfile::tempdir().context("cannot make a temporary folder")?;
        let mut settings = CoordinatorSettings::embedded_reopened(data.path().join("log"));
        let key = ClusterKey::generate().context("cannot generate a key")?;
        settings.access = Access::Keyed(key.clone());
        archive_runs(runs, &settings.replica)?;
        let coordinator = Coordinator::start(settings).await?;
        let address = CoordinatorAddress::from(coordinator.address());
        Ok(Self {
            jobs: JobsClient::connect(
                &Endpoints::from(address.clone()).with_key(Some(key.clone())),
                TIMEOUT,
            )
            .await?,
            address,
            key,
            coordinator,
            _data: data,
        })
    }

    /// To its dashboard, for reading until this Unix time.
    pub(crate) fn link(&self, expires_s: u64) -> String {
        let token = KeyTokens::new(&self.key).issue(Scope::Read, expires_s);
        format!("{}/jobs?token={token}", self.address)
    }

    pub(crate) async fn close(self) {
        self.coordinator.shutdown().await;
    }
}

/// Keeps what the coordinators know of a run that has just ended. `spec_folder` is absolute.
pub(crate) async fn keep(
    jobs: &JobsClient,
    job: &JobId,
    work_dir: &Path,
    spec_folder: &Path,
) -> anyhow::Result<()> {
    let download = tokio::time::timeout(TIMEOUT, download_backup(jobs.caller(), true));
    let bytes = download.await.context("no coordinator answers")??;
    let folder = work_dir.join(job.as_str());
    let path = relative(&work_dir.canonicalize()?, spec_folder);
    convoy_files::replace(&folder.join(SPEC_FOLDER_FILE), |file| {
        file.write_all(path.as_os_str().as_bytes())
    })?;
    // The spec may have secrets in `[env]`.
    convoy_files::replace_private(&folder.join(STATE_FILE), |file| file.write_all(&bytes))?;
    Ok(())
}

/// For a run that continues, and so outdates what it left.
pub(crate) fn forget(work_dir: &Path, job: &JobId) {
    // There is none after a kill, and the run's end replaces one that stays.
    let _ = fs::remove_file(work_dir.join(job.as_str()).join(STATE_FILE));
}

/// Whether `work_dir` has this run.
pub(crate) fn has(work_dir: &Path, job: &JobId) -> bool {
    work_dir.join(job.as_str()).join(STATE_FILE).is_file()
}

/// The runs that it has.
pub(crate) fn list(work_dir: &Path) -> Result<Vec<JobId>, FileError> {
    if !work_dir.exists() {
        return Ok(Vec::new());
    }
    let entries =
        fs::read_dir(work_dir).map_err(|error| FileError::new("read folder", work_dir, error))?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let jobs = names.filter_map(|name| JobId::try_from(name).ok());
    Ok(jobs.filter(|job| has(work_dir, job)).collect())
}

/// Where the relative paths of a run's spec start now, also if that was moved with `work_dir`.
pub(crate) fn spec_folder(work_dir: &Path, job: &JobId) -> Result<PathBuf, FileError> {
    let file = work_dir.join(job.as_str()).join(SPEC_FOLDER_FILE);
    let path = fs::read(&file).map_err(|error| FileError::new("read", &file, error))?;
    let folder = work_dir.join(OsString::from_vec(path));
    let found = folder.canonicalize();
    found.map_err(|error| FileError::new("find the spec's folder", &folder, error))
}

fn read(work_dir: &Path, job: &JobId) -> anyhow::Result<Backup> {
    let file = work_dir.join(job.as_str()).join(STATE_FILE);
    Backup::read(&file).with_context(|| format!("run {job} can't be shown from {}", file.display()))
}

/// The relative path between two absolute folders without links.
fn relative(from: &Path, to: &Path) -> PathBuf {
    let pairs = from.components().zip(to.components());
    let shared = pairs.take_while(|(one, other)| one == other).count();
    let up = from.components().skip(shared).map(|_| Component::ParentDir);
    up.chain(to.components().skip(shared)).collect()
}
