//! Chooses the Python interpreter for a job that runs a script or a command. It is the node's
//! default Python, an environment that the node's configuration names, or an environment built from
//! the job's package list.

use std::path::PathBuf;
use std::sync::Arc;

use convoy_client::inputs::run_on_thread;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::job_kind::JobKind;
use convoy_common::spec::JobSpec;
use convoy_packages::JobEnvironment;
use convoy_process::Environment;
use convoy_process::python::{configured_python, find_python};
use convoy_session::agent::Assignment;

use super::LaunchError;
use crate::folders::JobFolders;
use crate::inputs::{Inputs, StagedInputs};
use crate::packages::Installation;
use crate::sandbox::PythonInstallation;
use crate::worker_process::WorkerContext;

#[derive(Default)]
pub(super) struct JobPython {
    /// Always set for a script. A command may run without Python.
    pub(super) executable: Option<PathBuf>,
    /// The version and folders of the node's Python. Set only if a sandbox or a package
    /// installation needs them.
    pub(super) installation: Option<PythonInstallation>,
    packages: Option<JobEnvironment>,
}

impl JobPython {
    pub(super) async fn prepare(
        context: &WorkerContext,
        inputs: &Arc<Inputs>,
        assignment: &Assignment,
        folders: &JobFolders,
        staged: &StagedInputs,
    ) -> Result<Self, LaunchError> {
        let spec = &folders.spec;
        if !spec.has_code() {
            return Ok(Self::default());
        }
        let has_packages = spec.packages_file().is_some();
        // A missing Python is tolerated if the job has packages, since uv can download one, or if
        // it runs a command, which may need none. But if the job or the node names a specific
        // Python, a command must not silently run with a different one.
        let is_named =
            spec.packages.is_some() || configured_python(context.python.as_deref()).is_some();
        let is_optional = match spec.kind() {
            JobKind::Training => has_packages,
            JobKind::Command(_) => has_packages || !is_named,
        };
        let needs_query = has_packages || context.sandboxes_for(assignment).is_some();
        let mut python = match Self::find(context, spec, needs_query).await {
            Ok(python) => python,
            Err(error) if is_optional => {
                tracing::warn!(%error, "cannot use this node's Python; starting the job without it");
                Self::default()
            }
            Err(error) => return Err(error),
        };
        if has_packages {
            let code = staged.code_files.clone().ok_or_else(|| {
                anyhow::Error::new(Diagnostic::bug(
                    "the job's code was not copied to this node",
                ))
            });
            let task = inputs.staging_task(&assignment.worker.job);
            let installation = Installation {
                context,
                assignment,
                folders,
                python: python.installation.as_ref(),
                progress: &task.progress,
            };
            let packages = installation
                .run(code.map_err(LaunchError::Packages)?)
                .await
                .map_err(LaunchError::Packages)?;
            python.executable = Some(packages.python());
            python.packages = Some(packages);
        }
        Ok(python)
    }

    pub(super) fn package_folders(&self) -> Vec<PathBuf> {
        let layers = self.packages.iter().flat_map(JobEnvironment::layers);
        layers.map(|layer| layer.folder()).collect()
    }

    /// The environment variables that activate the job's packages. They override the spec's `env`.
    pub(super) fn variables(&self, spec: &JobSpec) -> Environment {
        self.packages
            .as_ref()
            .map(|packages| packages.variables(&spec.env))
            .unwrap_or_default()
    }

    /// Locates the interpreter. With `needs_query`, also runs it to learn its version and folders.
    async fn find(
        context: &WorkerContext,
        spec: &JobSpec,
        needs_query: bool,
    ) -> Result<Self, LaunchError> {
        let program = match spec.environment_name() {
            None => context.python()?,
            Some(name) => {
                let found = context
                    .environments
                    .get(name)
                    .and_then(|path| find_python(Some(path)).ok());
                found.ok_or_else(|| LaunchError::NoEnvironment(name.to_owned()))?
            }
        };
        if !needs_query {
            return Ok(Self {
                executable: Some(program),
                ..Self::default()
            });
        }
        let installation = run_on_thread(move || PythonInstallation::query(&program))
            .await
            .map_err(LaunchError::Sandbox)?;
        Ok(Self {
            executable: Some(installation.executable.clone()),
            installation: Some(installation),
            packages: None,
        })
    }
}
