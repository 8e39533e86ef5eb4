//! Builds the Python environment of a job that specifies its own packages, before its worker
//! starts. The installer, uv, runs with the worker's resource limits. For a non-admin user's job,
//! it runs in a sandbox.
//!
//! **Invariant:** what a sandbox has built is never executed, and its links are never followed,
//! outside a sandbox.

pub(crate) mod labels;
mod uv_process;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use convoy_cleanup::names::PACKAGES_LOG;
use convoy_client::inputs::run_on_thread;
use convoy_inputs::{PinnedFiles, Progress};
use convoy_packages::{DownloadCache, Installer, JobEnvironment, Layer, Uv};
use convoy_session::agent::Assignment;

use crate::folders::JobFolders;
use crate::log_file::LogFile;
use crate::sandbox::PythonInstallation;
use crate::worker_process::WorkerContext;

/// How often the status is updated. It also first appears after this long, so that no status is
/// shown for a cached environment.
const STATUS_PERIOD: Duration = Duration::from_millis(500);
/// uv's newest line is cut to this length, so that the status fits into a list of jobs.
const MAX_STATUS_BYTES: usize = 60;

/// The installation for one worker.
pub(crate) struct Installation<'a> {
    pub(crate) context: &'a WorkerContext,
    pub(crate) assignment: &'a Assignment,
    pub(crate) folders: &'a JobFolders,
    /// The node's own Python, if it has one.
    pub(crate) python: Option<&'a PythonInstallation>,
    pub(crate) progress: &'a Arc<Progress>,
}

#[derive(Debug, thiserror::Error)]
#[error("{reason}; uv's output is in {}, which `convoy logs JOB --packages` shows", log.display())]
pub(crate) struct UvFailure {
    reason: String,
    log: PathBuf,
    pub(crate) last_lines: Vec<String>,
    /// The build was filling a disk or had too many processes, so no node should try it again.
    pub(crate) is_over_limit: bool,
}

impl Installation<'_> {
    /// Builds the layers of the environment that are missing. Dropping the future kills uv, and
    /// deletes what it has built so far.
    pub(crate) async fn run(&self, code: Arc<PinnedFiles>) -> anyhow::Result<JobEnvironment> {
        let python = self.python.map(|python| python.executable.clone());
        let installer = Installer {
            uv: Uv::find(python.as_deref())?,
            store: self.context.store.clone(),
            python,
            is_sandboxed: self.is_sandboxed(),
            cache: self.download_cache(),
        };
        let spec = self.folders.spec.clone();
        let environment =
            run_on_thread(move || JobEnvironment::claim(&installer, &spec, &code)).await?;
        let path = self.folders.logs.join(PACKAGES_LOG);
        let log = LogFile::open_at(path.clone())
            .with_context(|| format!("cannot open {}", path.display()))?;
        let mut built_folders = Vec::new();
        for layer in environment.layers() {
            // The last two futures never finish. They run for as long as the build does.
            tokio::select! {
                result = self.build(layer, &built_folders, &log) => result?,
                never = self.report_progress(layer, &log) => match never {},
                never = log.trim_periodically() => match never {},
            }
            built_folders.push(layer.folder());
        }
        self.progress.end_stage();
        Ok(environment)
    }

    fn is_sandboxed(&self) -> bool {
        self.context.sandboxes_for(self.assignment).is_some()
    }

    fn download_cache(&self) -> DownloadCache {
        if self.assignment.is_confined {
            let user = self.assignment.user.clone();
            user.map_or(DownloadCache::Temporary, DownloadCache::Member)
        } else if self.context.folders.is_under_convoy_run && !self.is_sandboxed() {
            DownloadCache::Uv
        } else {
            DownloadCache::Admins
        }
    }

    async fn build(
        &self,
        layer: &Arc<Layer>,
        built_folders: &[PathBuf],
        log: &LogFile,
    ) -> anyhow::Result<()> {
        let layer = Arc::clone(layer);
        let progress = Arc::clone(self.progress);
        // `None` means that the layer is already built.
        let Some(build) = run_on_thread(move || layer.begin_build(&progress)).await? else {
            return Ok(());
        };
        let build = Arc::new(build);
        let runner = uv_process::UvRunner {
            installation: self,
            build: &build,
            built_folders,
            log,
        };
        let result = runner.run_all().await;
        run_on_thread(move || result.and_then(|()| Ok(build.finish()?))).await
    }

    /// Shows uv's activity as the job's status. Every update counts as progress, because a compiler
    /// may be silent for a long time; uv's own time limit catches a hang.
    async fn report_progress(&self, layer: &Layer, log: &LogFile) -> ! {
        loop {
            tokio::time::sleep(STATUS_PERIOD).await;
            // The zeros are the bytes done and the total, which are not known for uv.
            self.progress.mirror(&layer.activity(), 0, 0);
            self.progress
                .set_obstacle(log.last_lines().last().and_then(|line| status_detail(line)));
            // Advancing by zero bytes only counts as a sign of progress. The error is ignored: it
            // means cancellation, which happens only after this future is dropped.
            let _ = self.progress.advance(0);
        }
    }
}

/// What uv is doing, judging by the last line of its output.
fn status_detail(line: &str) -> Option<String> {
    let line = line.trim();
    match line.split_once(' ')?.0 {
        "Building" | "Built" | "Downloading" | "Downloaded" | "Updating" => {
            Some(line[..line.floor_char_boundary(MAX_STATUS_BYTES)].to_owned())
        }
        // uv prints this before its last phase, in which it is silent.
        "Installed" => Some("compiling bytecode".to_owned()),
        _ => None,
    }
}
