//! The replicated state of a *command*: a job that runs an arbitrary program instead of training
//! steps. A *run* is one start of all of its workers. See [`convoy_common::command`].

use std::collections::BTreeMap;

use convoy_common::ids::{Incarnation, NodeId, WorkerId};
use convoy_common::job_kind::JobKind;
use serde::{Deserialize, Serialize};

use super::{ExitReport, Job, JobPhase, WorkerProcess};
use crate::limits::MAX_NODES;
use crate::spec::RestartPolicy;
use crate::version::ClusterVersion;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandRuns {
    /// The number of the newest run, from 1.
    pub number: u64,
    /// The port that worker 0 of that run has reserved.
    pub master_port: Option<u16>,
    /// The restarts after failures since the submission or the last `convoy resume`.
    pub restarts: u32,
    /// A one-line description of the failure that caused the last restart.
    pub restart_reason: Option<String>,
    /// The job's exit code. It is set when the job ends, unless no process caused the end.
    pub exit_code: Option<u8>,
    /// The newest process of each worker in an earlier run.
    pub past_workers: BTreeMap<WorkerId, PastWorker>,
    /// For each node that may have files of the job, the number of the newest run there.
    pub nodes: BTreeMap<NodeId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastWorker {
    pub incarnation: Incarnation,
    pub node: NodeId,
    /// The number of the run. `None` before [`ClusterVersion::PAST_RUNS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<u64>,
}

impl Job {
    #[must_use]
    pub fn kind(&self) -> JobKind<RestartPolicy> {
        self.spec.kind()
    }

    /// A guard for code that is about commands alone. To choose between kinds, match on
    /// [`Self::kind`].
    #[must_use]
    pub fn is_command(&self) -> bool {
        match self.kind() {
            JobKind::Training => false,
            JobKind::Command(_) => true,
        }
    }

    /// Whether the job can give up its slots without losing its work.
    #[must_use]
    pub fn is_preemptible(&self) -> bool {
        match self.kind() {
            JobKind::Training => true,
            JobKind::Command(policy) => policy.is_resumable,
        }
    }

    /// Whether the job can return to the queue without losing its work, or running twice.
    pub(crate) fn can_be_requeued(&self) -> bool {
        self.is_preemptible() || self.has_unstarted_run()
    }

    fn has_unstarted_run(&self) -> bool {
        self.have_all_ended(|exit| exit.cause().is_not_started())
    }

    /// Whether the job is a command whose workers have all succeeded.
    pub(crate) fn has_succeeded(&self) -> bool {
        self.is_command() && self.have_all_ended(|exit| exit.clean)
    }

    /// Whether the job has workers, and all have exited in a way that `matches`.
    fn have_all_ended(&self, matches: impl Fn(&ExitReport) -> bool) -> bool {
        let mut processes = self.workers.values().map(|worker| &worker.process);
        !self.workers.is_empty()
            && processes
                .all(|process| matches!(process, WorkerProcess::Ended(exit) if matches(exit)))
    }

    pub(crate) fn is_command_running(&self) -> bool {
        let mut workers = self.workers.values();
        self.has_current_run() && workers.all(|worker| worker.process != WorkerProcess::Assigned)
    }

    /// Whether the job is a command that has its slots.
    #[must_use]
    pub fn has_current_run(&self) -> bool {
        self.is_command() && self.phase == JobPhase::Forming
    }

    /// Whether a worker of the current run has ended without success, or is being stopped.
    pub(crate) fn has_failed_run(&self) -> bool {
        let mut workers = self.workers.values();
        self.has_current_run()
            && workers.any(|worker| match &worker.process {
                WorkerProcess::Assigned | WorkerProcess::Started { .. } => false,
                WorkerProcess::Evicted { .. } => true,
                WorkerProcess::Ended(exit_report) => !exit_report.clean,
            })
    }

    /// Whether the job is a command that can continue on other nodes. That requires a shared
    /// folder, through which the new nodes get its files. The old nodes stop the command when their
    /// lease expires.
    pub(crate) fn may_change_nodes(&self) -> bool {
        match self.kind() {
            JobKind::Training => false,
            JobKind::Command(policy) => {
                policy.names_shared_folder && (policy.is_resumable || policy.max_restarts > 0)
            }
        }
    }

    /// Whether the job is a command whose spec names a folder that nodes should share.
    #[must_use]
    pub fn names_shared_folder(&self) -> bool {
        match self.kind() {
            JobKind::Training => false,
            JobKind::Command(policy) => policy.names_shared_folder,
        }
    }

    /// Whether the job is a command whose workers have all ended without a process, in every run.
    pub(crate) fn has_never_run(&self) -> bool {
        self.is_command() && self.runs.past_workers.is_empty() && self.has_unstarted_run()
    }

    pub(crate) fn has_restarts_left(&self) -> bool {
        match self.kind() {
            JobKind::Training => false,
            JobKind::Command(policy) => self.runs.restarts < policy.max_restarts,
        }
    }

    /// Whether the job is a command that can't start yet, because old ranks may still be running.
    pub(crate) fn awaits_end_of_run(&self) -> bool {
        self.is_command() && self.has_processes()
    }

    /// Starts the bookkeeping of a new run. Call it before the run's workers are assigned to
    /// `nodes`.
    pub(crate) fn begin_run<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a NodeId>,
        version: ClusterVersion,
    ) {
        let runs = &mut self.runs;
        let last_run = (version >= ClusterVersion::PAST_RUNS).then_some(runs.number);
        runs.number += 1;
        runs.master_port = None;
        // A pid of 0 means that the worker's process is not known to have started.
        for (id, worker) in self.workers.iter().filter(|(_, worker)| worker.pid() != 0) {
            let past = PastWorker {
                incarnation: worker.incarnation,
                node: worker.node.clone(),
                run: last_run,
            };
            runs.past_workers.insert(*id, past);
        }
        runs.nodes
            .extend(nodes.map(|node| (node.clone(), runs.number)));
        if runs.nodes.len() > MAX_NODES {
            // Forget the nodes that were used longest ago.
            let oldest = runs.nodes.values().min().copied();
            runs.nodes.retain(|_, number| Some(*number) != oldest);
        }
    }
}
