//! The replicated state of a job's workers. Each restart of a worker is a new *incarnation*, and a
//! *generation* is a fixed set of workers that train together.

use convoy_common::ids::{Incarnation, NodeId, SlotIndex, WorkerId, WorkerRef};
use serde::{Deserialize, Serialize};

use super::{ExitReport, Job};
use crate::codec::is_default;
use crate::keyed_queue::Keyed;
use crate::limits::MAX_REPLACED_WORKERS;

/// A worker that was given a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedWorker {
    pub incarnation: Incarnation,
    pub node: NodeId,
    /// Held until the process exits.
    pub slot: SlotIndex,
    pub process: WorkerProcess,
    /// How many earlier incarnations have failed since this worker last joined a generation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failed_starts: u32,
    /// An evicted worker's reports are rejected. Stays set after its process exits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_evicted: bool,
    /// Whether the exit was planned and is not the job's fault: the node was drained or of another
    /// hardware kind, or the job was paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_drained: bool,
    /// Why the scheduler revoked the slot, if it did. The worker leaves gracefully and is not
    /// replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released: Option<String>,
    /// The worker slows its job down, and is released as soon as another can take over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_slow: bool,
    /// The worker's node or agent was lost while the worker held its slot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_node: bool,
    /// The leader evicted this worker of a command, because another one failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped_with_run: bool,
    /// How many earlier incarnations have lost their node since this worker last joined a
    /// generation. They are not counted in `failed_starts`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub interrupted_starts: u32,
    /// Why its agent wants the worker replaced, if it does. The worker leaves gracefully.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_reason: Option<String>,
}

/// An incarnation that had started and was then replaced. Its log is still on its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedWorker {
    pub worker: WorkerId,
    pub incarnation: Incarnation,
    pub node: NodeId,
}

impl Job {
    /// Call before `worker` gets a new incarnation.
    pub(crate) fn remember_replaced(&mut self, worker: WorkerId) {
        let Some(old) = self.workers.get(&worker).filter(|old| old.pid() != 0) else {
            return;
        };
        if self.replaced_workers.len() >= MAX_REPLACED_WORKERS {
            self.replaced_workers.remove(0);
        }
        self.replaced_workers.push(ReplacedWorker {
            worker,
            incarnation: old.incarnation,
            node: old.node.clone(),
        });
    }

    /// The remembered earlier incarnations of `worker`, oldest first.
    pub fn replaced(&self, worker: WorkerId) -> impl Iterator<Item = &ReplacedWorker> {
        let all = self.replaced_workers.iter();
        all.filter(move |replaced| replaced.worker == worker)
    }
}

/// An incarnation that was replaced before its exit was reported. It still holds its slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DepartingWorker {
    pub worker: WorkerRef,
    pub node: NodeId,
    pub slot: SlotIndex,
}

impl Keyed for DepartingWorker {
    type Key = WorkerRef;

    fn key(&self) -> WorkerRef {
        self.worker.clone()
    }
}

/// The state of a worker's process, as reported by its agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerProcess {
    /// No start was reported yet.
    Assigned,
    Started {
        pid: u32,
        log_path: String,
    },
    /// Removed from the job, but holds its slot until its agent reports the exit.
    Evicted {
        /// 0 if unknown.
        pid: u32,
        log_path: String,
        reason: String,
    },
    /// The process has exited and its slot is free.
    Ended(ExitReport),
}

impl AssignedWorker {
    /// Whether the worker has neither exited nor been evicted.
    #[must_use]
    pub fn is_live(&self) -> bool {
        match self.process {
            WorkerProcess::Assigned | WorkerProcess::Started { .. } => true,
            WorkerProcess::Evicted { .. } | WorkerProcess::Ended(_) => false,
        }
    }

    /// Whether the process may still be running.
    #[must_use]
    pub fn holds_slot(&self) -> bool {
        match self.process {
            WorkerProcess::Assigned
            | WorkerProcess::Started { .. }
            | WorkerProcess::Evicted { .. } => true,
            WorkerProcess::Ended(_) => false,
        }
    }

    /// Why the worker exited or was evicted; `None` while it is live.
    #[must_use]
    pub fn exit_reason(&self) -> Option<&str> {
        match &self.process {
            WorkerProcess::Assigned | WorkerProcess::Started { .. } => None,
            WorkerProcess::Evicted { reason, .. } => Some(reason),
            WorkerProcess::Ended(exit_report) => Some(&exit_report.description),
        }
    }

    /// The log's path on the worker's node; empty until known.
    #[must_use]
    pub fn log_path(&self) -> &str {
        match &self.process {
            WorkerProcess::Assigned => "",
            WorkerProcess::Started { log_path, .. } | WorkerProcess::Evicted { log_path, .. } => {
                log_path
            }
            WorkerProcess::Ended(exit_report) => &exit_report.log_path,
        }
    }

    /// 0 until known.
    #[must_use]
    pub fn pid(&self) -> u32 {
        match &self.process {
            WorkerProcess::Assigned => 0,
            WorkerProcess::Started { pid, .. } | WorkerProcess::Evicted { pid, .. } => *pid,
            WorkerProcess::Ended(exit_report) => exit_report.pid,
        }
    }
}
