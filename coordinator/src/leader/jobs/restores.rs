//! Handles a checkpoint that workers can't read, and the loss of all checkpoints.
//!
//! A rollback deletes all later checkpoints, including intact copies on other nodes. So the
//! unreadable copies are first verified, and replaced if they are corrupt.
//!
//! **Invariant:** an unreadable checkpoint never restarts a job from its first step unless a user
//! requests that.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Attempt, StepIndex, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::command::{CopyLoss, Resize};
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::Rollback;
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::scheduler::is_state_unreachable;

use super::{JobContext, LiveJob};

/// A failed restore for which the checkpoint's copies are being verified. It is kept until a copy
/// is found to be lost, which explains the failure.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailedRestore {
    attempt: Attempt,
    step: StepIndex,
}

impl LiveJob {
    /// Handles a report that the checkpoint of `step` could not be read, with the first action
    /// below that applies:
    /// 1. If it is in a shared folder that no agent verifies yet, starts tracking it and retries.
    /// 2. If its copies haven't been verified since the failure, verifies them and retries.
    /// 3. Rolls back to an older checkpoint.
    /// 4. If there is none, waits for the folder to return or fails the job.
    pub(super) fn on_restore_failed(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        attempt: Attempt,
        step: StepIndex,
        reason: &str,
    ) {
        let job = cx.job;
        // The attempt may already have been dropped: when the worker that was reading the
        // checkpoint left it, the other workers may have reported it as broken.
        let is_current = match self.attempts.current() {
            Some(forming) => forming.attempt() == attempt,
            None => attempt > job.newest_attempt(),
        };
        if !is_current {
            return tracing::info!(%worker, %attempt, reason, "a worker could not read a checkpoint that is no longer needed");
        }
        let failure = format!("{worker} could not read the checkpoint of step {step} ({reason})");
        tracing::warn!(job = %job.id, "{failure}");
        // Here and below, ending the attempt is the retry: a later round starts a new one.
        let Some(checkpoint) = job
            .checkpoints
            .iter()
            .find(|retained| retained.key.step == step)
        else {
            return self.attempts.end();
        };
        let has_holders = !checkpoint.holders.is_empty();
        if !cx.is_single_run && !has_holders && track_shared(cx, worker) {
            return self.attempts.end();
        }
        // An earlier attempt failed on the same checkpoint, which triggered a verification.
        let is_verified = self
            .failed_restore
            .is_some_and(|previous| previous.step == step && previous.attempt < attempt);
        if !cx.is_single_run && has_holders && (!is_verified || is_state_unreachable(job)) {
            self.failed_restore = Some(FailedRestore { attempt, step });
            let nodes = Vec::from_iter(checkpoint.holders.iter().map(|holder| holder.node.clone()));
            cx.copies.inventory.mark_suspect(&job.id, &nodes);
            cx.copies.inventory.verify_again(&nodes);
            return self.attempts.end();
        }
        let older = job
            .checkpoints
            .iter()
            .rfind(|retained| retained.manifest_written && retained.key.step < step);
        let older = older.map(|retained| retained.key.step);
        let fallback = match older {
            Some(older) => format!("the checkpoint of step {older}"),
            None if step > StepIndex(0) => {
                return self.on_last_checkpoint_unreadable(cx, worker, checkpoint, failure);
            }
            None => "step 0, because there is no older checkpoint".to_owned(),
        };
        let reason = format!("{failure}; rolling back to {fallback}");
        self.propose_rollback(
            cx,
            attempt,
            Rollback {
                checkpoint: older,
                reason,
            },
        );
    }

    /// Makes the job wait for its shared folder to return, or fails it if waiting wouldn't help.
    fn on_last_checkpoint_unreadable(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        checkpoint: &Checkpoint,
        reason: String,
    ) {
        self.attempts.end();
        let (job, (generation, step)) = (cx.job.id.clone(), checkpoint.id());
        // A checkpoint without holders is in a shared folder. Recording it as lost makes the job
        // wait for the folder.
        if checkpoint.holders.is_empty() && !cx.is_single_run {
            if let Some(node) = cx.locate(worker).map(|reader| reader.node) {
                cx.propose_decision(Command::CopyLost(CopyLoss {
                    job,
                    generation,
                    step,
                    node,
                    reason,
                }));
            }
            return;
        }
        let restart_hint = match cx.is_single_run {
            true => "the same command without --resume or --resume-or-start".to_owned(),
            false => format!("`convoy resume {job} --from-start`"),
        };
        let headline = format!("{reason}. There is no older checkpoint");
        let failure = Diagnostic::error(Code::INVALID_CHECKPOINT, headline)
            .hint("restore this checkpoint's files and resume the job")
            .hint(format!("or start over with {restart_hint}"));
        self.record_fault(cx, Cause::CoordinatorDecision(failure));
    }

    /// Call when the loss of a copy is committed.
    pub(in crate::leader) fn on_copy_lost(&mut self) {
        self.failed_restore = None;
    }

    /// Whether the next attempt must wait for agents to verify their copies.
    pub(super) fn awaits_verification(&self, cx: &JobContext<'_>) -> bool {
        self.failed_restore.is_some()
            && cx.job.busy_nodes().into_iter().any(|node| {
                !cx.copies.inventory.is_verified(node, cx.sessions)
                    || cx.proposals.has_copy_loss(node)
            })
    }
}

/// Records the reader's node as having a copy of each checkpoint in the shared folder, so that its
/// agent verifies them. Returns false if the agent can't verify copies. Without this tracking, an
/// outage of the folder would make the job roll back through one checkpoint after another.
fn track_shared(cx: &mut JobContext<'_>, reader: &WorkerRef) -> bool {
    let agent = cx.locate(reader).and_then(|reader| {
        let agent = cx.sessions.agent(&reader.node)?;
        let can_verify = !agent.offer.copies_address.is_empty();
        can_verify.then(|| agent.agent_ref(&reader.node))
    });
    let (job, Some(agent)) = (cx.job, agent) else {
        return false;
    };
    let shared = job
        .checkpoints
        .iter()
        .filter(|retained| retained.manifest_written && retained.holders.is_empty());
    for retained in shared {
        cx.propose_decision(Command::CopyKept {
            agent: agent.clone(),
            job: job.id.clone(),
            generation: retained.key.generation,
            step: retained.key.step,
            folder: retained.key.folder.clone(),
            is_shared: true,
        });
    }
    true
}

/// Releases all slots of a job whose training state is lost, since it can only wait.
pub(super) fn release_slots(job: &Job) -> Option<Command> {
    (job.has_lost_state() && !job.is_suspended()).then(|| Command::ResizeJob {
        job: job.id.clone(),
        resize: Resize::Shrink {
            workers: job.current_workers().map(|(id, _)| *id).collect(),
            reason: "its checkpoints were lost".to_owned(),
        },
    })
}
