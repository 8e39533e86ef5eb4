//! The process of a *standby*: its start, and its end as a worker or by dismissal. It has a worker's
//! sandbox and limits, but no slot, GPU or token. Its side is in `worker/python/src/standby.rs`.
//!
//! **Invariant:** dropping a [`Standby`] ends its process, by closing its socket, and deletes its log.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use convoy_access::TOKEN_VARIABLE;
use convoy_common::diagnostic::Diagnostic;
use convoy_process::{ExitDescription, Signal};
use convoy_session::agent::Assignment;
use serde_json::json;
use tempfile::TempPath;
use tokio::io::AsyncWriteExt;

use super::program::{Program, arguments, standby_command};
use super::{
    JobResources, LaunchError, Resources, RunningWorker, log_error, monitor_disks, prepare, spawn,
};
use crate::gpus::GpuLease;
use crate::log_file::LogFile;
use crate::memory::children_of;
use crate::preflight::GPU_FLAG;
use crate::worker_process::WorkerContext;

/// Makes the kernel kill a process first when memory runs out (proc_pid_oom_score_adj(5)).
const FIRST_OOM_VICTIM: &str = "1000";

/// How to start a standby like a running worker.
pub(crate) struct StandbyPlan {
    assignment: Assignment,
    job: Arc<JobResources>,
    on_gpu: bool,
}

impl StandbyPlan {
    /// `None` for a worker with GPUs in a sandbox, whose devices are fixed when it starts.
    pub(in crate::worker_process) fn new(
        assignment: &Assignment,
        running: &RunningWorker,
    ) -> Option<Self> {
        let on_gpu = running.gpu.is_some();
        let has_fixed_devices = on_gpu && running.sandbox.is_some();
        (!has_fixed_devices).then(|| Self {
            assignment: assignment.clone(),
            job: Arc::clone(&running.job),
            on_gpu,
        })
    }

    pub(crate) async fn start(self, context: &WorkerContext) -> anyhow::Result<Standby> {
        let command = standby_command(context, &self.assignment, &self.job, self.on_gpu)?;
        let program = Program {
            command: command.ok_or_else(|| Diagnostic::bug("only scripts have standbys"))?,
            supervised: None,
        };
        let resources = Resources {
            job: self.job,
            gpu: None,
            admission: None,
        };
        let prepared = prepare(context, &self.assignment, &resources, program)?;
        let cgroups = context.limits.cgroups.as_ref();
        let cgroup = cgroups.map(|cgroups| cgroups.create_unnamed(prepared.limits));
        let mut builder = tempfile::Builder::new();
        builder.prefix("worker-standby-").suffix(".log");
        let logs = &resources.job.folders.logs;
        let (log, log_path) = builder.make_in(logs, LogFile::create)?.into_parts();
        let mut running = spawn(context, prepared, resources, cgroup.transpose()?, log)?;
        let mut pid = running.child.pid();
        set_oom_score(pid, FIRST_OOM_VICTIM);
        if let Some(sandbox) = &mut running.sandbox {
            pid = sandbox.start(pid).await.unwrap_or(pid);
        }
        Ok(Standby {
            pid,
            running,
            _log_path: log_path,
        })
    }
}

pub(crate) struct Standby {
    pub(crate) pid: u32,
    running: RunningWorker,
    /// Deletes the log, unless that has been renamed.
    _log_path: TempPath,
}

impl Standby {
    pub(crate) fn exit(&self) -> Option<ExitDescription> {
        self.running.child.exit()
    }

    pub(crate) fn last_line(&self) -> Option<String> {
        self.running.log.last_lines().pop()
    }

    /// Whether it is alive, and has loaded what a worker with these resources would load.
    pub(super) fn suits(&self, resources: &Resources) -> bool {
        let (own, other) = (&self.running.job, &resources.job);
        self.exit().is_none()
            && own.folders.spec == other.folders.spec
            && own.python.executable == other.python.executable
            && own.staged.working_dir == other.staged.working_dir
            && own.staged.environment == other.staged.environment
    }

    /// Makes it the worker of `assignment`.
    pub(super) async fn activate(
        self,
        context: &WorkerContext,
        assignment: &Assignment,
        resources: Resources,
    ) -> Result<RunningWorker, LaunchError> {
        let mut running = self.running;
        let folders = &resources.job.folders;
        let sandbox = running.sandbox.as_ref();
        running.disks = monitor_disks(context, assignment, folders, sandbox).await;
        let renamed = running.log.rename(&folders.logs, &assignment.worker);
        renamed.map_err(log_error(&folders.logs))?;
        let agent_score = fs::read_to_string("/proc/self/oom_score_adj");
        set_oom_score(running.child.pid(), &agent_score.unwrap_or_default());

        let mut arguments = arguments(context, assignment, &folders.spec_file());
        arguments.extend(resources.gpu.as_ref().map(|_| GPU_FLAG.into()));
        let gpu_variables = resources.gpu.iter().flat_map(GpuLease::environment);
        let mut environment = BTreeMap::from_iter(gpu_variables);
        environment.insert(TOKEN_VARIABLE.to_owned(), assignment.token.clone());
        let message = json!({"arguments": arguments, "environment": environment});
        if let Some(socket) = &mut running.socket {
            // This fails only if the process has just exited, which is reported as the worker's.
            let _ = socket.write_all(format!("{message}\n").as_bytes()).await;
        }
        running.gpu = resources.gpu;
        running._admission = resources.admission;
        Ok(running)
    }

    /// Kills it, and waits until its memory is free.
    pub(crate) async fn dismiss(self, context: &WorkerContext) {
        let running = self.running;
        if let Err(error) = running.child.signal(Signal::KILL) {
            return tracing::warn!(%error, "cannot kill a standby");
        }
        let _ = running.exited.await;
        if let Some(sandbox) = running.sandbox {
            sandbox.finish(context.store.clone()).await;
        }
    }
}

/// Sets it for a process and its descendants. An error means that one of them has exited.
fn set_oom_score(pid: u32, score: &str) {
    for pid in std::iter::once(pid).chain(children_of(pid)) {
        let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), score);
    }
}
