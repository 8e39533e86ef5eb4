//! The workers of a job, and their processes.

use convoy_common::ids::{Incarnation, NodeId, SlotIndex, WorkerRef};
use serde::{Deserialize, Serialize};

use super::{Obituary, is_zero};

/// A worker that was given a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedWorker {
    /// Which life of it.
    pub incarnation: Incarnation,
    /// The machine it runs on.
    pub node: NodeId,
    /// The slot it holds until it ended.
    pub slot: SlotIndex,
    /// What its agent said about its process.
    pub process: WorkerProcess,
    /// How many lives before this one ended one after the other without having been a member of a
    /// generation.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failed_starts: u32,
    /// Whether it was given up on: no word of it counts any more, also when its process is gone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_evicted: bool,
    /// Whether it was ended because it was to leave, its machine being drained or of another kind,
    /// or the job paused: no fault of the job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_drained: bool,
    /// Why the scheduler took its slot away, if it did: it leaves in order and is not replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released: Option<String>,
}

/// A life that was replaced before its end was reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departing {
    /// Which.
    pub worker: WorkerRef,
    /// The machine it runs on.
    pub node: NodeId,
    /// The slot it holds until it ended.
    pub slot: SlotIndex,
}

/// What an agent said about a worker's process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerProcess {
    /// Nothing yet.
    Assigned,
    /// It runs.
    Started {
        /// Its process id on its node.
        pid: u32,
        /// Its log on its node.
        log_path: String,
    },
    /// It was given up on: it is no part of the job any more, and holds its slot until its agent
    /// reports its end.
    Evicted {
        /// Its process id on its node; 0 if that was not known.
        pid: u32,
        /// Its log on its node.
        log_path: String,
        /// One sentence.
        reason: String,
    },
    /// It is gone, and its slot is free.
    Ended(Obituary),
}

impl AssignedWorker {
    /// Whether it may work.
    #[must_use]
    pub fn is_live(&self) -> bool {
        match self.process {
            WorkerProcess::Assigned | WorkerProcess::Started { .. } => true,
            WorkerProcess::Evicted { .. } | WorkerProcess::Ended(_) => false,
        }
    }

    /// Whether its process may still be there.
    #[must_use]
    pub fn holds_slot(&self) -> bool {
        match self.process {
            WorkerProcess::Assigned
            | WorkerProcess::Started { .. }
            | WorkerProcess::Evicted { .. } => true,
            WorkerProcess::Ended(_) => false,
        }
    }

    /// Why it works no longer, in words; none while it may.
    #[must_use]
    pub fn gone(&self) -> Option<&str> {
        match &self.process {
            WorkerProcess::Assigned | WorkerProcess::Started { .. } => None,
            WorkerProcess::Evicted { reason, .. } => Some(reason),
            WorkerProcess::Ended(obituary) => Some(&obituary.how),
        }
    }

    /// Its log on its node, once known.
    #[must_use]
    pub fn log_path(&self) -> &str {
        match &self.process {
            WorkerProcess::Assigned => "",
            WorkerProcess::Started { log_path, .. } | WorkerProcess::Evicted { log_path, .. } => {
                log_path
            }
            WorkerProcess::Ended(obituary) => &obituary.log_path,
        }
    }

    /// Its process id on its node, once known, else 0.
    #[must_use]
    pub fn pid(&self) -> u32 {
        match &self.process {
            WorkerProcess::Assigned => 0,
            WorkerProcess::Started { pid, .. } | WorkerProcess::Evicted { pid, .. } => *pid,
            WorkerProcess::Ended(obituary) => obituary.pid,
        }
    }
}
