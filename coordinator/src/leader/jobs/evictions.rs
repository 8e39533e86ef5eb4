//! Evicts workers that still respond to the leader, but keep the job from forming its next
//! generation (the set of workers that will train together). An evicted worker is stopped and
//! replaced.

use convoy_state_machine::Command;
use convoy_state_machine::job::Job;
use convoy_state_machine::scheduler::worker_to_relocate;

use super::JobContext;

/// After this many consecutive failed attempts with all workers alive, the most suspected one is
/// evicted.
const MAX_FAILED_ATTEMPTS: u32 = 3;

/// If no worker's node has the job's newest checkpoint and copying it there has failed, evicts one
/// worker so that it restarts on a node that has the checkpoint and tries to read it there.
pub(super) fn relocate_to_checkpoint(cx: &JobContext<'_>) -> Option<Command> {
    if !cx.copies.has_failed(cx.job, cx.now) {
        return None;
    }
    let worker = worker_to_relocate(cx.cluster, cx.job)?;
    let reason = "the newest checkpoint could not be copied to this worker's node; restarting the worker on a node that has the checkpoint";
    Some(Command::EvictWorker {
        worker,
        reason: reason.to_owned(),
    })
}

/// After repeated failed attempts, evicts the worker that the others most often couldn't reach.
pub(super) fn evict_suspect(job: &Job) -> Option<Command> {
    let suspicion = job.suspicion.as_ref()?;
    let failed = suspicion.failed;
    let live = |worker| job.worker_ref(worker).filter(|worker| job.is_live(worker));
    let (worker, count) = suspicion.top_suspect(|worker| live(worker).is_some())?;
    let worker = live(worker)?;
    let reason = format!(
        "other workers failed to connect to this worker {count} times in {failed} attempts to \
         form a process group"
    );
    (failed >= MAX_FAILED_ATTEMPTS).then_some(Command::EvictWorker { worker, reason })
}
