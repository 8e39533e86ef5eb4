//! The Python that the contenders run in: one that is named, or the benchmark's own virtual environment.

use std::io::{Read, pipe};
use std::path::{Path, PathBuf, absolute};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use convoy_output::eprint_line;
use convoy_process::{Child, Signal, Spawner};

use super::arguments::PythonArguments;

/// The PyTorch that Convoy links, and therefore the one to compare with.
const TORCH: &str = "2.11.0";
/// Made on first use.
const OWN_ENVIRONMENT: &str = ".tools/bench-venv";
const PROTOCOL: &str = include_str!("protocol.py");
const ENVIRONMENT: &str = include_str!("environment.py");

/// A Python with the right PyTorch.
#[derive(Clone, Debug)]
pub(super) struct Python {
    program: PathBuf,
}

impl Python {
    /// The version of its PyTorch.
    pub(super) fn torch() -> &'static str {
        TORCH
    }

    /// The one that the arguments ask for; `None` if they want none. Makes the benchmark's own on first use.
    ///
    /// # Errors
    /// If it has not the right PyTorch, or none could be installed.
    pub(super) async fn find(
        arguments: &PythonArguments,
        spawner: &Spawner,
    ) -> anyhow::Result<Option<Self>> {
        if arguments.without_python {
            return Ok(None);
        }
        let own = absolute(OWN_ENVIRONMENT).context("the working directory is gone")?;
        let program = match &arguments.python {
            Some(named) if named.components().count() > 1 => absolute(named)?,
            Some(named) => named.clone(),
            None => own.join("bin/python"),
        };
        let python = Self { program };
        if arguments.python.is_none() && python.check(spawner).await.is_err() {
            install(spawner, &own).await?;
        }
        python.check(spawner).await?;
        Ok(Some(python))
    }

    /// A contender's script, with what all of them share before it.
    pub(super) fn command(&self, script: &str) -> Command {
        let mut command = Command::new(&self.program);
        // Isolated: whatever a user has set for Python does not reach a measurement.
        command.args(["-I", "-c"]).arg(Self::whole(script));
        command
    }

    /// The same for a script in a file, [`Self::whole`].
    pub(super) fn file(&self, script: &Path) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("-I").arg(script);
        command
    }

    /// A script with what all of them share before it.
    pub(super) fn whole(script: &str) -> String {
        format!("{PROTOCOL}{script}")
    }

    /// What its processes are called.
    pub(super) fn name(&self) -> String {
        let name = self.program.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    /// Sees to it that it has `package` in this version; the benchmark's own environment gets it on first use, and `companion`,
    /// a requirement as pip reads it, in the same installation.
    ///
    /// # Errors
    /// If it has not, or it could not be installed.
    pub(super) async fn ensure(
        &self,
        spawner: &Spawner,
        (package, version): (&str, &str),
        companion: &str,
    ) -> anyhow::Result<()> {
        let program = self.program.display();
        let found = async || {
            let command = self.command(ENVIRONMENT);
            let found = run(spawner, command, &["--version-of", package], Errors::Kept).await;
            found.map(|found| found.trim().to_owned())
        };
        if found().await.is_ok_and(|found| found == version) {
            return Ok(());
        }
        let own = absolute(OWN_ENVIRONMENT).context("the working directory is gone")?;
        ensure!(
            self.program == own.join("bin/python"),
            "{program} has no {package} {version}: install it there, or leave PyTorch out with --without-python"
        );
        eprint_line(format_args!("first use: installing {package} {version}"));
        let requirement = format!("{package}=={version}");
        install_into(spawner, &own, &[&requirement, companion]).await?;
        let found = found().await?;
        ensure!(
            found == version,
            "{program} has {package} {found} after installing {version}"
        );
        Ok(())
    }

    async fn check(&self, spawner: &Spawner) -> anyhow::Result<()> {
        let program = self.program.display();
        let answer = run(spawner, self.command(ENVIRONMENT), &[], Errors::Kept)
            .await
            .with_context(|| format!("{program} is no Python with PyTorch {TORCH}"))?;
        let found = answer.trim();
        ensure!(
            found.split('+').next() == Some(TORCH),
            "{program} has PyTorch {found}, the comparison is with {TORCH}: name another with --python"
        );
        Ok(())
    }
}

async fn install(spawner: &Spawner, folder: &Path) -> anyhow::Result<()> {
    eprint_line(format_args!(
        "first use: installing PyTorch {TORCH} and NumPy into {} (several GB); --python names one that is there already, \
         --without-python leaves it out",
        folder.display()
    ));
    if let Some(tools) = folder.parent() {
        convoy_files::ensure_folder(tools)?;
    }
    install_into(spawner, folder, &[&format!("torch=={TORCH}"), "numpy"]).await
}

async fn install_into(spawner: &Spawner, folder: &Path, packages: &[&str]) -> anyhow::Result<()> {
    let system = Python {
        program: PathBuf::from("python3"),
    };
    let folder_name = folder.display().to_string();
    let arguments = [&["--install", folder_name.as_str()], packages].concat();
    run(spawner, system.command(ENVIRONMENT), &arguments, Errors::Shown)
        .await
        .with_context(|| {
            format!(
                "could not install {} into {folder_name} (is there a network?): name a Python that has it with --python, or \
                 leave it out with --without-python",
                packages.join(" and ")
            )
        })?;
    Ok(())
}

/// What happens to the standard error of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Errors {
    Shown,
    Kept,
}

/// Runs a program to its end; what it printed. Dropped meanwhile, it kills the program.
pub(super) async fn run(
    spawner: &Spawner,
    mut command: Command,
    arguments: &[&str],
    errors: Errors,
) -> anyhow::Result<String> {
    let program = Path::new(command.get_program()).display().to_string();
    let (output, for_output) = pipe()?;
    // Each end that this process kept would keep `output` from ending.
    match errors {
        Errors::Shown => command.stderr(Stdio::inherit()),
        Errors::Kept => command.stderr(Stdio::from(for_output.try_clone()?)),
    };
    command.args(arguments).stdout(Stdio::from(for_output));
    let script = Script(spawner.spawn(command, |_| {})?);
    let child = script.0.clone();
    let read = move || {
        let mut text = Vec::new();
        // What can't be read is missed below, where the exit code tells more.
        let _ = output.take(MAX_OUTPUT_BYTES).read_to_end(&mut text);
        (String::from_utf8_lossy(&text).into_owned(), child.wait())
    };
    let (text, exit) = tokio::task::spawn_blocking(read).await?;
    if !exit.success {
        let last: Vec<_> = text.trim().lines().rev().take(3).collect();
        let last: Vec<_> = last.into_iter().rev().collect();
        bail!("{program} ended ({exit})\n  {}", last.join("\n  "));
    }
    Ok(text)
}

/// A traceback, or a version.
const MAX_OUTPUT_BYTES: u64 = 64 << 10;

struct Script(Child);

impl Drop for Script {
    fn drop(&mut self) {
        // It has mostly ended.
        let _ = self.0.signal(Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn script_ends_whatever_becomes_of_its_errors() {
        let spawner = Spawner::start().unwrap();
        for errors in [Errors::Shown, Errors::Kept] {
            let mut command = Command::new("sh");
            command.args(["-c", "echo done"]);
            let text = run(&spawner, command, &[], errors).await.unwrap();
            assert_eq!(text.trim(), "done", "{errors:?}");
        }
    }
}
