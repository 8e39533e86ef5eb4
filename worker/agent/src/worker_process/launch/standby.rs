//! The process of a *standby*: its start, and its end as a worker or by dismissal. It has a
//! worker's sandbox and limits, but no slot, GPU or token. Its side is in
//! `worker/python/src/standby.rs`.
//!
//! **Invariant:** dropping a [`Standby`] closes its socket, which ends it, and deletes its log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fs, io};

use anyhow::ensure;
use convoy_access::TOKEN_VARIABLE;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::WorkerRef;
use convoy_process::Signal;
use convoy_session::agent::Assignment;
use serde_json::json;
use tempfile::TempPath;
use tokio::io::AsyncWriteExt;

use super::program::{Program, arguments, standby_command};
use super::{JobResources, Resources, RunningWorker, monitor_disks, prepare, spawn};
use crate::gpus::GpuLease;
use crate::limits::{Violation, wait_until_exceeded};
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
    /// Otherwise it loads the whole job.
    only_imports: bool,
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
            only_imports: on_gpu,
        })
    }

    pub(crate) async fn start(self, context: &WorkerContext) -> anyhow::Result<Standby> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("worker-standby-").suffix(".log");
        let log = builder.make_in(&self.job.folders.logs, LogFile::create)?;
        let (log, log_path) = log.into_parts();
        self.start_with_log(context, log, log_path).await
    }

    async fn start_with_log(
        self,
        context: &WorkerContext,
        log: LogFile,
        log_path: TempPath,
    ) -> anyhow::Result<Standby> {
        let Self {
            assignment, job, ..
        } = &self;
        let command = standby_command(context, assignment, job, self.on_gpu, self.only_imports)?;
        let program = Program {
            command: command.ok_or_else(|| Diagnostic::bug("only scripts have standbys"))?,
            supervised: None,
        };
        let resources = Resources {
            job: Arc::clone(job),
            gpu: None,
            admission: None,
        };
        let prepared = prepare(context, assignment, &resources, program)?;
        let cgroups = context.limits.cgroups.as_ref();
        let cgroup = cgroups.map(|cgroups| cgroups.create_unique(prepared.limits));
        let mut running = spawn(context, prepared, resources, cgroup.transpose()?, log)?;
        let launcher = running.child.pid();
        set_oom_score(launcher, FIRST_OOM_VICTIM);
        if let Some(sandbox) = &mut running.sandbox {
            sandbox.start(launcher).await;
        }
        Ok(Standby {
            plan: self,
            running,
            log_path,
        })
    }
}

pub(crate) struct Standby {
    plan: StandbyPlan,
    running: RunningWorker,
    /// Deletes the log, unless that has been renamed.
    log_path: TempPath,
}

impl Standby {
    pub(crate) fn pid(&self) -> u32 {
        self.running.child.pid()
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.running.child.exit().is_some()
    }

    /// Completes when it exceeds a worker's limits.
    pub(crate) async fn wait_for_violation(&self, context: &WorkerContext) -> Violation {
        let (running, plan) = (&self.running, &self.plan);
        let sandbox = running.sandbox.as_ref();
        let disks = monitor_disks(context, &plan.assignment, &plan.job.folders, sandbox).await;
        let (cgroup, memory_mib) = (running.cgroup.as_ref(), context.limits.memory_mib);
        tokio::select! {
            violation = wait_until_exceeded(self.pid(), cgroup, memory_mib) => violation,
            violation = disks.wait_until_filling(self.pid()) => violation,
            never = running.log.trim_periodically() => match never {},
        }
    }

    /// Replaces one that has exited by one that only imports torch, unless it was such a one. The
    /// log goes on, since it has the reason.
    pub(crate) async fn fall_back(self, context: &WorkerContext) -> anyhow::Result<Self> {
        let log = end(self.running, context).await;
        ensure!(!self.plan.only_imports, "it has exited");
        let plan = StandbyPlan {
            only_imports: true,
            ..self.plan
        };
        plan.start_with_log(context, log, self.log_path).await
    }

    /// Whether it is alive, and has loaded what a worker with these resources would load.
    pub(super) fn suits(&self, resources: &Resources) -> bool {
        let (own, other) = (&self.running.job, &resources.job);
        !self.has_exited()
            && own.folders.spec == other.folders.spec
            && own.python.executable == other.python.executable
            && own.staged.working_dir == other.staged.working_dir
            && own.staged.environment == other.staged.environment
    }

    pub(super) fn rename_log(&mut self, worker: &WorkerRef) -> io::Result<()> {
        self.running.log.rename(&self.plan.job.folders.logs, worker)
    }

    /// Makes it the worker of `assignment`.
    pub(super) async fn activate(
        self,
        context: &WorkerContext,
        assignment: &Assignment,
        resources: Resources,
    ) -> RunningWorker {
        let mut running = self.running;
        let folders = &resources.job.folders;
        let sandbox = running.sandbox.as_ref();
        running.disks = monitor_disks(context, assignment, folders, sandbox).await;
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
        running
    }

    pub(crate) async fn dismiss(self, context: &WorkerContext) {
        end(self.running, context).await;
    }
}

/// Kills the process, waits until its memory is free, and returns its log.
async fn end(running: RunningWorker, context: &WorkerContext) -> LogFile {
    match running.child.signal(Signal::KILL) {
        Ok(_) => drop(running.exited.await),
        Err(error) => tracing::warn!(%error, "cannot kill a standby"),
    }
    if let Some(sandbox) = running.sandbox {
        sandbox.finish(context.store.clone()).await;
    }
    running.log
}

/// Sets it for a process and its descendants. An error means that one of them has exited.
fn set_oom_score(pid: u32, score: &str) {
    for pid in std::iter::once(pid).chain(children_of(pid)) {
        let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), score);
    }
}
