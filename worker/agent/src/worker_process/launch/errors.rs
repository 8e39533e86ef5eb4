//! Why a worker could not be started, and how that is reported.

use std::io;
use std::path::{Path, PathBuf};

use convoy_common::exit::ExitCause;
use convoy_common::ids::WorkerRef;
use convoy_common::spec::SpecErrors;
use convoy_process::{SiblingError, SpawnError};
use convoy_session::agent::ExitReport;

use crate::errors::error_text;
use crate::gpus::GpuLeaseError;
use crate::packages::UvFailure;
use crate::preflight::CheckFailure;

/// Why a worker process could not be started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LaunchError {
    #[error("the job spec is invalid: {0}")]
    Spec(#[from] SpecErrors),
    #[error("{}", error_text(.0))]
    Inputs(anyhow::Error),
    #[error(transparent)]
    Files(#[from] convoy_files::FileError),
    #[error("cannot open the worker's log in {folder}: {source}")]
    Log { folder: PathBuf, source: io::Error },
    #[error(transparent)]
    Missing(#[from] SiblingError),
    #[error(transparent)]
    Check(#[from] CheckFailure),
    #[error("{0}; use --worker-binary to choose another worker binary")]
    Spawn(#[from] SpawnError),
    #[error(transparent)]
    NoGpu(#[from] GpuLeaseError),
    #[error("cannot prepare the worker's sandbox: {}", error_text(.0))]
    Sandbox(anyhow::Error),
    #[error("{}", error_text(.0))]
    Supervisor(anyhow::Error),
    #[error("cannot install the job's packages: {}", error_text(.0))]
    Packages(anyhow::Error),
    #[error(
        "no Python was found for the environment {0:?} on this node; an admin must correct \
         [environments] in the agent's configuration"
    )]
    NoEnvironment(String),
    #[error("cannot create a socket to the worker: {0}")]
    Socket(io::Error),
    #[error("the worker was stopped during startup")]
    Stopped,
}

/// Builds the exit report of a worker that never started, with any log lines that explain why.
pub(crate) fn launch_failure_report(worker: &WorkerRef, error: LaunchError) -> ExitReport {
    let description = format!("could not be started: {error}");
    let mut report = ExitReport::not_started(worker.clone(), description);
    if error.is_disk_error() {
        report.cause = ExitCause::DiskUnusable;
    }
    if let LaunchError::Packages(error) = &error
        && let Some(failure) = error.downcast_ref::<UvFailure>()
    {
        report.last_lines.clone_from(&failure.last_lines);
        if failure.is_over_limit {
            report.cause = ExitCause::OverLimit;
        }
    }
    if let LaunchError::Check(failure) = error {
        match failure {
            CheckFailure::Failed {
                last_lines, log, ..
            } => (report.last_lines, report.log_path) = (last_lines, Some(log)),
            CheckFailure::TimedOut { log, .. } => report.log_path = Some(log),
            CheckFailure::Log { .. }
            | CheckFailure::Spawn(_)
            | CheckFailure::Libtorch(_)
            | CheckFailure::Python(_) => {}
        }
    }
    report
}

pub(super) fn log_error(folder: &Path) -> impl FnOnce(io::Error) -> LaunchError {
    move |source| LaunchError::Log {
        folder: folder.to_owned(),
        source,
    }
}
