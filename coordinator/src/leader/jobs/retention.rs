//! Decides which of a job's checkpoints may be deleted.

use convoy_state_machine::Command;
use convoy_state_machine::backups::{COPIES, healthy_holders};
use convoy_state_machine::retention::expired_checkpoints;

use super::JobContext;

/// Returns the command that releases a checkpoint for deletion, if there is one that is neither in
/// use nor kept by the spec's retention rule.
pub(super) fn release_checkpoint(cx: &JobContext<'_>) -> Option<Command> {
    if !cx.survives_worker_loss() {
        return None;
    }
    let job = cx.job;
    let newest = job.newest_generation()?;
    // Keep the restored checkpoint until a generation has started: its members may be reading it.
    let restored = job.last_rollback().map(|point| point.start);
    let is_starting = newest.restored.is_some() || !newest.started;
    let restored = restored.filter(|_| is_starting);
    let retention = job.spec.retention()?;
    // Keep the newest checkpoint that passed the checks for silent corruption, while the job may
    // have to roll back to it.
    let verified = job.restorable_checkpoint(job.verified);
    let verified = verified.filter(|_| job.final_checkpoint().is_none());
    let in_use = restored
        .into_iter()
        .chain(verified.map(|candidate| candidate.key.step));
    let in_use = in_use.chain(cx.copies.steps_being_copied(job));
    // Keep the newest fully replicated one, or losing a node while a newer one is being copied
    // could lose them all. A checkpoint without holders is in a shared folder and needs no copies.
    let replicated = job.checkpoints.iter().rfind(|checkpoint| {
        checkpoint.manifest_written
            && (checkpoint.holders.is_empty()
                || healthy_holders(cx.cluster, job, checkpoint).count() >= COPIES)
    });
    // Once the final checkpoint exists, that one is needed only while a copy is under way.
    let replicated =
        replicated.filter(|_| job.final_checkpoint().is_none() || cx.copies.is_busy(&job.id));
    let in_use = in_use.chain(replicated.map(|checkpoint| checkpoint.key.step));
    let expired = expired_checkpoints(&job.checkpoints, &job.evaluations, retention, in_use);
    expired.first().map(|key| Command::ReleaseCheckpoint {
        job: job.id.clone(),
        step: key.step,
    })
}
