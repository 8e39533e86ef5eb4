//! Starts and cleans up after the workers of jobs that run an arbitrary command. Such a worker is a
//! *supervisor* process, which runs the command once per local rank. The *rendezvous* tells the
//! workers where to find each other: the host and port of worker 0.

mod exits_file;
mod master_port;
mod process_marker;
mod watched;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use convoy_cleanup::OpenFolder;
use convoy_common::command::{EarlierFiles, Rendezvous, STOP_GRACE};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::exit::ExitCause;
use convoy_common::ids::{JobId, WorkerId, WorkerRef};
use convoy_common::spec::CommandSpec;
use convoy_inputs::StagedCode;
use convoy_process::sibling_binary;
use convoy_session::agent::{Assignment, ExitReport};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::copies::{Restoration, Restored};
use crate::environment::network_environment;
use crate::folders::JobFolders;
use crate::gpus::GpuLease;
use crate::inputs::Inputs;
use crate::interface::interface_name;
use crate::supervisor::{
    FailureReport, Plan, SUPERVISOR_ARGUMENT, WatchFiles, has_worker_succeeded,
};
use crate::worker_process::{DataPlane, WorkerContext};
pub(crate) use exits_file::ExitsFile;
use master_port::MasterPort;
pub(crate) use process_marker::kill_orphans;
use process_marker::{MARKER_VARIABLE, ProcessMarker};
pub(crate) use watched::WatchedWorkers;

/// How long a supervisor may take to stop: a little longer than the grace period of its ranks.
pub(crate) const SUPERVISOR_GRACE: Duration = STOP_GRACE.saturating_add(Duration::from_secs(5));

const GLOO_INTERFACE_VARIABLE: &str = "GLOO_SOCKET_IFNAME";
/// The size limit of a supervisor's failure report, far above any real one. It is needed because
/// the job can write that file too.
const MAX_REPORT_BYTES: u64 = 64 << 10;
/// The attempts to fetch a command's earlier files outlast a restart of the agent that has them.
const RESTORE_ATTEMPTS: u32 = 15;
const RESTORE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The newest rendezvous that the leader has sent for each worker of this node.
#[derive(Debug, Default)]
pub(crate) struct RendezvousTable(watch::Sender<BTreeMap<WorkerRef, Rendezvous>>);

impl RendezvousTable {
    pub(crate) fn update(&self, assignments: &[Assignment]) {
        let entry = |assignment: &Assignment| {
            Some((assignment.worker.clone(), assignment.rendezvous.clone()?))
        };
        self.0
            .send_replace(assignments.iter().filter_map(entry).collect());
    }

    fn earlier_files(&self, worker: &WorkerRef) -> Option<EarlierFiles> {
        self.0.borrow().get(worker)?.earlier_files.clone()
    }

    /// The job's workers on this node.
    fn workers_of(&self, job: &JobId) -> Vec<WorkerRef> {
        let table = self.0.borrow();
        let workers = table.keys().filter(|worker| worker.job == *job);
        workers.cloned().collect()
    }

    /// Waits until worker 0 has started, and returns its port. If worker 0 fails to start, the
    /// leader stops `worker`, which ends the wait.
    async fn wait_for_port(&self, worker: &WorkerRef) -> Option<u16> {
        let port = |table: &BTreeMap<WorkerRef, Rendezvous>| table.get(worker)?.master_port;
        let mut receiver = self.0.subscribe();
        let table = receiver
            .wait_for(|table| port(table).is_some())
            .await
            .ok()?;
        port(&table)
    }
}

/// What the agent holds while a supervisor runs.
pub(crate) struct SupervisedCommand {
    plan: Plan,
    master_port: Option<MasterPort>,
    is_watched: bool,
}

impl SupervisedCommand {
    pub(crate) async fn prepare(
        context: &WorkerContext,
        inputs: &Inputs,
        assignment: &Assignment,
        folders: &JobFolders,
        code: &StagedCode,
        python: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        let worker = &assignment.worker;
        let rendezvous = assignment.rendezvous.clone();
        let rendezvous = rendezvous
            .ok_or_else(|| Diagnostic::bug("the coordinator sent no rendezvous settings"))?;
        let mut plan = Plan {
            worker: worker.clone(),
            rendezvous,
            spec_file: folders.spec_file(),
            job_folder: folders.spec.checkpoints.folder.join(worker.job.as_str()),
            code_folder: code.folder.clone(),
            code_list: code.list_file(),
            python,
        };
        restore_earlier_files(context, inputs, assignment, &plan).await?;
        let mut master_port = None;
        // Worker 0 chooses the port, and the others learn it through the leader.
        if worker.worker == WorkerId(0) {
            let reserved = MasterPort::reserve(context.data_plane.ports.clone())?;
            plan.rendezvous.master_port = Some(reserved.number);
            master_port = Some(reserved);
        } else {
            plan.rendezvous.master_port = context.rendezvous.wait_for_port(worker).await;
        }
        let command = folders.spec.command.as_ref();
        Ok(Self {
            plan,
            master_port,
            is_watched: command.is_some_and(CommandSpec::is_watched),
        })
    }

    /// Builds the command that starts the supervisor. It gets neither the worker's token nor the
    /// job's environment variables.
    pub(crate) fn command(
        &self,
        plane: &DataPlane,
        gpu: Option<&GpuLease>,
    ) -> anyhow::Result<Command> {
        let mut command = Command::new(sibling_binary(env!("CARGO_BIN_NAME"))?);
        command
            .args([SUPERVISOR_ARGUMENT, &serde_json::to_string(&self.plan)?])
            .stdin(Stdio::null())
            .env(MARKER_VARIABLE, self.marker().to_string())
            .envs(network_environment(plane, gpu.is_some()))
            .envs(gpu.into_iter().flat_map(GpuLease::environment));
        // By default Gloo uses the address of the host's name, which is often loopback.
        let interface = env::var(GLOO_INTERFACE_VARIABLE)
            .ok()
            .or_else(|| interface_name(plane.listen))
            .or_else(|| interface_name(plane.advertised));
        command.envs(interface.map(|name| (GLOO_INTERFACE_VARIABLE, name)));
        Ok(command)
    }

    pub(crate) fn master_port(&self) -> Option<u16> {
        self.master_port.as_ref().map(|port| port.number)
    }

    /// `None` unless the command is watched.
    pub(crate) fn watch_files(&self) -> Option<WatchFiles> {
        self.is_watched.then(|| WatchFiles::new(&self.plan))
    }

    /// Kills the worker's leftover processes, blocks until they are gone, and returns what the
    /// supervisor has recorded of the result. Call it when the supervisor has ended. If the
    /// supervisor was killed, its ranks died with it, but their children may not have.
    pub(crate) fn finish(self) -> Option<RecordedResult> {
        self.marker().kill_processes();
        self.watch_files().iter().for_each(watched::remove);
        if has_worker_succeeded(&self.plan) {
            return Some(RecordedResult::Success);
        }
        take_report(&self.plan.job_folder, &self.plan.report_name()).map(RecordedResult::Failure)
    }

    fn marker(&self) -> ProcessMarker {
        ProcessMarker::new(self.plan.worker.incarnation)
    }
}

/// What a supervisor has left in the job's folder.
pub(crate) enum RecordedResult {
    Success,
    Failure(FailureReport),
}

impl RecordedResult {
    pub(crate) fn add_to(self, exit_report: &mut ExitReport) {
        match self {
            // The supervisor was killed while it waited for the children of its ranks.
            Self::Success if exit_report.cause == ExitCause::Killed => {
                exit_report.cause = ExitCause::Completed;
                "exit code 0".clone_into(&mut exit_report.description);
            }
            Self::Success => {}
            Self::Failure(failure) => failure.add_to(exit_report),
        }
    }
}

impl FailureReport {
    /// Adds this explanation to the supervisor's exit report, unless that already has a more
    /// specific cause, such as a limit of the node.
    fn add_to(self, exit_report: &mut ExitReport) {
        if exit_report.cause == ExitCause::Failed {
            exit_report.description = self.description;
            exit_report.last_lines = self.last_lines;
            exit_report.rank_failure = self.rank_failure;
            // No rank failed by itself, so the worker was interrupted from outside.
            if self.rank_failure.is_none() {
                exit_report.cause = ExitCause::Killed;
            }
        }
    }
}

/// Fetches the files of all of the job's workers that have moved here. They share one folder, so
/// none may start while the files of another are arriving.
async fn restore_earlier_files(
    context: &WorkerContext,
    inputs: &Inputs,
    assignment: &Assignment,
    plan: &Plan,
) -> anyhow::Result<()> {
    let job = &assignment.worker.job;
    for worker in context.rendezvous.workers_of(job) {
        let Some(source) = context.rendezvous.earlier_files(&worker) else {
            continue;
        };
        let task = inputs.staging_task(job);
        let _only_writer = task.working_folder.lock().await;
        let restoration = Restoration {
            context,
            assignment,
            plan,
            progress: &task.progress,
        };
        restore_with_retries(&restoration, &worker, source).await?;
    }
    Ok(())
}

/// Fails rather than let `worker` start without its files, unless they are known to be gone.
async fn restore_with_retries(
    restoration: &Restoration<'_>,
    worker: &WorkerRef,
    mut source: EarlierFiles,
) -> anyhow::Result<()> {
    let mut attempts = 0;
    loop {
        // The files move on if the node that has them is drained meanwhile.
        let newest = restoration.context.rendezvous.earlier_files(worker);
        source = newest.unwrap_or(source);
        let (job, holder) = (&worker.job, &source.holder.node);
        attempts += 1;
        let is_last = attempts == RESTORE_ATTEMPTS;
        match restoration.run(&source).await {
            Ok(Restored::All) => return Ok(()),
            Ok(Restored::CopyIsGone) if is_last => {
                tracing::warn!(%worker, %holder, "the copy of the command's files is gone; starting without them");
                return Ok(());
            }
            Err(error) if is_last => {
                return Err(error.context(format!(
                    "cannot fetch the files of its last run from node {holder} (`convoy resume \
                     {job}` tries again)"
                )));
            }
            Ok(Restored::CopyIsGone) | Err(_) => sleep(RESTORE_RETRY_DELAY).await,
        }
    }
}

fn take_report(job_folder: &Path, name: &Path) -> Option<FailureReport> {
    let folder = OpenFolder::open(job_folder).ok()?;
    let mut json = Vec::new();
    let file = folder.open_file(name).ok()?;
    file.take(MAX_REPORT_BYTES).read_to_end(&mut json).ok()?;
    // Delete the report. `false` keeps missing folders from being created.
    let _ = folder.with_entry(name, false, |path| fs::remove_file(path));
    serde_json::from_slice(&json).ok()
}
