//! Asks the node's Python for its installation folders.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::Deserialize;

const QUERY: &str = "import json, site, sys; print(); print(json.dumps({\
    'executable': sys.executable, \
    'version': '%d.%d' % sys.version_info[:2], \
    'user_base': site.getuserbase(), \
    'paths': [sys.prefix, sys.base_prefix, sys._base_executable, *sys.path]}))";

#[derive(Debug, Deserialize)]
pub(crate) struct PythonInstallation {
    /// The interpreter itself, if the configured program only starts it, as pyenv's does.
    pub(crate) executable: PathBuf,
    /// Such as `3.12`.
    pub(crate) version: String,
    /// Where `pip install --user` puts packages. Python would look below the job's `HOME`.
    pub(super) user_base: PathBuf,
    /// Not all of them exist.
    pub(super) paths: Vec<PathBuf>,
}

impl PythonInstallation {
    /// Blocks while `python` runs.
    pub(crate) fn query(python: &Path) -> anyhow::Result<Self> {
        let run = || {
            // Python imports from its working folder, so no job must be able to write there.
            let mut command = Command::new(python);
            command.args(["-c", QUERY]).current_dir("/");
            let output = command.stdin(Stdio::null()).output()?;
            let errors = String::from_utf8_lossy(&output.stderr);
            let last_error = errors.lines().last().unwrap_or_default();
            ensure!(output.status.success(), "{}: {last_error}", output.status);
            // `sitecustomize` may print too.
            let text = String::from_utf8_lossy(&output.stdout);
            Ok(serde_json::from_str(
                text.lines().last().unwrap_or_default(),
            )?)
        };
        run().with_context(|| format!("cannot get the installation paths of {}", python.display()))
    }
}
