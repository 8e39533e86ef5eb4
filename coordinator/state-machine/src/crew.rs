//! Who of a job's workers is there: whether the newest generation can go on, and who would be in the next one.

use std::collections::BTreeSet;

use convoy_common::ids::{WorkerId, WorkerRef};

use crate::deaths::cure_suffix;
use crate::job::{Job, WorkerProcess};

/// Most lives of a worker that may end one after the other before one of them becomes a member.
pub const MAX_FAILED_STARTS: u32 = 3;

/// A job's workers, by what they are to its newest generation and to the one that is planned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Crew {
    /// Members that are gone.
    pub lost: Vec<WorkerId>,
    /// Those that may work and are or were members, and are not heard now: one of them may be ahead of all others.
    pub absent: Vec<WorkerId>,
    /// Those that are heard and have loaded the job, members or not.
    pub present: Vec<WorkerRef>,
    /// Of these, those that are no members.
    pub newcomers: Vec<WorkerId>,
    /// No members, and not loaded yet.
    pub loading: Vec<WorkerId>,
}

impl Crew {
    /// Of this job; `is_present` says who is heard and has loaded it.
    #[must_use]
    pub fn of(job: &Job, is_present: impl Fn(&WorkerRef) -> bool) -> Self {
        let members: BTreeSet<&WorkerRef> = job.members().map(|member| &member.worker).collect();
        let needed = job.needed_workers();
        let mut crew = Self::default();
        let gone = needed.iter().filter(|worker| !job.is_live(worker));
        crew.lost = gone.map(|member| member.worker).collect();
        for worker in job.live_workers() {
            let id = worker.worker;
            let is_member = members.contains(&worker);
            match (is_present(&worker), is_member) {
                (true, true) => crew.present.push(worker),
                (true, false) => {
                    crew.present.push(worker);
                    crew.newcomers.push(id);
                }
                (false, true) => crew.absent.push(id),
                (false, false) if needed.contains(&worker) || job.was_member(&worker) => {
                    crew.absent.push(id);
                }
                (false, false) => crew.loading.push(id),
            }
        }
        crew
    }

    /// Whether a member is left that may hold the state.
    #[must_use]
    pub fn holds_state(&self) -> bool {
        self.present.len() > self.newcomers.len() || !self.absent.is_empty()
    }
}

impl Job {
    /// [`failed_starts`](crate::job::AssignedWorker::failed_starts) of this worker's next life, if this one is over.
    #[must_use]
    pub fn failed_starts_after(&self, id: WorkerId) -> u32 {
        let was_member = self
            .worker_ref(id)
            .is_some_and(|name| self.was_member(&name));
        match self.workers.get(&id) {
            Some(life) if !was_member => {
                let counts = u32::from(!life.is_drained);
                life.failed_starts.saturating_add(counts)
            }
            Some(_) | None => 0,
        }
    }
}

/// Why no worker gets any further: each failed so often before it became a member that another try makes no sense. None while
/// a worker is there.
#[must_use]
pub fn hopeless(job: &Job) -> Option<String> {
    let mut workers = job.current_workers();
    if !workers.all(|(_, known)| !known.is_live() && known.failed_starts >= MAX_FAILED_STARTS) {
        return None;
    }
    let (id, last) = job
        .current_workers()
        .max_by_key(|(_, known)| known.incarnation)?;
    let how = last.gone().unwrap_or_default();
    let cure = match &last.process {
        WorkerProcess::Ended(obituary) => cure_suffix(job, obituary.cause()),
        WorkerProcess::Assigned | WorkerProcess::Started { .. } | WorkerProcess::Evicted { .. } => {
            String::new()
        }
    };
    Some(format!(
        "no worker could join the job: each exited {} times in a row while starting; worker {id} on node {} last: {how}{cure}",
        last.failed_starts + 1,
        last.node
    ))
}

/// "worker 2", "workers 0, 2".
#[must_use]
pub fn names(workers: &[WorkerId]) -> String {
    let noun = if workers.len() == 1 {
        "worker"
    } else {
        "workers"
    };
    let ids: Vec<String> = workers.iter().map(ToString::to_string).collect();
    format!("{noun} {}", ids.join(", "))
}
