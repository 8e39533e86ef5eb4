//! Classifies a job's workers, to decide whether its *generation* (the fixed set of *members* that
//! train together) can continue, and which workers would be in the next one.

use std::collections::BTreeSet;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::exit::ExitCause;
use convoy_common::ids::{WorkerId, WorkerRef};
use convoy_common::units::id_ranges;

use crate::job::{Job, WorkerProcess};

/// A job's workers, grouped by their role in the newest and the planned generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkerSet {
    /// Members that exited or were evicted.
    pub lost: Vec<WorkerId>,
    /// Live current or former members that are disconnected. One of them may have the newest state.
    pub absent: Vec<WorkerId>,
    /// Workers that are connected and have loaded the job, members or not.
    pub present: Vec<WorkerRef>,
    /// The `present` workers that are not members.
    pub joiners: Vec<WorkerId>,
    /// Non-members that have not loaded the job yet.
    pub loading: Vec<WorkerId>,
}

impl WorkerSet {
    /// `is_present` returns whether a worker is connected and has loaded the job.
    #[must_use]
    pub fn new(job: &Job, is_present: impl Fn(&WorkerRef) -> bool) -> Self {
        let members: BTreeSet<&WorkerRef> = job.members().map(|member| &member.worker).collect();
        let needed = job.needed_workers();
        let mut worker_set = Self::default();
        let gone = needed.iter().filter(|worker| !job.is_live(worker));
        worker_set.lost = gone.map(|member| member.worker).collect();
        for worker in job.live_workers() {
            let id = worker.worker;
            let is_member = members.contains(&worker);
            match (is_present(&worker), is_member) {
                (true, true) => worker_set.present.push(worker),
                (true, false) => {
                    worker_set.present.push(worker);
                    worker_set.joiners.push(id);
                }
                (false, true) => worker_set.absent.push(id),
                (false, false) if needed.contains(&worker) || job.was_member(&worker) => {
                    worker_set.absent.push(id);
                }
                (false, false) => worker_set.loading.push(id),
            }
        }
        worker_set
    }

    /// Whether any worker may still hold the training state: a present member, or an absent one.
    #[must_use]
    pub fn holds_state(&self) -> bool {
        self.present.len() > self.joiners.len() || !self.absent.is_empty()
    }
}

/// The job's failure reason if a worker exceeded its node's limit on processes or disk space. The
/// worker is not replaced, because its replacement would again use up what other jobs on the node
/// need.
#[must_use]
pub fn limit_failure(job: &Job) -> Option<Diagnostic> {
    job.current_workers().find_map(|(id, worker)| {
        let WorkerProcess::Ended(exit_report) = &worker.process else {
            return None;
        };
        let (node, description) = (&worker.node, &exit_report.description);
        (exit_report.cause() == ExitCause::OverLimit).then(|| {
            let headline = format!("worker {id} on node {node} was stopped: {description}");
            Diagnostic::error(Code::LIMIT_REACHED, headline)
        })
    })
}

/// Formats ids as "worker 2" or "workers 0-29, 31". The text is short for any number of workers.
#[must_use]
pub fn format_workers(workers: &[WorkerId]) -> String {
    let ids = id_ranges(&Vec::from_iter(workers.iter().map(|worker| worker.0)));
    format!("worker{} {ids}", if workers.len() == 1 { "" } else { "s" })
}

/// Lists every id, as the stored texts of old events do. Their logs must replay identically.
pub(crate) fn format_all_workers(workers: &[WorkerId]) -> String {
    let ids = Vec::from_iter(workers.iter().map(ToString::to_string)).join(", ");
    format!("worker{} {ids}", if workers.len() == 1 { "" } else { "s" })
}
