//! Picks the root cause of a job's failure from all the problems that were reported.
//!
//! When one worker crashes, the others report a broken collective. That is only a symptom: the
//! cause arrives later, from the crashed worker or its agent. So the verdict waits for a bounded
//! grace period.

use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::ids::{NodeId, WorkerId};

use crate::failure::{code_of_exit, from_text, with_last_lines, with_log};
use crate::job::{ExitReport, Job};
use crate::keyed_queue::{Keyed, KeyedQueue};
use crate::limits::MAX_EVIDENCE;
use crate::member_losses::memory_hints;
use crate::suspicion::Suspicion;
use crate::time::{MonotonicTime, Seconds};
use crate::worker_set::format_workers;

/// One reported problem of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The coordinator itself found that the job can't continue.
    CoordinatorDecision(Diagnostic),
    /// The coordinator can't use a worker. The failure names the worker.
    Unusable {
        worker: WorkerId,
        failure: Diagnostic,
    },
    /// A worker reported a fatal error.
    Failed {
        worker: WorkerId,
        failure: Diagnostic,
    },
    /// The job's own code failed in a worker, and would in any other.
    Script {
        worker: WorkerId,
        failure: Diagnostic,
    },
    /// A worker's process exited before the job ended.
    Ended {
        worker: WorkerId,
        exit_report: ExitReport,
    },
    NodeLost {
        node: NodeId,
        reason: String,
    },
    /// A worker stopped sending heartbeats.
    Silent {
        worker: WorkerId,
        silent_ms: u64,
    },
    /// A worker's collective broke.
    Broken {
        worker: WorkerId,
        reason: String,
        /// Ring neighbours that the worker could not reach.
        unreachable: Vec<WorkerId>,
        /// Whether a neighbour closed its connection, so that the cause is in another worker.
        is_peer_closed: bool,
    },
    /// A worker's session ended; the worker may reconnect.
    Detached {
        worker: WorkerId,
        reason: String,
    },
}

/// How well a cause explains the failure, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CauseRank {
    /// The job's own code is at fault, whatever else has happened.
    Script,
    /// A worker or the coordinator stated the reason.
    Explicit,
    /// A process exited or a node was lost.
    Exit,
    /// Heartbeats stopped.
    Silence,
    /// An error or exit of a worker that had already reported a broken collective.
    Consequence,
    /// A broken collective or session, which must have another cause.
    Symptom,
}

/// How long to wait for a better cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GracePeriods {
    /// After an exit or missed heartbeats. The worker's own error may still arrive on another
    /// connection.
    pub settle_ms: u64,
    /// When only symptoms or consequences are known.
    pub symptom_ms: u64,
}

/// All problems reported for one job, with their arrival times.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Evidence {
    causes: KeyedQueue<RankedCause>,
}

#[derive(Clone, Debug, PartialEq)]
struct RankedCause {
    cause: Cause,
    rank: CauseRank,
    at: MonotonicTime,
}

/// The kind of a [`Cause`], with its worker or node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CauseKey {
    CoordinatorDecision,
    Unusable(WorkerId),
    Failed(WorkerId),
    Script(WorkerId),
    Ended(WorkerId),
    NodeLost(NodeId),
    Silent(WorkerId),
    Broken(WorkerId),
    Detached(WorkerId),
}

impl Keyed for RankedCause {
    type Key = CauseKey;

    fn key(&self) -> CauseKey {
        match &self.cause {
            Cause::CoordinatorDecision(_) => CauseKey::CoordinatorDecision,
            Cause::NodeLost { node, .. } => CauseKey::NodeLost(node.clone()),
            Cause::Unusable { worker, .. } => CauseKey::Unusable(*worker),
            Cause::Failed { worker, .. } => CauseKey::Failed(*worker),
            Cause::Script { worker, .. } => CauseKey::Script(*worker),
            Cause::Ended { worker, .. } => CauseKey::Ended(*worker),
            Cause::Silent { worker, .. } => CauseKey::Silent(*worker),
            Cause::Broken { worker, .. } => CauseKey::Broken(*worker),
            Cause::Detached { worker, .. } => CauseKey::Detached(*worker),
        }
    }
}

impl Evidence {
    /// Adds a cause unless one of the same kind exists for the same worker or node. Returns whether
    /// it was added.
    pub fn record(&mut self, cause: Cause, now: MonotonicTime) -> bool {
        let (rank, at) = (self.rank(&cause), now);
        let ranked = RankedCause { cause, rank, at };
        let is_duplicate = self.causes.get(&ranked.key()).is_some();
        let is_new = !is_duplicate && self.causes.len() < MAX_EVIDENCE;
        if is_new {
            self.causes.push(ranked);
        }
        is_new
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.causes.is_empty()
    }

    /// Drops the reports that `worker` was detached or silent.
    pub fn on_reconnected(&mut self, worker: WorkerId) {
        self.causes.remove(&CauseKey::Detached(worker));
        self.causes.remove(&CauseKey::Silent(worker));
    }

    /// Keeps only the coordinator's decisions and the script's faults. Call it once the job can
    /// survive the loss of workers.
    pub fn clear_worker_causes(&mut self) {
        let is_decided =
            |cause: &Cause| matches!(cause, Cause::CoordinatorDecision(_) | Cause::Script { .. });
        let decided = self.causes.iter().filter(|entry| is_decided(&entry.cause));
        self.causes = decided.cloned().collect();
    }

    /// The reason for the failure, once it is explicit or the grace period has expired.
    #[must_use]
    pub fn verdict(
        &self,
        job: &Job,
        grace: GracePeriods,
        now: MonotonicTime,
    ) -> Option<Diagnostic> {
        let (rank, best) = self.best()?;
        // The grace period starts with the first report of `lowest_rank` or better.
        let (lowest_rank, needed_ms) = match rank {
            CauseRank::Script | CauseRank::Explicit => return Some(best.diagnostic(job)),
            CauseRank::Exit | CauseRank::Silence => (CauseRank::Silence, grace.settle_ms),
            CauseRank::Consequence | CauseRank::Symptom => (CauseRank::Symptom, grace.symptom_ms),
        };
        let counted = self.causes.iter().filter(|entry| entry.rank <= lowest_rank);
        let waited_ms = now.ms_since(counted.map(|entry| entry.at).min()?);
        if waited_ms < needed_ms {
            return None;
        }
        let mut failure = best.diagnostic(job);
        if rank == CauseRank::Symptom {
            let waited = Seconds { ms: waited_ms };
            failure.headline +=
                &format!("; no worker exit or failure was reported within {waited}");
        }
        Some(failure)
    }

    /// The workers that failed to start, according to the best cause. Empty if no worker is at
    /// fault.
    #[must_use]
    pub fn culprits(&self, job: &Job) -> Vec<WorkerId> {
        match self.best().map(|(_, best)| best) {
            Some(Cause::NodeLost { node, .. }) => {
                let workers = job.current_workers();
                let on_node = workers.filter(|(_, assigned)| assigned.node == *node);
                on_node.map(|(id, _)| *id).collect()
            }
            Some(
                Cause::Unusable { worker, .. }
                | Cause::Failed { worker, .. }
                | Cause::Ended { worker, .. }
                | Cause::Silent { worker, .. },
            ) => vec![*worker],
            Some(Cause::Broken { .. } | Cause::Detached { .. }) => {
                self.top_suspect().into_iter().collect()
            }
            Some(Cause::CoordinatorDecision(_) | Cause::Script { .. }) | None => Vec::new(),
        }
    }

    /// The worker most often reported as unreachable. The highest id wins a tie.
    fn top_suspect(&self) -> Option<WorkerId> {
        let mut suspicion = Suspicion::default();
        for RankedCause { cause, .. } in self.causes.iter() {
            if let Cause::Broken { unreachable, .. } = cause {
                suspicion.record_failure(unreachable.iter().copied());
            }
        }
        // The predicate makes every worker eligible.
        let (worker, _) = suspicion.top_suspect(|_| true)?;
        Some(worker)
    }

    /// The status message to show while there is no verdict.
    #[must_use]
    pub fn describe_wait(&self, job: &Job) -> Option<Diagnostic> {
        let (_, best) = self.best()?;
        let headline = format!("diagnosing a failure: {}", best.diagnostic(job).summary());
        Some(Diagnostic::new(Severity::Note, Code::RECOVERING, headline))
    }

    /// The cause that explains the failure best. Among equal ranks, a connection that a neighbour
    /// closed comes last, and the earliest wins a tie.
    fn best(&self) -> Option<(CauseRank, &Cause)> {
        let causes = self.causes.iter();
        let best =
            causes.min_by_key(|entry| (entry.rank, entry.cause.is_peer_closed(), entry.at))?;
        Some((best.rank, &best.cause))
    }

    /// The rank of a cause that arrives after all recorded ones.
    fn rank(&self, cause: &Cause) -> CauseRank {
        // A worker that fails after it reported a broken collective is probably only a victim.
        let demote_after_break = |subject: &WorkerId, base_rank: CauseRank| {
            if self.causes.get(&CauseKey::Broken(*subject)).is_some() {
                CauseRank::Consequence
            } else {
                base_rank
            }
        };
        match cause {
            Cause::Script { .. } => CauseRank::Script,
            Cause::CoordinatorDecision(_) | Cause::Unusable { .. } => CauseRank::Explicit,
            Cause::Failed { worker, .. } => demote_after_break(worker, CauseRank::Explicit),
            Cause::Ended { worker, .. } => demote_after_break(worker, CauseRank::Exit),
            Cause::NodeLost { .. } => CauseRank::Exit,
            Cause::Silent { .. } => CauseRank::Silence,
            Cause::Broken { .. } | Cause::Detached { .. } => CauseRank::Symptom,
        }
    }
}

impl Cause {
    fn is_peer_closed(&self) -> bool {
        matches!(self, Self::Broken { is_peer_closed, .. } if *is_peer_closed)
    }

    /// What the job fails with, if this is the root cause.
    #[must_use]
    pub fn diagnostic(&self, job: &Job) -> Diagnostic {
        let label = |id: &WorkerId| worker_label(job, *id);
        let log = |id| job.workers.get(id).map_or("", |worker| worker.log_path());
        match self {
            Self::CoordinatorDecision(failure) | Self::Unusable { failure, .. } => failure.clone(),
            Self::Script { worker, failure } => {
                with_log(reported(&format!("worker {worker}"), failure), log(worker))
            }
            Self::Failed { worker, failure } => {
                let subject = format!("{} failed", label(worker));
                with_log(reported(&subject, failure), log(worker))
            }
            Self::Ended {
                worker,
                exit_report,
            } => exit_failure(job, *worker, exit_report),
            Self::NodeLost { node, reason } => {
                let on_node = job
                    .current_workers()
                    .filter(|(_, worker)| worker.node == *node);
                let workers = format_workers(&Vec::from_iter(on_node.map(|(id, _)| *id)));
                let headline = format!("node {node}, which ran {workers} of this job, was lost");
                Diagnostic::error(Code::NODE_LOST, headline).cause(reason)
            }
            Self::Silent { worker, silent_ms } => {
                let silent = Seconds { ms: *silent_ms };
                let headline = format!("no heartbeat from {} for {silent}", label(worker));
                with_log(Diagnostic::error(Code::NODE_LOST, headline), log(worker))
            }
            Self::Broken { worker, reason, .. } => {
                let worker = label(worker);
                let headline = format!("{worker} lost contact with the other workers: {reason}");
                Diagnostic::error(Code::GROUP_BROKEN, headline)
            }
            Self::Detached { worker, reason } => {
                let headline = format!("{} disconnected: {reason}", label(worker));
                Diagnostic::error(Code::NODE_LOST, headline)
            }
        }
    }
}

/// A worker's own diagnostic, with `subject` before its headline.
fn reported(subject: &str, failure: &Diagnostic) -> Diagnostic {
    let mut failure = failure.clone().with_severity(Severity::Error);
    failure.headline = format!("{subject}: {}", failure.headline);
    if failure.code == Code::OTHER {
        failure.code = Code::WORKER_FAILED;
    }
    failure
}

fn exit_failure(job: &Job, worker: WorkerId, exit_report: &ExitReport) -> Diagnostic {
    let (label, description) = (worker_label(job, worker), &exit_report.description);
    // Of a process that never started, the description says what happened instead.
    let mut text = match exit_report.pid == 0 {
        true => format!("{label} {description}"),
        false => format!("{label} ended: {description}"),
    };
    if exit_report.clean {
        text += ", before the job was done";
    }
    if let Some(progress) = &job.progress {
        text += &format!(", soon after step {}", progress.position.step);
    }
    let hints = memory_hints(job, exit_report.cause());
    let failure = from_text(code_of_exit(exit_report), &text).hints(hints);
    with_last_lines(with_log(failure, &exit_report.log_path), exit_report)
}

fn worker_label(job: &Job, worker: WorkerId) -> String {
    match job.workers.get(&worker) {
        Some(assigned) => format!("worker {worker} on node {}", assigned.node),
        None => format!("worker {worker}"),
    }
}
