//! Keeps a worker responsive while it waits for streamed data, since the *store* (the remote
//! storage that holds the dataset) may be slow or down for any length of time.
//!
//! A pause, or any other switch to a new group of workers, normally happens after a step. If the
//! store stalls that step or an evaluation, the waiting worker aborts the group, which *postpones*
//! the task to the next group. That group waits for the store *before* its first step or
//! evaluation, at a point where it can still switch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use convoy_common::ids::Phase;
use convoy_data::Files;
use convoy_data::stream::WaitCheck;
use convoy_membership::{Agenda, Successor, WorkerTask};

use super::group::JoinedGroup;
use super::liveness::Liveness;
use super::load::LoadedJob;
use super::next_group::GroupBuilder;

/// How long a wait for the store may delay a switch. This outlasts a few failed requests, and is
/// well within the grace period of a shutdown.
const MAX_SWITCH_DELAY: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct DataWaits {
    /// The callback that data pipelines run while they wait. Owned here, since they hold it weakly.
    check: Option<Arc<WaitCheck>>,
    /// Whether the current task may be left to the next group.
    can_postpone: Arc<AtomicBool>,
}

impl DataWaits {
    /// Tells the wait callback whether `task` may be postponed. Call before each task.
    pub(super) fn allow_postponing(&self, task: WorkerTask, loaded: &LoadedJob, agenda: &Agenda) {
        let reads_data = matches!(task, WorkerTask::Step { .. } | WorkerTask::Evaluate { .. });
        let can_postpone = reads_data && can_postpone(loaded, agenda);
        self.can_postpone.store(can_postpone, Ordering::Relaxed);
    }

    /// Installs the callback that runs during waits for data. It records waits for the store, and
    /// ends a wait if `group` fails or a switch has been delayed for too long.
    pub(super) fn watch(
        &mut self,
        group: &JoinedGroup,
        files: &Files,
        liveness: Arc<Liveness>,
        builder: Arc<GroupBuilder>,
    ) {
        let watched = files.clone();
        let ring = Arc::downgrade(&group.ring);
        let can_postpone = Arc::clone(&self.can_postpone);
        // `store_wait` is how long the read has waited for the store, or `None` if it waits for
        // something else. Returning an error ends the wait.
        let check = move |store_wait: Option<Duration>| {
            if store_wait.is_some() {
                liveness.record_store_wait();
            }
            // The group may be gone: after a mismatch, a worker leaves it and then recomputes the
            // disputed data shard.
            let Some(ring) = ring.upgrade() else {
                return Ok(());
            };
            // A nonzero armed generation means that a switch to the next group is pending.
            if store_wait > Some(MAX_SWITCH_DELAY)
                && watched.is_store_stalled()
                && builder.armed_generation().0 > 0
                && can_postpone.load(Ordering::Relaxed)
            {
                return Err(
                    "stopped waiting for data because the job's workers are changing".to_owned(),
                );
            }
            ring.check().map_err(|error| error.to_string())
        };
        let check = self.check.insert(Arc::new(check));
        files.set_wait_check(check);
    }
}

/// Returns the agenda's next task. With streamed data, it inserts a checkpoint before an
/// evaluation that may stop the job early, because such an evaluation can't be postponed.
pub(super) fn next_task(
    loaded: &LoadedJob,
    agenda: &Agenda,
    successor: Option<Successor>,
) -> WorkerTask {
    let task = agenda.next_task(successor);
    let may_need_checkpoint = matches!(task, WorkerTask::Step { .. }) && loaded.files.is_streamed();
    if !may_need_checkpoint {
        return task;
    }
    let best = loaded.engine.state_counts().best;
    let due = agenda.checkpoint_before_early_stop(best);
    due.map_or(task, WorkerTask::Save)
}

/// Whether the group may leave the next step or evaluation to another. All members agree on it.
pub(super) fn can_postpone(loaded: &LoadedJob, agenda: &Agenda) -> bool {
    match agenda.position().phase {
        Phase::Train => true,
        Phase::Evaluate => {
            let best = loaded.engine.state_counts().best;
            !agenda.may_stop_early(best)
        }
        Phase::Finish => false,
    }
}
