//! Decides when a training job releases a worker: a slow one as soon as another can take over, and
//! a lost one for which no new slot is found. The scheduler then adjusts the job's spares, the
//! standby members that own no data shard and can take over at once.

use convoy_common::ids::WorkerRef;
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;
use convoy_state_machine::membership::next_workers;
use convoy_state_machine::scheduler::replacement_slot_count;
use convoy_state_machine::time::Seconds;
use convoy_state_machine::worker_set::{WorkerSet, format_workers};

use super::switch::Switch;
use super::{JobContext, LiveJob};
use crate::config::ms;

impl LiveJob {
    /// Returns the command that releases slow or lost workers, if the job is training steadily.
    pub(super) fn release_unneeded(
        &self,
        cx: &JobContext<'_>,
        worker_set: &WorkerSet,
    ) -> Option<Command> {
        let job = cx.job;
        let trains = job.members().next().is_some() && worker_set.lost.is_empty();
        if !trains || !self.is_steady() || job.is_suspended() {
            return None;
        }
        Some(Command::ResizeJob {
            job: job.id.clone(),
            resize: release_slow(cx, worker_set, &self.switch).or_else(|| self.release_lost(cx))?,
        })
    }

    /// Releases lost workers that have found no new slot in time, if they were spares or if some
    /// remaining workers are of no use without them. Otherwise they keep their right to the next
    /// free slot.
    fn release_lost(&self, cx: &JobContext<'_>) -> Option<Resize> {
        let (job, timeout_ms) = (cx.job, ms(cx.timings.resize_cooldown));
        let overdue = job.current_workers().filter(|(id, worker)| {
            !worker.is_live() && self.recovery.is_gone_for(**id, timeout_ms, cx.now)
        });
        let workers = Vec::from_iter(overdue.map(|(id, _)| *id));
        let remaining = job.size() - u32::try_from(workers.len()).ok()?;
        // Either enough workers remain, so the lost ones were in effect spares, or not all of the
        // remaining workers can be used at that size.
        let is_worthwhile =
            remaining >= job.active_size() || job.useful_size(remaining) < remaining;
        if workers.is_empty() || !is_worthwhile {
            return None;
        }
        // Keep them if the scheduler is about to give the job a slot, or one is free already.
        let gets_slot =
            cx.plan?.job(job)?.target > remaining || replacement_slot_count(cx.cluster, job) > 0;
        let (names, timeout) = (format_workers(&workers), Seconds { ms: timeout_ms });
        let reason = format!("no slot became free for {names} within {timeout}");
        (!gets_slot).then_some(Resize::Shrink { workers, reason })
    }
}

/// Releases as many slow workers as there are spare members to take over. A slow worker that has
/// already exited is released as soon as its successor has a slot, so that it isn't restarted as
/// well.
fn release_slow(cx: &JobContext<'_>, worker_set: &WorkerSet, switch: &Switch) -> Option<Resize> {
    let job = cx.job;
    // Return early if there is no slow worker.
    job.slow_workers().next()?;
    let (live, ended): (Vec<_>, Vec<_>) =
        job.slow_workers().partition(|id| job.workers[id].is_live());
    let present = &worker_set.present;
    // Normally the successor must already have joined the group. In a group that can't have spares
    // it only needs to be loaded, and joins as the slow worker leaves.
    let joins_first = present.iter().all(|worker| cx.supports_spares(worker));
    let staying = present.iter().filter(|worker| {
        !cx.is_leaving(worker)
            && (!joins_first || switch.has_entered(worker, job.current_generation()))
    });
    // Release the exited slow workers if there are any, or else the live ones. `available` counts
    // the workers that could take over, and only its surplus over the job's active size may be
    // released.
    let (mut workers, available) = match ended.is_empty() {
        true => (live, staying.count()),
        false => (ended, job.size() as usize),
    };
    workers.truncate(available.saturating_sub(job.active_size() as usize));
    let reason = format!("replacing the slow {}", format_workers(&workers));
    (!workers.is_empty()).then_some(Resize::Shrink { workers, reason })
}

/// Whether the job's size has changed so that more or fewer of its current members should be
/// spares.
pub(super) fn has_wrong_spare_count(cx: &JobContext<'_>) -> bool {
    let job = cx.job;
    let active = job.members().count().min(job.active_size() as usize);
    job.active_members().count() != active
        && job
            .members()
            .all(|member| cx.supports_spares(&member.worker))
}

/// If the group can't have spares, because some worker doesn't support them, drops the surplus
/// workers. Joiners, which hold no state, are dropped first, then workers that are leaving anyway.
pub(super) fn limit_group(cx: &JobContext<'_>, mut workers: Vec<WorkerRef>) -> Vec<WorkerRef> {
    let (job, bounds) = (cx.job, cx.job.spec.bounds());
    let limit = bounds.max_workers.min(bounds.data_shards) as usize;
    if workers.len() <= limit || workers.iter().all(|worker| cx.supports_spares(worker)) {
        return workers;
    }
    let needed = job.needed_workers();
    // `false` sorts first, so the workers to drop come last.
    workers.sort_by_cached_key(|worker| {
        let is_joiner = !needed.contains(worker) && !job.was_member(worker);
        (is_joiner, cx.is_leaving(worker))
    });
    // More than `limit` workers may stay if they all support spares.
    let supporting = workers
        .iter()
        .take_while(|worker| cx.supports_spares(worker));
    workers.truncate(supporting.count().max(limit));
    workers
}

/// The workers of the next group: those of [`next_workers`], without the joiners that
/// [`limit_group`] drops.
pub(super) fn next_group(cx: &JobContext<'_>, worker_set: &WorkerSet) -> Option<Vec<WorkerRef>> {
    let is_leaving = |worker: &WorkerRef| cx.is_leaving(worker);
    // `next_workers` runs again, because the limited group may need no change at all.
    let limited = WorkerSet {
        present: limit_group(cx, next_workers(cx.job, worker_set, is_leaving)?),
        ..WorkerSet::default()
    };
    next_workers(cx.job, &limited, is_leaving)
}
