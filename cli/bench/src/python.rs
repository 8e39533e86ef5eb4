//! Runs the PyTorch baselines of benchmarks, in the interpreter given by `--python` or in a virtual
//! environment that is installed on first use.

use std::io::{Read, pipe};
use std::path::{Path, PathBuf, absolute};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use convoy_output::eprint_line;
use convoy_testbed::child_process::{KillOnDrop, last_lines, spawner};

use crate::arguments::PythonArguments;

/// The version that Convoy links, and therefore the baseline.
pub(crate) const TORCH_VERSION: &str = "2.11.0";
const VENV_DIR: &str = ".tools/bench-venv";
const PROTOCOL_SCRIPT: &str = include_str!("protocol.py");
const ENVIRONMENT_SCRIPT: &str = include_str!("environment.py");

/// A Python interpreter with the required PyTorch version.
#[derive(Clone, Debug)]
pub(crate) struct Python {
    program: PathBuf,
}

impl Python {
    /// Returns the requested interpreter, or `None` with `--without-python`. Creates the default
    /// virtual environment on first use.
    ///
    /// # Errors
    /// If the PyTorch version is wrong or the installation fails.
    pub(crate) async fn find(arguments: &PythonArguments) -> anyhow::Result<Option<Self>> {
        if arguments.without_python {
            return Ok(None);
        }
        let venv = absolute(VENV_DIR)
            .context("the current directory no longer exists; cd to one that does")?;
        let program = match &arguments.python {
            // A bare name such as `python3` stays as it is, to be looked up in PATH.
            Some(path) if path.components().count() > 1 => absolute(path)?,
            Some(path) => path.clone(),
            None => venv.join("bin/python"),
        };
        let python = Self { program };
        if arguments.python.is_none() && python.check_torch().await.is_err() {
            install(&venv).await?;
        }
        python.check_torch().await?;
        Ok(Some(python))
    }

    /// A command that runs the source text `script` after the shared protocol code.
    pub(crate) fn command(&self, script: &str) -> Command {
        let mut command = Command::new(&self.program);
        // Isolated mode keeps the user's Python settings from affecting the measurement.
        command.args(["-I", "-c"]).arg(Self::with_protocol(script));
        command
    }

    /// A command that runs a file with the output of [`Self::with_protocol`].
    pub(crate) fn command_for_file(&self, script: &Path) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("-I").arg(script);
        command
    }

    /// Prepends `protocol.py`, which all scripts share.
    pub(crate) fn with_protocol(script: &str) -> String {
        format!("{PROTOCOL_SCRIPT}{script}")
    }

    pub(crate) fn program(&self) -> &Path {
        &self.program
    }

    pub(crate) fn process_name(&self) -> String {
        let name = self.program.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    /// Checks that `package` has this version. In the default virtual environment, installs it if
    /// needed, together with the pip requirement `extra_requirement`.
    ///
    /// # Errors
    /// If a user-supplied interpreter lacks the package, or the installation fails.
    pub(crate) async fn ensure_package(
        &self,
        (package, version): (&str, &str),
        extra_requirement: &str,
    ) -> anyhow::Result<()> {
        let program = self.program.display();
        let installed = async || self.query(&["--version-of", package]).await;
        if installed()
            .await
            .is_ok_and(|installed| installed == version)
        {
            return Ok(());
        }
        let venv = absolute(VENV_DIR)
            .context("the current directory no longer exists; cd to one that does")?;
        ensure!(
            self.program == venv.join("bin/python"),
            "{program} does not have {package} {version}; install it, or skip the PyTorch comparison \
             with --without-python"
        );
        eprint_line(format_args!("first use: installing {package} {version}"));
        let requirement = format!("{package}=={version}");
        install_into(&venv, &[&requirement, extra_requirement]).await?;
        let installed = installed().await?;
        ensure!(
            installed == version,
            "installed {package} {version}, but {program} still reports version {installed}"
        );
        Ok(())
    }

    /// Returns the version that `environment.py` prints for `arguments`.
    async fn query(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let command = self.command(ENVIRONMENT_SCRIPT);
        let output = run(command, arguments, StderrMode::Capture).await?;
        Ok(output.trim().to_owned())
    }

    async fn check_torch(&self) -> anyhow::Result<()> {
        let program = self.program.display();
        let installed = self
            .query(&[])
            .await
            .with_context(|| format!("{program} is not a Python with PyTorch {TORCH_VERSION}"))?;
        ensure!(
            installed.split('+').next() == Some(TORCH_VERSION),
            "{program} has PyTorch {installed}, but the benchmark needs {TORCH_VERSION}: choose \
             another Python with --python"
        );
        Ok(())
    }
}

async fn install(folder: &Path) -> anyhow::Result<()> {
    eprint_line(format_args!(
        "first use: installing PyTorch {TORCH_VERSION} and NumPy into {} (several GB); use \
         --python for an existing installation, or --without-python to skip the PyTorch \
         comparison",
        folder.display()
    ));
    if let Some(tools) = folder.parent() {
        convoy_files::ensure_folder(tools)?;
    }
    install_into(folder, &[&format!("torch=={TORCH_VERSION}"), "numpy"]).await
}

async fn install_into(folder: &Path, packages: &[&str]) -> anyhow::Result<()> {
    let system = Python {
        program: PathBuf::from("python3"),
    };
    let folder_name = folder.display().to_string();
    let arguments = [&["--install", folder_name.as_str()], packages].concat();
    run(
        system.command(ENVIRONMENT_SCRIPT),
        &arguments,
        StderrMode::Inherit,
    )
    .await
    .with_context(|| {
        format!(
            "could not install {} into {folder_name} (check the network connection): use \
                 --python for an existing installation, or --without-python to skip the PyTorch \
                 comparison",
            packages.join(" and ")
        )
    })?;
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StderrMode {
    Inherit,
    Capture,
}

/// Runs a program to completion and returns its output. Dropping the future kills the program.
pub(crate) async fn run(
    mut command: Command,
    arguments: &[&str],
    stderr: StderrMode,
) -> anyhow::Result<String> {
    let program = Path::new(command.get_program()).display().to_string();
    let (output, child_stdout) = pipe()?;
    // Keep no write end open in this process, or `output` would never reach EOF.
    match stderr {
        StderrMode::Inherit => command.stderr(Stdio::inherit()),
        StderrMode::Capture => command.stderr(Stdio::from(child_stdout.try_clone()?)),
    };
    command.args(arguments).stdout(Stdio::from(child_stdout));
    let kill_on_drop = KillOnDrop(spawner()?.spawn(command, |_| {})?);
    let child = kill_on_drop.0.clone();
    let read = move || {
        let mut text = Vec::new();
        // Ignore read errors: the exit status checked below is more informative.
        let _ = output.take(MAX_OUTPUT_BYTES).read_to_end(&mut text);
        (String::from_utf8_lossy(&text).into_owned(), child.wait())
    };
    let (text, exit) = tokio::task::spawn_blocking(read).await?;
    if !exit.success {
        bail!("{program} ended ({exit})\n  {}", last_lines(text.trim(), 3));
    }
    Ok(text)
}

/// Enough for a traceback.
const MAX_OUTPUT_BYTES: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn script_completes_in_both_stderr_modes() {
        for stderr in [StderrMode::Inherit, StderrMode::Capture] {
            let mut command = Command::new("sh");
            command.args(["-c", "echo done"]);
            let text = run(command, &[], stderr).await.unwrap();
            assert_eq!(text.trim(), "done", "{stderr:?}");
        }
    }
}
