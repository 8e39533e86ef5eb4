//! Installs a job's Python packages by running uv as a child of the agent. A *build* is the series
//! of uv commands that fills one folder (a *layer*) of the job's Python environment. Each command
//! has the same resource limits and sandbox as a worker of the job.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use convoy_client::inputs::run_on_thread;
use convoy_common::exit::ExitCause;
use convoy_common::units::duration;
use convoy_packages::Build;
use convoy_process::{Child, Signal};
use tokio::sync::oneshot;

use super::{Installation, UvFailure};
use crate::limits::{DiskMonitor, Violation, WorkerCgroup, WorkerLimits, wait_until_exceeded};
use crate::log_file::LogFile;
use crate::reaper::Reaper;
use crate::sandbox::{BuildNeeds, SandboxProcess};

/// The time limit of one uv command. Compiling a large CUDA extension takes up to two hours.
const MAX_RUN_TIME: Duration = Duration::from_secs(3 * 3_600);

/// Runs the commands of one build.
pub(super) struct UvRunner<'a> {
    pub(super) installation: &'a Installation<'a>,
    pub(super) build: &'a Arc<Build>,
    /// The earlier layers of the environment.
    pub(super) built_folders: &'a [PathBuf],
    pub(super) log: &'a LogFile,
}

/// What ends all processes of a command together.
enum Container {
    Sandbox(SandboxProcess),
    Reaper(Reaper),
}

/// Dropping this kills the launcher of a sandbox, and with it the sandbox.
struct ChildGuard(Child);

impl UvRunner<'_> {
    pub(super) async fn run_all(&self) -> anyhow::Result<()> {
        for command in self.build.commands() {
            self.run(&command).await?;
        }
        Ok(())
    }

    /// Runs one command. Kills it if it exceeds a resource limit, fills a disk or times out.
    async fn run(&self, uv: &Command) -> anyhow::Result<()> {
        let Installation {
            context,
            assignment,
            folders,
            ..
        } = self.installation;
        let limits = context.limits.for_worker(folders.spec.slots_per_worker());
        let (mut container, mut command) = self.prepare(uv, limits)?;
        command
            .stdout(self.log.writer()?)
            .stderr(self.log.writer()?);
        // The folders whose disks the command could fill.
        let mut outputs = self.build.outputs();
        outputs.push(folders.logs.clone());
        if let Container::Sandbox(sandbox) = &container {
            outputs.extend(sandbox.temporary_folders());
        }
        let disks = run_on_thread(move || DiskMonitor::new(&outputs)).await;
        let cgroups = context.limits.cgroups.as_ref();
        let cgroup = cgroups
            .map(|cgroups| cgroups.create_unique(limits))
            .transpose()?;

        let (sender, mut exited) = oneshot::channel();
        // Keep the build alive until the process exits, so that no other build starts in its
        // folder.
        let build = Arc::clone(self.build);
        let child = context.spawner.spawn_with_input(command, move |exit| {
            drop(build);
            let _ = sender.send(exit.clone());
        })?;
        let pid = child.pid();
        // A reaper must stay alive until it has ended its descendants.
        let guard = matches!(container, Container::Sandbox(_)).then(|| ChildGuard(child));
        tracing::debug!(worker = %assignment.worker, pid, "uv started");
        cgroup.iter().try_for_each(|cgroup| cgroup.add(pid))?;
        container.start(pid).await;
        // `None` if the command succeeded.
        let failure = tokio::select! {
            exit = &mut exited => {
                let exit = exit.context("cannot get uv's exit status")?;
                let violation = cgroup.as_ref().and_then(WorkerCgroup::violation);
                (!exit.success).then(|| match violation {
                    Some(violation) => self.limit_failure(&violation),
                    None => self.failure(&exit.message),
                })
            }
            violation = wait_until_exceeded(pid, cgroup.as_ref(), context.limits.memory_mib) => {
                Some(self.limit_failure(&violation))
            }
            violation = disks.wait_until_filling(pid) => Some(self.limit_failure(&violation)),
            () = tokio::time::sleep(MAX_RUN_TIME) => {
                Some(self.failure(&format!("it did not finish within {}", duration(MAX_RUN_TIME))))
            }
        };
        // Kill uv if it is still running.
        drop(guard);
        match container {
            Container::Sandbox(sandbox) => sandbox.finish(context.store.clone()).await,
            Container::Reaper(reaper) => drop(reaper),
        }
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// Returns the container, and the command to spawn: the sandbox's launcher or the reaper, which
    /// then runs `uv`.
    fn prepare(&self, uv: &Command, limits: WorkerLimits) -> anyhow::Result<(Container, Command)> {
        let Installation {
            context,
            assignment,
            python,
            ..
        } = *self.installation;
        let Some(sandboxes) = context.sandboxes_for(assignment) else {
            let (reaper, command) = Reaper::new(uv).context("cannot create a pipe")?;
            return Ok((Container::Reaper(reaper), command));
        };
        let needs = BuildNeeds {
            command: uv,
            python,
            inputs: self.built_folders,
            outputs: &self.build.outputs(),
            limits,
        };
        let (sandbox, launcher) = sandboxes.prepare_build(context, &needs)?;
        Ok((Container::Sandbox(sandbox), launcher))
    }

    fn failure(&self, cause: &str) -> UvFailure {
        let python = match self.installation.python {
            Some(python) => format!("Python {}", python.version),
            None => "no Python".to_owned(),
        };
        UvFailure {
            reason: format!("uv failed ({cause}) on this node, which has {python}"),
            log: self.log.path.clone(),
            last_lines: self.log.last_lines(),
            is_over_limit: false,
        }
    }

    fn limit_failure(&self, violation: &Violation) -> UvFailure {
        UvFailure {
            is_over_limit: violation.cause() == ExitCause::OverLimit,
            ..self.failure(&violation.to_string())
        }
    }
}

impl Container {
    /// Lets the spawned process `pid` run uv.
    async fn start(&mut self, pid: u32) {
        match self {
            Self::Sandbox(sandbox) => {
                sandbox.start(pid).await;
            }
            Self::Reaper(reaper) => reaper.start(),
        }
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // Errors are ignored, because the process has usually exited already.
        let _ = self.0.signal(Signal::KILL);
    }
}
