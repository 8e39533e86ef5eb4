//! The Python environment of a job on this machine: where it is cached, and how processes use it.
//!
//! An environment has up to two *layers*, each a cached folder: a virtual environment with the
//! third-party dependencies, and a folder with the packages that are part of the job's own code.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::JobSpec;
use convoy_files::FileError;
use convoy_inputs::{PinnedFiles, Store, digest_of};
use convoy_process::Environment;

use crate::layer::{LayerKind, VENV_FOLDER};
use crate::lock::{LOCK_FILE, MAX_LOCK_BYTES};
use crate::{Layer, Lock, PackagesError, Uv};

/// Only the job's variables with these prefixes are passed to a build. The set is kept small,
/// because every variable passed becomes part of the build's cache key.
const BUILD_VARIABLE_PREFIXES: [&str; 2] = ["UV_", "SETUPTOOLS_SCM_"];

/// How this machine builds environments.
#[derive(Clone, Debug)]
pub struct Installer {
    pub uv: Uv,
    pub store: Store,
    /// The machine's own Python, which is used if it has the job's version.
    pub python: Option<PathBuf>,
    /// Whether builds run in a sandbox. Builds outside one may use the node's credentials, so
    /// sandboxed and unsandboxed builds never share a cached folder.
    pub is_sandboxed: bool,
    pub cache: DownloadCache,
}

/// Where uv keeps its downloads between builds. A build runs code that can write there, so only
/// jobs that trust each other share a cache, and the environments that were built with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DownloadCache {
    /// uv's own cache and Pythons, outside the store, as for a user's other commands.
    Uv,
    /// One in the store for all admins.
    Admins,
    /// One in the store for the member with this name.
    Member(String),
    /// Each build has its own, which is deleted afterwards.
    Temporary,
}

/// A job's Python environment. Its folders are not evicted from the store until this is dropped.
#[derive(Debug)]
pub struct JobEnvironment {
    dependencies: Arc<Layer>,
    /// The packages in the job's code. They are separate, so that an edit rebuilds only them.
    local: Option<Arc<Layer>>,
}

impl JobEnvironment {
    /// Reserves the store folders for the environment that the lock file in `code` describes. They
    /// may still have to be built. This call blocks.
    ///
    /// # Errors
    /// If the lock file is missing or invalid, or the store can't be written.
    pub fn claim(
        installer: &Installer,
        spec: &JobSpec,
        code: &Arc<PinnedFiles>,
    ) -> Result<Self, PackagesError> {
        let name = Path::new(LOCK_FILE);
        let bytes = code.read(name, MAX_LOCK_BYTES);
        let mut lock = Lock::parse(&bytes.map_err(|source| FileError::new("read", name, source))?)?;
        let local_lock = lock.split_off_local();
        let variables = build_variables(spec);
        let claim_layer = |key: String, lock, kind| {
            let claim = Arc::new(installer.store.claim(digest_of(key.as_bytes()))?);
            let layer = Layer {
                claim,
                kind,
                lock,
                installer: installer.clone(),
                variables: variables.clone(),
            };
            Ok::<_, PackagesError>(Arc::new(layer))
        };
        // A layer's key lists everything that affects its build, and its digest names the layer's
        // folder in the store.
        let key = format!("{} {variables:?} {}", installer.cache_key(), lock.to_toml());
        let dependencies = claim_layer(key, lock, LayerKind::Dependencies)?;
        let mut environment = Self {
            dependencies,
            local: None,
        };
        if local_lock.package_count() > 0 {
            let key = format!(
                "local packages {} {}",
                environment.dependencies.claim.id(),
                code.list().id()
            );
            let kind = LayerKind::Local {
                code: Arc::clone(code),
                python: environment.python(),
            };
            environment.local = Some(claim_layer(key, local_lock, kind)?);
        }
        Ok(environment)
    }

    /// The layers, in the order in which they must be built.
    pub fn layers(&self) -> impl Iterator<Item = &Arc<Layer>> {
        std::iter::once(&self.dependencies).chain(&self.local)
    }

    /// The path of the environment's Python. It is a symlink that the build creates, so after a
    /// sandboxed (untrusted) build it may point anywhere.
    #[must_use]
    pub fn python(&self) -> PathBuf {
        self.venv().join("bin/python")
    }

    /// The variables that activate the environment for a process that also has `job_variables`. The
    /// machine's own `PYTHONPATH` is dropped, since it would override the pinned versions.
    #[must_use]
    pub fn variables(&self, job_variables: &Environment) -> Environment {
        let venv = self.venv().display().to_string();
        // The entries of `PATH` and of `PYTHONPATH`, in search order.
        let mut programs = vec![format!("{venv}/bin")];
        let mut modules = Vec::from_iter(job_variables.get("PYTHONPATH").cloned());
        if let Some(local) = &self.local {
            let folder = local.site_folder().display().to_string();
            programs.push(format!("{folder}/bin"));
            modules.push(folder);
        }
        programs.extend(
            job_variables
                .get("PATH")
                .cloned()
                .or_else(|| env::var("PATH").ok()),
        );
        Environment::from([
            ("PATH".to_owned(), programs.join(":")),
            ("PYTHONPATH".to_owned(), modules.join(":")),
            ("VIRTUAL_ENV".to_owned(), venv),
        ])
    }

    fn venv(&self) -> PathBuf {
        self.dependencies.folder().join(VENV_FOLDER)
    }
}

impl Installer {
    /// The installer's part of a cache key. It includes the paths of the store and of Python,
    /// because a virtual environment stops working if either is moved.
    pub(crate) fn cache_key(&self) -> String {
        let python = self
            .python
            .as_ref()
            .and_then(|python| python.canonicalize().ok());
        let writers = self.cache.writers().unwrap_or_default();
        format!(
            "packages {:?} {python:?} {}{writers}",
            self.store.folder(),
            self.is_sandboxed
        )
    }
}

impl DownloadCache {
    /// The part of a cache key that says who can write to the cache, if it is in the store.
    pub(crate) fn writers(&self) -> Option<String> {
        match self {
            Self::Admins => Some(" admins".to_owned()),
            Self::Member(name) => Some(format!(" member {name:?}")),
            Self::Uv | Self::Temporary => None,
        }
    }
}

/// The variables of the job's `[env]` that uv gets.
pub(crate) fn build_variables(spec: &JobSpec) -> Environment {
    let mut variables = spec.env.clone();
    variables.retain(|name, _| {
        BUILD_VARIABLE_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
    });
    variables
}
