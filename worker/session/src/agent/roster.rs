//! Reconciles the worker processes on a node with the set that the coordinator has assigned. Pure:
//! events in, actions out.
//!
//! **Invariant:** there is at most one process per slot and per (job, worker). A replacement waits
//! until its predecessor is reaped, because the two would compete for the device, and the
//! coordinator accepts only one of them anyway.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;

use convoy_common::command::{RankFailure, Rendezvous};
use convoy_common::exit::ExitCause;
use convoy_common::ids::{Incarnation, JobId, SlotIndex, WorkerId, WorkerRef};
use convoy_common::owner::{JobOwner, OwnerToken};

/// A worker that should run here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub worker: WorkerRef,
    pub slot: SlotIndex,
    pub spec_json: String,
    /// Identifies the job's folders.
    pub owner: JobOwner,
    /// Whether the job was submitted by a non-admin user, so that its variables, paths and
    /// operators are restricted.
    pub is_confined: bool,
    /// Who submitted the job. `None` on a cluster without users.
    pub user: Option<String>,
    /// Authenticates the worker's sessions. Empty if it uses the cluster key instead.
    pub token: String,
    /// Where the workers of a command job (one that runs an arbitrary program) meet. The port may
    /// be filled in by a later list of assignments.
    pub rendezvous: Option<Rendezvous>,
}

/// A worker whose process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartedWorker {
    pub worker: WorkerRef,
    pub pid: u32,
    pub log_path: PathBuf,
    /// Present for worker 0 of a command job.
    pub master_port: Option<u16>,
}

/// Describes a worker process that exited or failed to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExitReport {
    pub worker: WorkerRef,
    /// `None` when it could not be started.
    pub pid: Option<u32>,
    /// How the process exited, or why it didn't start.
    pub description: String,
    pub cause: ExitCause,
    /// The last lines of its log, oldest first.
    pub last_lines: Vec<String>,
    /// `None` if no log was created.
    pub log_path: Option<PathBuf>,
    /// Present if a rank of a command job failed by itself.
    pub rank_failure: Option<RankFailure>,
}

impl ExitReport {
    /// The report of a worker that never had a process.
    #[must_use]
    pub fn not_started(worker: WorkerRef, description: String) -> Self {
        Self {
            worker,
            pid: None,
            description,
            cause: ExitCause::NotStarted,
            last_lines: Vec::new(),
            log_path: None,
            rank_failure: None,
        }
    }

    /// Whether the worker failed to start or exited with an error, which may happen to its
    /// replacement too. The failure of a command's rank says nothing about its node.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.rank_failure.is_none()
            && (self.cause.is_not_started() || self.cause == ExitCause::Failed)
    }
}

/// An action for the agent to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RosterAction {
    /// Start the worker, then call [`Roster::on_started`] or [`Roster::on_exited`].
    Start(Assignment),
    /// Stop the worker gracefully, even if it is still starting, then call [`Roster::on_exited`].
    Stop(WorkerRef),
    ReportStarted(StartedWorker),
    ReportExited(ExitReport),
}

/// The workers of this node.
#[derive(Debug, Default)]
pub struct Roster {
    slots: u32,
    /// Stays empty once the agent is shutting down.
    desired: Vec<Assignment>,
    shutting_down: bool,
    processes: BTreeMap<WorkerRef, WorkerProcess>,
    /// Each worker's newest incarnation (process) so far. Neither it nor an older one is started
    /// again.
    newest_incarnations: BTreeMap<(JobId, WorkerId), Incarnation>,
    /// Each job's owner token, which distinguishes it from earlier jobs with the same id.
    tokens: BTreeMap<JobId, OwnerToken>,
    /// Unassigned workers whose exit the coordinator is waiting for.
    departing: Vec<WorkerRef>,
    /// Exits that the coordinator may have missed. Each is kept while the worker is desired or
    /// departing.
    exit_reports: BTreeMap<WorkerRef, ExitReport>,
}

#[derive(Debug)]
struct WorkerProcess {
    slot: SlotIndex,
    /// Set once the process runs.
    started: Option<StartedWorker>,
    stopping: bool,
    /// Another job now has the same id, so this process must not be reported.
    is_superseded: bool,
}

impl Roster {
    /// Creates an empty roster with `slots` worker slots.
    #[must_use]
    pub fn new(slots: u32) -> Self {
        Self {
            slots,
            ..Self::default()
        }
    }

    /// The workers that should run on this node.
    #[must_use]
    pub fn desired(&self) -> &[Assignment] {
        &self.desired
    }

    /// Sets the workers whose exit the coordinator is waiting for, and reports those without a
    /// process, including any never assigned here. Running ones are stopped by the following call
    /// of [`Roster::set_desired`].
    pub fn set_departing(&mut self, departing: Vec<WorkerRef>) -> Vec<RosterAction> {
        self.departing.clone_from(&departing);
        let mut actions = Vec::new();
        for worker in departing {
            if self.processes.contains_key(&worker) {
                continue;
            }
            self.mark_incarnation_used(&worker);
            let exit_report = self.exit_reports.entry(worker.clone());
            let exit_report = exit_report
                .or_insert_with(|| ExitReport::not_started(worker, "was never started".to_owned()));
            actions.push(RosterAction::ReportExited(exit_report.clone()));
        }
        actions
    }

    /// Sets the full list of workers that should run on this node.
    pub fn set_desired(&mut self, desired: Vec<Assignment>) -> Vec<RosterAction> {
        if self.shutting_down {
            return Vec::new();
        }
        for assignment in &desired {
            self.handle_job_id_reuse(&assignment.worker.job, assignment.owner.token);
        }
        self.desired = desired;
        let (desired, departing) = (&self.desired, &self.departing);
        self.exit_reports
            .retain(|worker, _| is_assigned(desired, worker) || departing.contains(worker));
        self.reconcile()
    }

    /// Records that a worker's process is running.
    pub fn on_started(&mut self, started: StartedWorker) -> Vec<RosterAction> {
        if let Some(process) = self.processes.get_mut(&started.worker) {
            if process.is_superseded {
                return Vec::new();
            }
            process.started = Some(started.clone());
        }
        vec![RosterAction::ReportStarted(started)]
    }

    /// Records that a worker's process was reaped or failed to start.
    pub fn on_exited(&mut self, exit_report: ExitReport) -> Vec<RosterAction> {
        let process = self.processes.remove(&exit_report.worker);
        if process.is_some_and(|process| process.is_superseded) {
            return self.reconcile();
        }
        let mut actions = vec![RosterAction::ReportExited(exit_report.clone())];
        self.exit_reports
            .insert(exit_report.worker.clone(), exit_report);
        actions.extend(self.reconcile());
        actions
    }

    /// The reports to resend in a new session, since the coordinator may have missed them or
    /// changed.
    #[must_use]
    pub fn session_opened(&self) -> Vec<RosterAction> {
        let running = self
            .processes
            .values()
            .filter_map(|process| process.started.clone());
        let exited = self.exit_reports.values().cloned();
        running
            .map(RosterAction::ReportStarted)
            .chain(exited.map(RosterAction::ReportExited))
            .collect()
    }

    /// Stops all workers and starts no new ones.
    pub fn shut_down(&mut self) -> Vec<RosterAction> {
        self.shutting_down = true;
        self.desired.clear();
        self.reconcile()
    }

    /// Whether no worker is running or starting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.processes.is_empty()
    }

    /// Whether the worker's process belongs to an earlier job with the same id.
    pub(super) fn is_superseded(&self, worker: &WorkerRef) -> bool {
        let process = self.processes.get(worker);
        process.is_some_and(|process| process.is_superseded)
    }

    pub(super) fn token(&self, job: &JobId) -> Option<OwnerToken> {
        self.tokens.get(job).copied()
    }

    /// Discards the state of an earlier job with the same id but another token. A recreated cluster
    /// reuses job ids and incarnations.
    fn handle_job_id_reuse(&mut self, job: &JobId, token: OwnerToken) {
        let previous = self.tokens.insert(job.clone(), token);
        if previous.is_none_or(|previous| previous == token) {
            return;
        }
        self.newest_incarnations.retain(|(id, _), _| id != job);
        self.exit_reports.retain(|worker, _| worker.job != *job);
        let processes = self.processes.iter_mut();
        for (_, process) in processes.filter(|(worker, _)| worker.job == *job) {
            (process.is_superseded, process.started) = (true, None);
        }
    }

    /// Stops the processes that are no longer assigned, and starts the assigned workers that can
    /// start now.
    fn reconcile(&mut self) -> Vec<RosterAction> {
        let mut actions = self.stop_unassigned();
        for assignment in self.desired.clone() {
            match self.decide_start(&assignment) {
                StartDecision::Wait => {}
                StartDecision::Start => {
                    self.add_process(&assignment);
                    actions.push(RosterAction::Start(assignment));
                }
                StartDecision::Reject(reason) => {
                    let description = format!("could not be started: {reason}");
                    let exit_report = ExitReport::not_started(assignment.worker, description);
                    self.mark_incarnation_used(&exit_report.worker);
                    self.exit_reports
                        .insert(exit_report.worker.clone(), exit_report.clone());
                    actions.push(RosterAction::ReportExited(exit_report));
                }
            }
        }
        actions
    }

    fn stop_unassigned(&mut self) -> Vec<RosterAction> {
        let mut actions = Vec::new();
        for (worker, process) in &mut self.processes {
            if !process.stopping && (process.is_superseded || !is_assigned(&self.desired, worker)) {
                process.stopping = true;
                actions.push(RosterAction::Stop(worker.clone()));
            }
        }
        actions
    }

    fn decide_start(&self, assignment: &Assignment) -> StartDecision {
        let Assignment { worker, slot, .. } = assignment;
        let key = (worker.job.clone(), worker.worker);
        // This incarnation was already started or reported, or a newer one was.
        if self
            .newest_incarnations
            .get(&key)
            .is_some_and(|newest| worker.incarnation <= *newest)
        {
            return StartDecision::Wait;
        }
        if slot.0 >= self.slots {
            return StartDecision::Reject(format!(
                "slot {slot} does not exist on this node (slot count: {})",
                self.slots
            ));
        }
        let conflict = self.processes.iter().find(|(other, process)| {
            process.slot == *slot || (other.job == worker.job && other.worker == worker.worker)
        });
        match conflict {
            None => StartDecision::Start,
            // The conflicting process is stopping, and its exit triggers another reconciliation.
            Some((_, process)) if process.stopping => StartDecision::Wait,
            Some((other, process)) => StartDecision::Reject(format!(
                "cannot use slot {slot}: it conflicts with {other}, which is running in slot {}",
                process.slot
            )),
        }
    }

    fn add_process(&mut self, assignment: &Assignment) {
        self.mark_incarnation_used(&assignment.worker);
        let process = WorkerProcess {
            slot: assignment.slot,
            started: None,
            stopping: false,
            is_superseded: false,
        };
        self.processes.insert(assignment.worker.clone(), process);
    }

    /// From now on neither this incarnation nor an older one is started.
    fn mark_incarnation_used(&mut self, worker: &WorkerRef) {
        let key = (worker.job.clone(), worker.worker);
        let newest = self
            .newest_incarnations
            .entry(key)
            .or_insert(worker.incarnation);
        *newest = worker.incarnation.max(*newest);
    }
}

enum StartDecision {
    /// The worker is running, has exited, or waits for a stopping process.
    Wait,
    Start,
    Reject(String),
}

fn is_assigned(desired: &[Assignment], worker: &WorkerRef) -> bool {
    desired
        .iter()
        .any(|assignment| assignment.worker == *worker)
}
