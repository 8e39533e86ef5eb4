//! The sessions of a job's workers: admission, sending directives, and handling disconnects,
//! timeouts and exits.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::WorkerRef;
use convoy_state_machine::actions::{WorkerAction, pending_actions};
use convoy_state_machine::cause::Cause;
use convoy_state_machine::job::ExitReport;
use convoy_state_machine::time::Seconds;
use convoy_state_machine::{Cluster, Rejection};

use super::{JobContext, LiveJob};
use crate::leader::sessions::Peer;
use crate::leader::{DetachReason, LeaderError, WorkerDirective};

impl LiveJob {
    /// A worker opened a session, possibly replacing an older one.
    pub(in crate::leader) fn on_attached(&mut self, cx: &mut JobContext<'_>, worker: &WorkerRef) {
        self.ending.clear_write_errors(worker);
        // The empty reason ends any wait for data that the previous session reported.
        self.data_waits.record(cx, worker, String::new());
        self.evidence.on_reconnected(worker.worker);
        self.drop_attempts_involving(worker);
        cx.request_round();
    }

    /// Drops the attempts to form a group that involve the worker. Call when its session ends or is
    /// replaced, because directives sent in that session may have been lost.
    fn drop_attempts_involving(&mut self, worker: &WorkerRef) {
        self.attempts.drop_current_involving(worker);
        self.switch.drop_plan_involving(worker);
    }

    pub(in crate::leader) fn on_detached(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        cause: &DetachReason,
    ) {
        match cause {
            DetachReason::Closed(reason) => self.on_session_lost(cx, worker, reason.clone()),
            // The leader closed the connection on purpose and the worker will reconnect, so this is
            // no fault.
            DetachReason::Rotation if cx.job.is_live(worker) => {
                self.drop_attempts_involving(worker);
                cx.request_round();
            }
            // The worker is not live, so the reason is never used.
            DetachReason::Rotation => self.on_session_lost(cx, worker, String::new()),
            DetachReason::Invalid(reason) => {
                let reason = format!("it sent an invalid report: {reason}");
                if cx.survives_worker_loss() {
                    return cx.evict(worker, reason);
                }
                let worker = worker.worker;
                let failure = Diagnostic::error(Code::WORKER_FAILED, reason);
                self.record_fault(cx, Cause::Failed { worker, failure });
            }
        }
    }

    /// Handles the end of a worker's session. The worker may reconnect; until then its heartbeat
    /// timeout keeps running.
    fn on_session_lost(&mut self, cx: &mut JobContext<'_>, worker: &WorkerRef, reason: String) {
        self.drop_attempts_involving(worker);
        cx.request_round();
        if !cx.job.is_live(worker) {
            let peer = Peer::Worker(worker.clone());
            cx.sessions.stop_monitoring(&peer);
        } else if cx.survives_worker_loss() {
            tracing::info!(%worker, reason, "a worker's session ended");
        } else {
            let worker = worker.worker;
            self.record_fault(cx, Cause::Detached { worker, reason });
        }
    }

    /// A worker has sent nothing for `silent_ms`.
    pub(in crate::leader) fn on_timeout(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        silent_ms: u64,
    ) {
        if !cx.job.is_live(worker) {
            return;
        }
        if cx.survives_worker_loss() {
            self.progress.record_now(cx);
            let silence = Seconds { ms: silent_ms };
            return cx.evict(worker, format!("no heartbeat for {silence}"));
        }
        let worker = worker.worker;
        self.record_fault(cx, Cause::Silent { worker, silent_ms });
    }

    /// Proposes an exited worker's last results and progress, which would be rejected once its exit
    /// is committed. Adds the error that it reported to `exit_report`.
    pub(in crate::leader) fn on_exited(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        exit_report: &mut ExitReport,
    ) {
        self.exit_errors.add_to(worker, exit_report);
        self.results.flush_worker(cx, worker);
        self.progress.record_now(cx);
    }

    /// Sends a directive. A worker that isn't reading its directives loses its session.
    pub(in crate::leader) fn send(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        directive: WorkerDirective,
    ) {
        if let Err(error) = cx.sessions.send_to_worker(worker, directive) {
            self.on_session_lost(cx, worker, error.to_string());
        }
    }

    /// Sends the directives that the state calls for, each once per session.
    pub(in crate::leader) fn send_pending(&mut self, cx: &mut JobContext<'_>, worker: &WorkerRef) {
        let pending = pending_actions(cx.cluster, worker);
        let Some(session) = cx.sessions.worker_mut(worker) else {
            return;
        };
        let (sent, unsent): (Vec<WorkerAction>, Vec<WorkerAction>) = pending
            .into_iter()
            .partition(|pending| session.sent_actions.contains(pending));
        // `sent_actions` becomes exactly the pending actions, which drops the completed ones.
        session.sent_actions = sent;
        session.sent_actions.extend(unsent.iter().cloned());
        for pending in unsent {
            tracing::info!(%worker, owed = ?pending, "tells");
            self.send(cx, worker, directive(worker, pending));
        }
    }
}

fn directive(worker: &WorkerRef, pending: WorkerAction) -> WorkerDirective {
    let job = worker.job.clone();
    match pending {
        WorkerAction::Go {
            attempt,
            generation,
        } => WorkerDirective::Go {
            attempt,
            generation,
        },
        WorkerAction::WriteManifest(checkpoint) => {
            WorkerDirective::WriteManifest { job, checkpoint }
        }
        WorkerAction::DeleteCheckpoint(checkpoint) => {
            WorkerDirective::DeleteCheckpoint { job, checkpoint }
        }
        WorkerAction::Finish { reason } => WorkerDirective::Finish { reason },
    }
}

/// Checks that this incarnation of the worker is the current one and hasn't ended.
pub(in crate::leader) fn check_incarnation(
    cluster: &Cluster,
    worker: &WorkerRef,
) -> Result<(), LeaderError> {
    if worker.incarnation > cluster.newest_incarnation() {
        // A later leader placed this worker, and this coordinator is stalled or partitioned.
        let reason = format!("this coordinator does not know {worker} yet");
        return Err(LeaderError::RetryLater(reason));
    }
    let lookup = cluster.current_worker(worker);
    let (_, assigned) = lookup.map_err(LeaderError::State)?;
    if let Some(description) = assigned.exit_reason() {
        let (worker, description) = (worker.clone(), description.to_owned());
        return Err(LeaderError::State(Rejection::WorkerHasEnded {
            worker,
            description,
        }));
    }
    Ok(())
}
