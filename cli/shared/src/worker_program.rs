//! Starts `convoy-worker` with its libtorch, and offers to fetch that where there is none.

use std::io::{IsTerminal, stderr, stdin};
use std::path::{Path, PathBuf};
use std::process::Command;

use convoy_output::eprint_line;
use convoy_process::sibling_binary;
use convoy_setup::libtorch::{self, SETUP_HINT, VERSION, wheels};
use convoy_setup::{data_folder, installed, staging};

/// The worker beside this program.
pub struct WorkerProgram {
    path: PathBuf,
    environment: Option<(String, String)>,
}

impl WorkerProgram {
    /// With whatever libtorch there is.
    pub fn find() -> anyhow::Result<Self> {
        Ok(Self {
            path: sibling_binary("convoy-worker")?,
            environment: libtorch::environment()?,
        })
    }

    /// With a libtorch: at a terminal, one that is fetched now if the user agrees.
    pub fn ready() -> anyhow::Result<Self> {
        let program = Self::find()?;
        if !program.lacks_libtorch() {
            return Ok(program);
        }
        let folder = data_folder()?;
        let question = format!(
            "libtorch {VERSION} was not found. Download it now (544 MB, into {})? [Y/n]",
            folder.display()
        );
        anyhow::ensure!(
            agrees(&question),
            "libtorch {VERSION} was not found: {SETUP_HINT}"
        );
        fetch_libtorch(&folder)?;
        Self::find()
    }

    /// Without arguments yet.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.envs(self.environment.clone());
        command
    }

    /// Whether the dynamic linker knows none either.
    #[must_use]
    pub fn lacks_libtorch(&self) -> bool {
        let is_missed = |said: &str| {
            ["libtorch_cpu.so: ", "libc10.so: "]
                .iter()
                .any(|name| said.contains(&format!("shared libraries: {name}")))
        };
        self.environment.is_none()
            && self
                .command()
                .arg("--version")
                .output()
                .is_ok_and(|ran| is_missed(&String::from_utf8_lossy(&ran.stderr)))
    }
}

/// Into a data folder, unless it is there and whole. Returns where it is.
pub fn fetch_libtorch(folder: &Path) -> anyhow::Result<PathBuf> {
    let (_lock, place) = (staging::lock(folder)?, libtorch::install_path(folder));
    if installed::find_mismatch(&place, &wheels::identity()).is_some() {
        eprint_line(format_args!("downloading libtorch {VERSION} (544 MB)"));
        wheels::fetch(&place)?;
    }
    Ok(place)
}

fn agrees(question: &str) -> bool {
    if !stdin().is_terminal() || !stderr().is_terminal() {
        return false;
    }
    eprint_line(question);
    let answer = stdin().lines().next().and_then(Result::ok);
    answer.is_some_and(|answer| ["", "y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
