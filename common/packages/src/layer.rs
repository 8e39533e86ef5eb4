//! A *layer* is one cached folder of a job's Python environment: either its dependencies, or the
//! packages in the job's own code. This module prepares a layer's build, and creates the uv
//! commands for it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{env, fs, io};

use convoy_files::FileError;
use convoy_inputs::{
    CacheFolder, Claim, CodeLayout, FolderBuild, MAX_CODE_BYTES, PinnedFiles, Progress, digest_of,
    write_code_file,
};
use convoy_process::Environment;

use crate::build_settings::has_build_without_isolation;
use crate::lock::LOCK_FILE;
use crate::{DownloadCache, Installer, Lock, PackagesError};

pub(crate) const VENV_FOLDER: &str = "venv";
/// Installed packages take about twice the size of their wheels.
const INSTALLED_SIZE_FACTOR: u64 = 2;

pub struct Layer {
    pub(crate) claim: Arc<Claim>,
    pub(crate) kind: LayerKind,
    pub(crate) lock: Lock,
    pub(crate) installer: Installer,
    /// The job's environment variables for uv. They may hold secrets, so `Debug` omits them.
    pub(crate) variables: Environment,
}

pub(crate) enum LayerKind {
    /// A virtual environment. Its build does not see the job's code.
    Dependencies,
    /// A folder for `PYTHONPATH`, built with the `python` of the dependencies.
    Local {
        code: Arc<PinnedFiles>,
        python: PathBuf,
    },
}

/// A layer that is being built. Dropping it unfinished deletes the layer's folder, which blocks.
#[derive(Debug)]
pub struct Build {
    layer: Arc<Layer>,
    folder_build: FolderBuild,
    /// The download cache in the store, if the build has one and is not finished.
    cache: Mutex<Option<CacheFolder>>,
}

impl Layer {
    #[must_use]
    pub fn folder(&self) -> PathBuf {
        self.claim.built_folder()
    }

    /// Describes the build in progress messages.
    #[must_use]
    pub fn activity(&self) -> String {
        match self.kind {
            LayerKind::Dependencies => format!(
                "installing the packages for Python {}",
                self.lock.python_version
            ),
            LayerKind::Local { .. } => "installing the packages in the job's code".to_owned(),
        }
    }

    /// Starts a build, or returns `None` if the layer is already built. This call blocks, and waits
    /// while another job builds the same layer.
    ///
    /// # Errors
    /// If the store can't be written, or `progress` is cancelled.
    pub fn begin_build(
        self: &Arc<Self>,
        progress: &Progress,
    ) -> Result<Option<Build>, PackagesError> {
        let Some(folder_build) = self.claim.begin_build(progress)? else {
            // The layer is already built, but is usable only if its Python still exists.
            return self.check_interpreter().map(|()| None);
        };
        let bytes = self
            .lock
            .download_bytes()
            .saturating_mul(INSTALLED_SIZE_FACTOR);
        // With a cache, each file is on the disk twice. Without room for that, do without one.
        let has_room_for = |bytes| self.claim.extend(&[], bytes).is_ok();
        let cache = self
            .open_cache()?
            .filter(|_| has_room_for(bytes.saturating_mul(2)));
        if cache.is_none() {
            // A failure is ignored, because the estimate may be too high; `finish` checks the real
            // size.
            has_room_for(bytes);
        }
        let folder = self.source_folder();
        self.write_sources(&folder)
            .map_err(|source| FileError::new("write to", &folder, source))?;
        Ok(Some(Build {
            layer: Arc::clone(self),
            folder_build,
            cache: Mutex::new(cache),
        }))
    }

    fn open_cache(&self) -> Result<Option<CacheFolder>, PackagesError> {
        // uv would reuse a wheel that it has built against other versions, of torch for example.
        if self.installer.cache.writers().is_none() || has_build_without_isolation(&self.lock) {
            return Ok(None);
        }
        // The variables may hold the credentials for a download, or change what a build produces.
        let key = format!(
            "downloads {} {:?}",
            self.installer.cache_key(),
            self.variables
        );
        let id = digest_of(key.as_bytes());
        Ok(Some(self.installer.store.open_cache(id)?))
    }

    pub(crate) fn site_folder(&self) -> PathBuf {
        self.folder().join("site-packages")
    }

    /// Fails if the Python that the layer was built with is missing on this machine. The layer is
    /// not deleted, because other nodes may share the folder and still have that Python.
    fn check_interpreter(&self) -> Result<(), PackagesError> {
        let link = self.folder().join(VENV_FOLDER).join("bin/python");
        // `exists` follows links, so this detects a dangling one.
        if !self.installer.is_sandboxed && link.is_symlink() && !link.exists() {
            return Err(PackagesError::InterpreterGone(self.folder()));
        }
        Ok(())
    }

    fn temporary_folder(&self) -> PathBuf {
        self.folder().join(FolderBuild::TEMPORARY_FOLDER)
    }

    fn source_folder(&self) -> PathBuf {
        self.temporary_folder().join("source")
    }

    /// Writes the lock file into `folder`, with a copy of the job's code for a local layer. The
    /// copy is needed because build backends write next to their sources.
    fn write_sources(&self, folder: &Path) -> io::Result<()> {
        fs::create_dir_all(folder)?;
        if let LayerKind::Local { code, .. } = &self.kind {
            let layout = CodeLayout::new(code.list()).map_err(io::Error::other)?;
            for name in layout.files {
                let bytes = code.read(name, MAX_CODE_BYTES)?;
                write_code_file(&folder.join(name), &bytes)?;
            }
        } else {
            // Even an empty `uv.toml` stops uv from using the settings of a parent folder.
            fs::write(folder.join("uv.toml"), self.lock.build_settings.to_string())?;
        }
        fs::write(folder.join(LOCK_FILE), self.lock.to_toml())
    }

    fn uv_command(&self, cache: Option<&Path>) -> Command {
        let mut command = self.installer.uv.command(&self.source_folder());
        // Silence uv's warning that pylock support is a preview feature.
        command.env("UV_PREVIEW_FEATURES", "pylock");
        command.envs(&self.variables).env("PYTHONPATH", "");
        if let Some(python) = &self.installer.python {
            // Put the folder of the machine's Python first on `PATH`, so that uv finds it.
            let mut path = python.with_file_name("").into_os_string();
            path.push(":");
            path.push(env::var_os("PATH").unwrap_or_default());
            command.env("PATH", path);
        }
        if self.installer.cache == DownloadCache::Uv {
            return command;
        }
        command.env("UV_PYTHON_INSTALL_DIR", self.folder().join("python"));
        if let Some(cache) = cache {
            command.env("UV_CACHE_DIR", cache);
            // Through links, a later build could change the files of a running job.
            command.env("UV_LINK_MODE", "copy");
        } else {
            command.env("UV_CACHE_DIR", self.temporary_folder().join("cache"));
            // Symbolic links into the cache would break when that is deleted.
            command.env("UV_LINK_MODE", "hardlink");
        }
        command
    }
}

impl std::fmt::Debug for Layer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Layer").field(&self.claim.id()).finish()
    }
}

impl Build {
    /// The commands that build the layer, to be run in order. They write to [`Self::outputs`], and
    /// read the folders of earlier layers.
    #[must_use]
    pub fn commands(&self) -> Vec<Command> {
        let layer = &self.layer;
        let cache = self.cache_path();
        let mut install = layer.uv_command(cache.as_deref());
        // Compile bytecode now: a sandboxed worker can't write it, and would recompile all of torch
        // at every start.
        install.args([
            "pip",
            "install",
            "--compile-bytecode",
            "--requirements",
            LOCK_FILE,
        ]);
        match &layer.kind {
            LayerKind::Dependencies => {
                let venv = layer.folder().join(VENV_FOLDER);
                let mut create = layer.uv_command(cache.as_deref());
                create
                    .args([
                        "venv",
                        "--quiet",
                        "--no-project",
                        "--python",
                        &layer.lock.python_version,
                    ])
                    .arg(&venv);
                install.arg("--python").arg(venv);
                vec![create, install]
            }
            LayerKind::Local { python, .. } => {
                install
                    .arg("--python")
                    .arg(python)
                    .arg("--target")
                    .arg(layer.site_folder());
                vec![install]
            }
        }
    }

    /// The folders that the commands write to: the layer's, and that of the download cache.
    #[must_use]
    pub fn outputs(&self) -> Vec<PathBuf> {
        Vec::from_iter([self.layer.folder()].into_iter().chain(self.cache_path()))
    }

    /// Marks the layer as built. Call this once all commands have succeeded. This call blocks.
    ///
    /// # Errors
    /// If the layer does not fit into the store.
    pub fn finish(&self) -> Result<(), PackagesError> {
        // Release the cache first, so that it is evicted if the layer needs its space.
        *self.cache() = None;
        Ok(self.folder_build.finish()?)
    }

    fn cache_path(&self) -> Option<PathBuf> {
        self.cache().as_ref().map(CacheFolder::path)
    }

    fn cache(&self) -> MutexGuard<'_, Option<CacheFolder>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
