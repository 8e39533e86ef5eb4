//! The training side of the simulation: agents, workers, all-reduce rings and checkpoint storage.
//! This file dispatches events to agent and worker processes.

mod agents;
mod checks;
mod copies;
mod disks;
mod faults;
mod groups;
mod hangs;
mod hardware;
mod large_jobs;
mod losses;
mod maintenance;
mod mutants;
mod replicas;
mod resizes;
mod rings;
mod saving;
mod sessions;
mod spares;
mod storage;
mod stores;
mod timed_checkpoints;
mod toy;
mod transfers;
mod workers;

use convoy_common::ids::WorkerRef;

pub(crate) use agents::Agent;
pub(crate) use checks::JobChecker;
pub(crate) use disks::CommittedCheckpoints;
pub(crate) use faults::Outage;
pub(crate) use hardware::HardwareKinds;
pub(crate) use losses::WorkerLoss;
pub(crate) use maintenance::Maintenance;
pub(crate) use rings::Ring;
pub(crate) use sessions::{Process, ReadySessions, Session, ToCoordinator};
pub(crate) use spares::SpareChecker;
pub(crate) use storage::Storage;
pub(crate) use stores::InputStores;
pub(crate) use timed_checkpoints::TimedCheckpoints;
pub(crate) use toy::ToyJob;
pub(crate) use workers::Worker;

use super::{Event, World, plan};
use crate::record::CheckResult;
use faults::ExitKind;
use replicas::Wake;
use sessions::FromCoordinator;
use workers::{ReplicaMessage, SliceWrite};

/// An event for one agent or worker process.
pub(crate) enum ProcessEvent {
    /// The process tries to connect to the leader.
    Connect,
    Heartbeat {
        session: u64,
    },
    Receive {
        session: u64,
        message: FromCoordinator,
    },
    /// An agent has started a worker.
    WorkerStarted(WorkerRef),
    /// An agent notices that one of its workers has exited.
    WorkerExited {
        worker: WorkerRef,
        exit: ExitKind,
    },
    /// A worker's periodic progress report is due.
    ProgressTick,
    /// A message from the worker's replica (training) thread.
    ReplicaMessage(ReplicaMessage),
    /// The replica thread wakes from a wait.
    Wake(Wake),
    /// An agent has finished copying or deleting a checkpoint.
    CopyDone,
    /// An agent's input transfers advance by one tick.
    TransferTick,
    /// The background writer has finished a checkpoint slice.
    SliceWritten(Box<SliceWrite>),
    Terminate,
    /// An agent's drain deadline may have passed.
    DrainTimeout,
}

impl World {
    pub(crate) fn handle_process_event(
        &mut self,
        process: u64,
        event: ProcessEvent,
    ) -> CheckResult {
        let Some(state) = self.processes.get(&process) else {
            return Ok(());
        };
        if state.paused_until_us > self.now_us {
            let event = Event::Process { process, event };
            self.queue.push(state.paused_until_us, event);
            return Ok(());
        }
        match event {
            ProcessEvent::Connect => self.connect(process),
            ProcessEvent::Heartbeat { session } => self.send_heartbeat(process, session),
            ProcessEvent::Receive { session, message } => {
                return self.on_directive(process, session, message);
            }
            ProcessEvent::WorkerStarted(worker) => self.on_worker_started(process, &worker),
            ProcessEvent::WorkerExited { worker, exit } => {
                self.on_worker_exited(process, &worker, exit)
            }
            ProcessEvent::ProgressTick => self.on_progress_tick(process),
            ProcessEvent::ReplicaMessage(update) => {
                return self.on_replica_message(process, update);
            }
            ProcessEvent::Wake(wake) => return self.on_replica_wake(process, wake),
            ProcessEvent::CopyDone => self.finish_copy_task(process),
            ProcessEvent::TransferTick => return self.on_transfer_tick(process),
            ProcessEvent::SliceWritten(slice) => return self.on_slice_written(process, *slice),
            ProcessEvent::DrainTimeout => self.on_drain_timeout(process),
            ProcessEvent::Terminate => self.exit_process(process, ExitKind::Graceful),
        }
        Ok(())
    }

    /// Schedules an event for `process` after a random delay of at most `max_us`.
    fn schedule_within(&mut self, max_us: u64, process: u64, event: ProcessEvent) {
        let after_us = self.random.between(1, max_us.max(1));
        self.schedule(after_us, Event::Process { process, event });
    }
}
