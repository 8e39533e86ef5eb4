//! Which workers should run here, which do, and what to do about the difference. Pure: events in, actions out.
//!
//! **Invariant:** at most one life per slot and per (job, worker) at any time: a successor waits until the process before
//! it was waited for, since two processes would fight for the device and one of them would be fenced anyway.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;

use convoy_common::exit::ExitCause;
use convoy_common::ids::{Incarnation, JobId, SlotIndex, WorkerId, WorkerRef};
use convoy_common::owner::{JobOwner, OwnerToken};

/// A worker that should run here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Who.
    pub worker: WorkerRef,
    /// Where.
    pub slot: SlotIndex,
    /// The spec of its job.
    pub spec_json: String,
    /// Finds the folders of its job.
    pub owner: JobOwner,
    /// Its job is a member's, whose variables, paths and operators are restricted.
    pub is_confined: bool,
    /// Lets the worker open sessions; empty where the cluster key does that.
    pub token: String,
}

/// A worker whose process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Started {
    /// Who.
    pub worker: WorkerRef,
    /// The process.
    pub pid: u32,
    /// Where it writes what it has to say.
    pub log_path: PathBuf,
}

/// A worker whose process is gone, or never came to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obituary {
    /// Who.
    pub worker: WorkerRef,
    /// `None` when it could not be started.
    pub pid: Option<u32>,
    /// How it ended, or why it never began.
    pub how: String,
    /// The same, to decide by.
    pub cause: ExitCause,
    /// Of its log, oldest first.
    pub last_lines: Vec<String>,
    /// `None` when it never had one.
    pub log_path: Option<PathBuf>,
}

impl Obituary {
    /// Whether it could not be started or gave up, so that the next worker may meet the same.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        matches!(self.cause, ExitCause::NotStarted | ExitCause::Failed)
    }
}

/// What the shell is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start it, then say so by [`Roster::started`] or [`Roster::ended`].
    Start(Assignment),
    /// End it in order; [`Roster::ended`] follows. It may still be starting.
    Stop(WorkerRef),
    /// Tell the coordinator.
    ReportStarted(Started),
    /// Tell the coordinator.
    ReportEnded(Obituary),
}

/// The workers of this node.
#[derive(Debug)]
pub struct Roster {
    slots: u32,
    /// Empty for good once the agent is leaving.
    desired: Vec<Assignment>,
    leaving: bool,
    lives: BTreeMap<WorkerRef, Life>,
    /// The newest incarnation that was ever started of each worker: this one and older ones are never started again.
    newest: BTreeMap<(JobId, WorkerId), Incarnation>,
    /// Which of the jobs with an id the other fields are about.
    tokens: BTreeMap<JobId, OwnerToken>,
    /// Workers that should not run any more, and whose ends the coordinator waits for.
    departing: Vec<WorkerRef>,
    /// The ends that the coordinator may not know of: kept while it still names the worker.
    obituaries: BTreeMap<WorkerRef, Obituary>,
}

#[derive(Debug)]
struct Life {
    slot: SlotIndex,
    /// Set once the process runs.
    started: Option<Started>,
    stopping: bool,
    /// Another job has taken its id, so the coordinator must not hear of it.
    is_superseded: bool,
}

impl Roster {
    /// Nobody runs, and there is room for so many.
    #[must_use]
    pub fn new(slots: u32) -> Self {
        Self {
            slots,
            desired: Vec::new(),
            leaving: false,
            lives: BTreeMap::new(),
            newest: BTreeMap::new(),
            tokens: BTreeMap::new(),
            departing: Vec::new(),
            obituaries: BTreeMap::new(),
        }
    }

    /// The coordinator waits for the ends of these, which should not run any more. Who runs is ended by [`Roster::desire`], which follows;
    /// one of whom nothing is known was given up on before this node heard of it.
    pub fn depart(&mut self, departing: Vec<WorkerRef>) -> Vec<Action> {
        self.departing.clone_from(&departing);
        let mut actions = Vec::new();
        for worker in departing {
            if self.lives.contains_key(&worker) {
                continue;
            }
            self.bar(&worker);
            let obituary = self.obituaries.entry(worker.clone());
            let obituary =
                obituary.or_insert_with(|| unborn(worker, "was never started".to_owned()));
            actions.push(Action::ReportEnded(obituary.clone()));
        }
        actions
    }

    /// The coordinator named the whole set that should run here.
    pub fn desire(&mut self, desired: Vec<Assignment>) -> Vec<Action> {
        if self.leaving {
            return Vec::new();
        }
        for assignment in &desired {
            self.forget_other_job(&assignment.worker.job, assignment.owner.token);
        }
        self.desired = desired;
        let (desired, departing) = (&self.desired, &self.departing);
        self.obituaries
            .retain(|worker, _| names(desired, worker) || departing.contains(worker));
        self.reconcile()
    }

    /// The process of a worker runs.
    pub fn started(&mut self, started: Started) -> Vec<Action> {
        if let Some(life) = self.lives.get_mut(&started.worker) {
            if life.is_superseded {
                return Vec::new();
            }
            life.started = Some(started.clone());
        }
        vec![Action::ReportStarted(started)]
    }

    /// The process of a worker was waited for, or could not be started.
    pub fn ended(&mut self, obituary: Obituary) -> Vec<Action> {
        let life = self.lives.remove(&obituary.worker);
        if life.is_some_and(|life| life.is_superseded) {
            return self.reconcile();
        }
        let mut actions = vec![Action::ReportEnded(obituary.clone())];
        self.obituaries.insert(obituary.worker.clone(), obituary);
        actions.extend(self.reconcile());
        actions
    }

    /// A session was opened: what the coordinator missed, and what another one never heard.
    #[must_use]
    pub fn session_opened(&self) -> Vec<Action> {
        let running = self.lives.values().filter_map(|life| life.started.clone());
        let ended = self.obituaries.values().cloned();
        running
            .map(Action::ReportStarted)
            .chain(ended.map(Action::ReportEnded))
            .collect()
    }

    /// The agent ends: so do all workers, and none is started any more.
    pub fn leave(&mut self) -> Vec<Action> {
        self.leaving = true;
        self.desired.clear();
        self.reconcile()
    }

    /// No worker runs or starts.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lives.is_empty()
    }

    pub(super) fn token(&self, job: &JobId) -> Option<OwnerToken> {
        self.tokens.get(job).copied()
    }

    /// A new cluster gives out the same job ids and incarnations as the one before it.
    fn forget_other_job(&mut self, job: &JobId, token: OwnerToken) {
        let before = self.tokens.insert(job.clone(), token);
        if before.is_none_or(|before| before == token) {
            return;
        }
        self.newest.retain(|(id, _), _| id != job);
        self.obituaries.retain(|worker, _| worker.job != *job);
        let lives = self.lives.iter_mut();
        for (_, life) in lives.filter(|(worker, _)| worker.job == *job) {
            (life.is_superseded, life.started) = (true, None);
        }
    }

    fn reconcile(&mut self) -> Vec<Action> {
        let mut actions = self.stop_unwanted();
        for assignment in self.desired.clone() {
            match self.judge(&assignment) {
                Verdict::Wait => {}
                Verdict::Start => {
                    self.begin_life(&assignment);
                    actions.push(Action::Start(assignment));
                }
                Verdict::Refuse(reason) => {
                    let how = format!("could not be started: {reason}");
                    let obituary = unborn(assignment.worker, how);
                    self.bar(&obituary.worker);
                    self.obituaries
                        .insert(obituary.worker.clone(), obituary.clone());
                    actions.push(Action::ReportEnded(obituary));
                }
            }
        }
        actions
    }

    fn stop_unwanted(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        for (worker, life) in &mut self.lives {
            if !life.stopping && (life.is_superseded || !names(&self.desired, worker)) {
                life.stopping = true;
                actions.push(Action::Stop(worker.clone()));
            }
        }
        actions
    }

    fn judge(&self, assignment: &Assignment) -> Verdict {
        let Assignment { worker, slot, .. } = assignment;
        let key = (worker.job.clone(), worker.worker);
        if self
            .newest
            .get(&key)
            .is_some_and(|newest| worker.incarnation <= *newest)
        {
            return Verdict::Wait;
        }
        if slot.0 >= self.slots {
            return Verdict::Refuse(format!(
                "slot {slot} does not exist on this node, which has {}",
                self.slots
            ));
        }
        let in_the_way = self.lives.iter().find(|(other, life)| {
            life.slot == *slot || (other.job == worker.job && other.worker == worker.worker)
        });
        match in_the_way {
            None => Verdict::Start,
            // It ends, and then the roster is reconciled again.
            Some((_, life)) if life.stopping => Verdict::Wait,
            Some((other, life)) => Verdict::Refuse(format!(
                "slot {slot} belongs to {other} in slot {}",
                life.slot
            )),
        }
    }

    fn begin_life(&mut self, assignment: &Assignment) {
        self.bar(&assignment.worker);
        let life = Life {
            slot: assignment.slot,
            started: None,
            stopping: false,
            is_superseded: false,
        };
        self.lives.insert(assignment.worker.clone(), life);
    }

    /// From now on neither this incarnation nor an older one is started.
    fn bar(&mut self, worker: &WorkerRef) {
        let key = (worker.job.clone(), worker.worker);
        let newest = self.newest.entry(key).or_insert(worker.incarnation);
        *newest = worker.incarnation.max(*newest);
    }
}

enum Verdict {
    /// It runs, has ended, or its place is about to become free.
    Wait,
    Start,
    Refuse(String),
}

fn names(desired: &[Assignment], worker: &WorkerRef) -> bool {
    desired
        .iter()
        .any(|assignment| assignment.worker == *worker)
}

fn unborn(worker: WorkerRef, how: String) -> Obituary {
    Obituary {
        worker,
        pid: None,
        how,
        cause: ExitCause::NotStarted,
        last_lines: Vec::new(),
        log_path: None,
    }
}
