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

use convoy_common::goodput::Activity;
use convoy_common::ids::Phase;
use convoy_data::stream::WaitCheck;
use convoy_engine::EngineError;
use convoy_membership::{Successor, WorkerTask, all_ready_to_switch};

use super::group::JoinedGroup;
use super::training::Training;

/// How long a wait for the store may delay a switch. This outlasts a few failed requests, and is
/// well within the grace period of a shutdown.
const MAX_SWITCH_DELAY: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct DataWaits {
    /// The callback that data pipelines run while they wait. Owned here, since they hold it weakly.
    check: Option<Arc<WaitCheck>>,
    /// Whether the current task may be left to the next group.
    can_postpone: Arc<AtomicBool>,
}

impl Training {
    /// Returns the agenda's next task. With streamed data, it inserts a checkpoint before an
    /// evaluation that may stop the job early, because such an evaluation can't be postponed.
    pub(super) fn next_task(&self, successor: Option<Successor>) -> WorkerTask {
        let task = self.agenda.next_task(successor);
        let may_need_checkpoint =
            matches!(task, WorkerTask::Step { .. }) && self.loaded.files.is_streamed();
        if !may_need_checkpoint {
            return task;
        }
        let best = self.loaded.engine.state_counts().best;
        let due = self.agenda.checkpoint_before_early_stop(best);
        due.map_or(task, WorkerTask::Save)
    }

    /// Tells the wait callback whether `task` may be postponed. Call before each task.
    pub(super) fn allow_postponing(&self, task: WorkerTask) {
        let reads_data = matches!(task, WorkerTask::Step { .. } | WorkerTask::Evaluate { .. });
        let can_postpone = reads_data && self.can_postpone();
        self.data_waits
            .can_postpone
            .store(can_postpone, Ordering::Relaxed);
    }

    /// Whether the group may leave the next step or evaluation to another. All members agree on it.
    fn can_postpone(&self) -> bool {
        match self.agenda.position().phase {
            Phase::Train => true,
            Phase::Evaluate => {
                let best = self.loaded.engine.state_counts().best;
                !self.agenda.may_stop_early(best)
            }
            Phase::Finish => false,
        }
    }

    /// Installs the callback that runs during waits for data. It records waits for the store, and
    /// ends a wait if `group` fails or a switch has been delayed for too long.
    pub(super) fn watch_data_waits(&mut self, group: &JoinedGroup) {
        let (liveness, builder) = (Arc::clone(&self.liveness), Arc::clone(&self.builder));
        let files = self.loaded.files.clone();
        let ring = Arc::downgrade(&group.ring);
        let can_postpone = Arc::clone(&self.data_waits.can_postpone);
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
                && files.is_store_stalled()
                && builder.armed_generation().0 > 0
                && can_postpone.load(Ordering::Relaxed)
            {
                return Err(
                    "stopped waiting for data because the job's workers are changing".to_owned(),
                );
            }
            ring.check().map_err(|error| error.to_string())
        };
        let check = self.data_waits.check.insert(Arc::new(check));
        self.loaded.files.set_wait_check(check);
    }

    /// Returns once no member is waiting for the store, or all are ready to switch.
    pub(super) fn wait_for_store(&mut self, group: &JoinedGroup) -> Result<(), EngineError> {
        while self.loaded.files.is_streamed() && self.can_postpone() {
            // In each round, the members sum two values: 1 if the member's store is stalled, and
            // the generation that it is ready to switch to (0 for none).
            let armed = self.builder.armed_generation();
            let is_waiting = self.loaded.files.is_store_stalled();
            let own = vec![i64::from(is_waiting), armed.0 as i64];
            let sums = self.with_group(group, |_, group| (group.sum)(own))?;
            let (waiting_members, armed_sum) = (sums[0], sums[1] as u64);
            if waiting_members == 0 {
                break;
            }
            if all_ready_to_switch(armed, armed_sum, group.ring.world()) {
                self.decide_to_switch();
                break;
            }
            self.liveness.record_store_wait();
            std::thread::sleep(POLL_INTERVAL);
            self.record_time(Activity::Store);
        }
        Ok(())
    }
}
