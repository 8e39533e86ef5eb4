//! What follows when workers can't read a checkpoint, or none is left.
//!
//! Going back deletes all later checkpoints, also intact copies on other nodes. So the copies that
//! could not be read are verified first, and replaced if they are damaged.
//!
//! **Invariant:** an unreadable checkpoint never sends a job back to its first step unasked.

use convoy_common::ids::{Attempt, StepIndex, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::command::{CopyLoss, Resize};
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::Rollback;
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::scheduler::is_state_unreachable;
use convoy_state_machine::version::ClusterVersion;

use super::{Context, LiveJob};

/// A failure after which the copies were to be verified, and that no lost copy has explained since.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailedRestore {
    attempt: Attempt,
    step: StepIndex,
}

impl LiveJob {
    /// No worker of the attempt could read the checkpoint of `step`.
    pub(super) fn restore_failed(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        attempt: Attempt,
        step: StepIndex,
        reason: &str,
    ) {
        let job = cx.job;
        // Others may have said first that the attempt broke, as the reader left it.
        let is_current = match self.attempts.current() {
            Some(forming) => forming.attempt() == attempt,
            None => attempt > job.newest_attempt(),
        };
        if !is_current {
            return tracing::info!(%worker, %attempt, reason, "a checkpoint that is not needed any more could not be read");
        }
        let failure = format!("{worker} could not read the checkpoint of step {step} ({reason})");
        tracing::warn!(job = %job.id, "{failure}");
        let Some(checkpoint) = job.checkpoints.iter().find(|kept| kept.key.step == step) else {
            return self.attempts.end();
        };
        let is_durable = cx.cluster.version() >= ClusterVersion::DURABLE;
        if is_durable && !cx.is_run && checkpoint.holders.is_empty() && track_shared(cx, worker) {
            return self.attempts.end();
        }
        let is_verified = self
            .failed_restore
            .is_some_and(|first| first.step == step && first.attempt < attempt);
        if is_durable
            && !cx.is_run
            && !checkpoint.holders.is_empty()
            && (!is_verified || is_state_unreachable(job))
        {
            self.failed_restore = Some(FailedRestore { attempt, step });
            let nodes = Vec::from_iter(checkpoint.holders.iter().map(|holder| holder.node.clone()));
            cx.copies.inventory.suspect(&job.id, &nodes);
            cx.copies.inventory.verify_again(&nodes);
            return self.attempts.end();
        }
        let older = job
            .checkpoints
            .iter()
            .rfind(|kept| kept.manifest_written && kept.key.step < step);
        let older = older.map(|kept| kept.key.step);
        let instead = match older {
            Some(older) => format!("the checkpoint of step {older}"),
            None if is_durable && step > StepIndex(0) => {
                return self.last_checkpoint_failed(cx, worker, checkpoint, failure);
            }
            None => "the job's beginning, as there is no older one".to_owned(),
        };
        let reason = format!("{failure}: goes back to {instead}");
        self.go_back(
            cx,
            attempt,
            Rollback {
                checkpoint: older,
                reason,
            },
        );
    }

    /// The job waits for a shared folder to return. It fails where waiting would not help.
    fn last_checkpoint_failed(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        checkpoint: &Checkpoint,
        reason: String,
    ) {
        self.attempts.end();
        let (job, (generation, step)) = (cx.job.id.clone(), checkpoint.id());
        if checkpoint.holders.is_empty() && !cx.is_run {
            if let Some(node) = cx.named(worker).map(|reader| reader.node) {
                cx.decide(Command::CopyLost(CopyLoss {
                    job,
                    generation,
                    step,
                    node,
                    reason,
                }));
            }
            return;
        }
        let restart = match cx.is_run {
            true => "the same command without --resume or --resume-or-start".to_owned(),
            false => format!("`convoy resume {job} --from-start`"),
        };
        let text = format!(
            "{reason}, and there is no older one: restore its files and resume the job, or start again with {restart}"
        );
        self.note(cx, Cause::CoordinatorDecision(text));
    }

    /// The loss of a copy is in the state.
    pub(in crate::leader) fn copy_lost(&mut self) {
        self.failed_restore = None;
    }

    /// Whether the next attempt has to wait for what agents find.
    pub(super) fn awaits_verification(&self, cx: &Context<'_>) -> bool {
        self.failed_restore.is_some()
            && cx.job.busy_nodes().into_iter().any(|node| {
                !cx.copies.inventory.is_verified(node, cx.sessions)
                    || cx.proposals.has_copy_loss(node)
            })
    }
}

/// Makes the reader's node a holder of the checkpoints in the shared folder, if its agent can verify
/// them. Otherwise an outage of that folder would cost one checkpoint after the other.
fn track_shared(cx: &mut Context<'_>, reader: &WorkerRef) -> bool {
    let agent = cx.named(reader).and_then(|reader| {
        let agent = cx.sessions.agent(&reader.node)?;
        let is_able = agent.verifies_copies && !agent.offer.copies_address.is_empty();
        is_able.then(|| agent.agent_ref(&reader.node))
    });
    let (job, Some(agent)) = (cx.job, agent) else {
        return false;
    };
    let shared = job
        .checkpoints
        .iter()
        .filter(|kept| kept.manifest_written && kept.holders.is_empty());
    for kept in shared {
        cx.decide(Command::CopyKept {
            agent: agent.clone(),
            job: job.id.clone(),
            generation: kept.key.generation,
            step: kept.key.step,
            folder: kept.key.folder.clone(),
            is_shared: true,
        });
    }
    true
}

/// A job whose state is lost waits without slots.
pub(super) fn release_slots(job: &Job) -> Option<Command> {
    (job.has_lost_state() && !job.is_suspended()).then(|| Command::ResizeJob {
        job: job.id.clone(),
        resize: Resize::Shrink {
            workers: job.current_workers().map(|(id, _)| *id).collect(),
            reason: "its checkpoints were lost".to_owned(),
        },
    })
}
