//! The sessions of a job's workers: who may have one, what they are told, and what follows when they end.

use convoy_common::ids::WorkerRef;
use convoy_proto::PROTOCOL_VERSION;
use convoy_state_machine::actions::{WorkerAction, pending_actions};
use convoy_state_machine::cause::Cause;
use convoy_state_machine::text::TextField;
use convoy_state_machine::time::Seconds;
use convoy_state_machine::{Cluster, Rejection};

use super::{Context, LiveJob};
use crate::leader::sessions::Peer;
use crate::leader::{Detached, Refused, WorkerDirective, WorkerHello};

impl LiveJob {
    /// Whether a worker of this job may have a session. It may be of any build: its canary will tell whether it computes the same bits.
    pub(in crate::leader) fn admits(
        &mut self,
        cx: &mut Context<'_>,
        hello: &WorkerHello,
    ) -> Result<(), Refused> {
        TextField::Build
            .check(&hello.build)
            .map_err(Refused::State)?;
        let fits = check_protocol(hello);
        if let Err(refused) = &fits {
            // The worker will end without having said why; this is the reason.
            let cause = Cause::Unusable {
                worker: hello.worker.worker,
                reason: refused.to_string(),
            };
            self.note(cx, cause);
        }
        fits
    }

    /// A worker has a session, perhaps in the place of an older one.
    pub(in crate::leader) fn attached(&mut self, cx: &mut Context<'_>, worker: &WorkerRef) {
        self.ending.forget_unwritten(worker);
        self.evidence.on_reconnected(worker.worker);
        self.drop_attempts_of(worker);
        cx.changed();
    }

    /// What a worker was told in a session that ended may be lost: begin anew.
    fn drop_attempts_of(&mut self, worker: &WorkerRef) {
        self.attempts.drop_current_of(worker);
        self.switch.drop_plan_of(worker);
    }

    pub(in crate::leader) fn detached(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        why: &Detached,
    ) {
        match why {
            Detached::Ended(reason) => self.session_lost(cx, worker, reason.clone()),
            Detached::Invalid(reason) => {
                let reason = format!("it sent a report that can't be understood: {reason}");
                if cx.outlives_workers() {
                    return cx.evict(worker, reason);
                }
                let worker = worker.worker;
                self.note(cx, Cause::Failed { worker, reason });
            }
        }
    }

    /// The worker may come back; until then its silence is counted.
    fn session_lost(&mut self, cx: &mut Context<'_>, worker: &WorkerRef, reason: String) {
        self.drop_attempts_of(worker);
        cx.changed();
        if !cx.job.is_live(worker) {
            let peer = Peer::Worker(worker.clone());
            cx.sessions.expect_no_more(&peer);
        } else if cx.outlives_workers() {
            tracing::info!(%worker, reason, "a worker's session ended");
        } else {
            let worker = worker.worker;
            self.note(cx, Cause::Detached { worker, reason });
        }
    }

    /// Nothing was heard of a worker for so long.
    pub(in crate::leader) fn silent(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        silent_ms: u64,
    ) {
        if !cx.job.is_live(worker) {
            return;
        }
        if cx.outlives_workers() {
            self.progress.record_now(cx);
            let silent = Seconds { ms: silent_ms };
            return cx.evict(worker, format!("no heartbeat for {silent}"));
        }
        let worker = worker.worker;
        self.note(cx, Cause::Silent { worker, silent_ms });
    }

    /// The end of a worker's process was reported. What it said before counts no longer once that is recorded.
    pub(in crate::leader) fn exited(&mut self, cx: &mut Context<'_>, worker: &WorkerRef) {
        self.results.propose_last(cx, worker);
        self.progress.record_now(cx);
    }

    /// Tells a worker something; one that does not read is dropped.
    pub(super) fn tell(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        directive: WorkerDirective,
    ) {
        if let Err(refused) = cx.sessions.tell(worker, directive) {
            self.session_lost(cx, worker, refused.to_string());
        }
    }

    /// Tells a worker what the state owes it, once per session.
    pub(in crate::leader) fn tell_owed(&mut self, cx: &mut Context<'_>, worker: &WorkerRef) {
        let owed = pending_actions(cx.cluster, worker);
        let Some(session) = cx.sessions.worker_mut(worker) else {
            return;
        };
        let (told, new): (Vec<WorkerAction>, Vec<WorkerAction>) = owed
            .into_iter()
            .partition(|owed| session.told.contains(owed));
        session.told = told;
        session.told.extend(new.iter().cloned());
        for owed in new {
            tracing::info!(%worker, ?owed, "tells");
            self.tell(cx, worker, directive(worker, owed));
        }
    }
}

fn directive(worker: &WorkerRef, owed: WorkerAction) -> WorkerDirective {
    let job = worker.job.clone();
    match owed {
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

/// Whether this life of a worker is one that may work.
pub(in crate::leader) fn check_life(cluster: &Cluster, worker: &WorkerRef) -> Result<(), Refused> {
    if worker.incarnation > cluster.newest_incarnation() {
        // Its place was given out under a later leader, of whom this one has not heard yet: it stood still, or is cut off.
        let why = format!("this coordinator does not know {worker} yet");
        return Err(Refused::NotNow(why));
    }
    let known = cluster.current_worker(worker);
    let (_, assigned) = known.map_err(Refused::State)?;
    if let Some(how) = assigned.exit_reason() {
        let (worker, how) = (worker.clone(), how.to_owned());
        return Err(Refused::State(Rejection::WorkerHasEnded {
            worker,
            description: how,
        }));
    }
    Ok(())
}

fn check_protocol(hello: &WorkerHello) -> Result<(), Refused> {
    let (theirs, ours) = (hello.protocol_version, PROTOCOL_VERSION);
    if theirs == ours {
        return Ok(());
    }
    let (peer, build) = (hello.worker.to_string(), hello.build.clone());
    Err(Refused::Protocol {
        peer,
        build,
        theirs,
        ours,
    })
}
