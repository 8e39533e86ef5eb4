//! A job with all who work on it: agents, workers, their rings, and where they keep their checkpoints.

mod agents;
mod checks;
mod copies;
mod disks;
mod faults;
mod groups;
mod hangs;
mod hardware;
mod losses;
mod maintenance;
mod mutants;
mod replicas;
mod resizes;
mod rings;
mod saving;
mod sessions;
mod storage;
mod stores;
mod toy;
mod transfers;
mod workers;

use convoy_common::ids::WorkerRef;

pub(crate) use agents::Agent;
pub(crate) use checks::Checks;
pub(crate) use disks::Committed;
pub(crate) use faults::Mending;
pub(crate) use hardware::Kinds;
pub(crate) use losses::Loss;
pub(crate) use maintenance::Maintenance;
pub(crate) use rings::Ring;
pub(crate) use sessions::{Process, Session, Up};
pub(crate) use storage::Storage;
pub(crate) use stores::Stores;
pub(crate) use toy::Toy;
pub(crate) use workers::Worker;

use super::{Event, World, plan};
use crate::record::Checked;
use faults::Fate;
use replicas::Wake;
use sessions::Down;
use workers::{Told, Writing};

/// What happens in one process.
pub(crate) enum Local {
    /// It looks for a coordinator that leads.
    Search,
    Heartbeat {
        session: u64,
    },
    Hears {
        session: u64,
        down: Down,
    },
    /// An agent has started a worker.
    Started(WorkerRef),
    /// A worker of an agent has ended.
    Buried {
        worker: WorkerRef,
        fate: Fate,
    },
    /// A worker looks at its progress.
    Progress,
    /// The replica's thread has told something.
    Told(Told),
    /// What a replica waits for has come.
    Wakes(Wake),
    /// An agent has made a copy, or deleted one.
    Copies,
    /// Time has passed for the transfers of an agent.
    Transfers,
    /// The thread that writes a slice has done so.
    Wrote(Box<Writing>),
    Terminates,
    /// An agent may have waited long enough for its workers to leave.
    LosesPatience,
}

impl World {
    pub(crate) fn happen_in(&mut self, process: u64, event: Local) -> Checked {
        let Some(known) = self.processes.get(&process) else {
            return Ok(());
        };
        if known.stands_until_us > self.now_us {
            let event = Event::In { process, event };
            self.queue.push(known.stands_until_us, event);
            return Ok(());
        }
        match event {
            Local::Search => self.search(process),
            Local::Heartbeat { session } => self.heartbeat(process, session),
            Local::Hears { session, down } => return self.hears(process, session, down),
            Local::Started(worker) => self.worker_started(process, &worker),
            Local::Buried { worker, fate } => self.worker_buried(process, &worker, fate),
            Local::Progress => self.progress_is_due(process),
            Local::Told(told) => return self.replica_told(process, told),
            Local::Wakes(wake) => return self.replica_wakes(process, wake),
            Local::Copies => self.order_done(process),
            Local::Transfers => return self.store_ticks(process),
            Local::Wrote(writing) => return self.slice_written(process, *writing),
            Local::LosesPatience => self.patience_may_end(process),
            Local::Terminates => self.process_ends(process, Fate::Exit),
        }
        Ok(())
    }

    /// Something happens in a process, `most_us` from now at the latest.
    fn soon_in(&mut self, most_us: u64, process: u64, event: Local) {
        let after_us = self.random.between(1, most_us.max(1));
        self.after(after_us, Event::In { process, event });
    }
}
