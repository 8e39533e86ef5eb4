//! Watches the optimizer steps of a command, for `command.watch`. Its Python processes load an
//! *observer* from a temporary folder, and report there. A thread of the supervisor passes their
//! steps and stacks on to the agent, through [`WatchFiles`].
//!
//! **Invariant:** watching only observes. If it fails, the command runs on.

mod processes;

use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs, io, thread};

use convoy_common::watch::WatchedSteps;
use serde::Serialize;
use tempfile::TempDir;

use super::Plan;

/// How often the reports are read, and the agent's request for stacks is looked for.
const POLL_PERIOD: Duration = Duration::from_millis(500);
/// Holds the folder if it can, since the observers write twice a second.
const IN_MEMORY: &str = "/dev/shm";
const PATH_VARIABLE: &str = "PYTHONPATH";

/// The files through which a supervisor and its agent talk. They are in the job's folder, which
/// both can write even if a sandbox is between them.
#[derive(Clone, Debug)]
pub(crate) struct WatchFiles {
    pub(crate) folder: PathBuf,
    /// Has the latest [`WatchedSteps`] as JSON.
    pub(crate) steps: PathBuf,
    /// The agent creates this. The supervisor deletes it and writes `stacks`.
    pub(crate) stack_request: PathBuf,
    pub(crate) stacks: PathBuf,
}

impl WatchFiles {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            folder: plan.job_folder.clone(),
            steps: plan.temporary_name("steps"),
            stack_request: plan.temporary_name("stack-request"),
            stacks: plan.temporary_name("stacks"),
        }
    }

    fn write(&self, name: &Path, content: &impl Serialize) -> io::Result<()> {
        fs::write(self.folder.join(name), serde_json::to_vec(content)?)
    }
}

/// Dropping this deletes the observers' folder.
pub(super) struct Watch {
    folder: TempDir,
}

impl Watch {
    pub(super) fn start(plan: &Plan) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("convoy-watch-");
        builder.permissions(fs::Permissions::from_mode(0o700));
        let folder = builder.tempdir_in(IN_MEMORY);
        let folder = folder.or_else(|_| builder.tempdir())?;
        let path = folder.path().to_owned();
        let loader = include_str!("watch/sitecustomize.py");
        fs::write(path.join("sitecustomize.py"), loader)?;
        fs::write(path.join("observer.py"), include_str!("watch/observer.py"))?;
        // Python names its files by their real paths.
        let code_folder = plan.working_folder().canonicalize()?;
        let files = WatchFiles::new(plan);
        let thread = thread::Builder::new().name("watch".to_owned());
        thread.spawn(move || relay(&path, &code_folder, &files))?;
        Ok(Self { folder })
    }

    /// Makes every Python that `process` starts load the observer. Call after setting its other
    /// variables.
    pub(super) fn observe(&self, process: &mut Command) {
        let own = process.get_envs().find(|(name, _)| *name == PATH_VARIABLE);
        let others = match own {
            Some((_, value)) => value.map(OsString::from),
            None => env::var_os(PATH_VARIABLE),
        };
        let mut path = OsString::from(self.folder.path());
        // An empty entry would stand for the current folder.
        if let Some(others) = others.filter(|others| !others.is_empty()) {
            path.push(":");
            path.push(others);
        }
        process.env(PATH_VARIABLE, path);
    }
}

/// Runs until the supervisor exits.
fn relay(folder: &Path, code_folder: &Path, files: &WatchFiles) {
    let mut steps = WatchedSteps::default();
    let mut written = None;
    loop {
        let processes = processes::read_all(folder);
        steps = steps.updated(processes.iter().map(|process| &process.report));
        // A failed write is repeated. Meanwhile the agent reports nothing, which is no hang.
        if written != Some(steps) {
            written = files.write(&files.steps, &steps).ok().map(|()| steps);
        }
        if fs::remove_file(files.folder.join(&files.stack_request)).is_ok() {
            let stacks = processes::stacks(processes, folder, code_folder);
            // The leader then says that this worker gave no answer.
            let _ = files.write(&files.stacks, &stacks);
        }
        thread::sleep(POLL_PERIOD);
    }
}
