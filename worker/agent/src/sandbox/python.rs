//! Asks the node's Python for its version and installation folders, so that a sandbox can be given
//! read access to them.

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
    /// The real interpreter. It differs from the configured program if that is a wrapper, such as a
    /// pyenv shim.
    pub(crate) executable: PathBuf,
    /// Such as `3.12`.
    pub(crate) version: String,
    /// Where `pip install --user` puts packages. It must be passed to the sandbox, where Python
    /// would otherwise look in the job's own `HOME`.
    pub(super) user_base: PathBuf,
    /// The installation's prefixes, base interpreter and `sys.path`. Some of them may not exist.
    pub(super) paths: Vec<PathBuf>,
}

impl PythonInstallation {
    /// Blocks while `python` runs.
    pub(crate) fn query(python: &Path) -> anyhow::Result<Self> {
        let run = || {
            // Python imports from its working folder, so use one that no job can write to.
            let mut command = Command::new(python);
            command.args(["-c", QUERY]).current_dir("/");
            let output = command.stdin(Stdio::null()).output()?;
            let errors = String::from_utf8_lossy(&output.stderr);
            let last_error = errors.lines().last().unwrap_or_default();
            ensure!(output.status.success(), "{}: {last_error}", output.status);
            // Parse only the last line, because `sitecustomize` may print before it.
            let text = String::from_utf8_lossy(&output.stdout);
            Ok(serde_json::from_str(
                text.lines().last().unwrap_or_default(),
            )?)
        };
        run().with_context(|| format!("cannot get the installation paths of {}", python.display()))
    }
}
