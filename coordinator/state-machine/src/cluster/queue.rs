//! Scheduling commands: quotas, priorities, and shrinking, growing and requeueing jobs. Available
//! from [`ClusterVersion::SCHEDULING`] on.

use std::collections::BTreeSet;

use convoy_common::accounts::AccountError;
use convoy_common::ids::{JobId, NodeId, SlotIndex, UserName, WorkerId};
use convoy_common::job_kind::JobKind;
use convoy_common::scheduling::{JobRequest, Priority, WorkerRange};
use serde::{Deserialize, Serialize};

use super::Cluster;
use super::numerics::check_not_excluded;
use crate::command::{CommandResult, Outcome, Requeue, Resize};
use crate::job::{Job, JobPhase};
use crate::limits::{MAX_EXCLUDED_NODES, MAX_EXCLUSION_REASON_BYTES, MAX_LABELS};
use crate::numerics::NodeExclusion;
use crate::rejection::Rejection;
use crate::spec::StoredSpec;
use crate::text::{check_labels, truncate_reason, truncate_text};
use crate::version::ClusterVersion;

/// A user's scheduling state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UserShare {
    quota: u32,
    /// The user's position in the turn-taking between users. It is the last time that one of the
    /// user's jobs started for the first time, or ended while it had slots. From
    /// [`ClusterVersion::USAGE_HISTORY`] on, a delay for the user's recent usage is added.
    served_unix_ms: u64,
}

impl Cluster {
    /// The number of slots guaranteed to the user; 0 without a quota.
    #[must_use]
    pub fn quota(&self, user: &UserName) -> u32 {
        self.shares.get(user).map_or(0, |share| share.quota)
    }

    /// All non-zero quotas.
    pub fn quotas(&self) -> impl Iterator<Item = (&UserName, u32)> {
        let quotas = self.shares.iter().map(|(user, share)| (user, share.quota));
        quotas.filter(|(_, quota)| *quota > 0)
    }

    /// When the scheduler last served the user; 0 for jobs without an owner.
    pub(crate) fn served_unix_ms(&self, user: Option<&UserName>) -> u64 {
        let share = user.and_then(|name| self.shares.get(name));
        share.map_or(0, |share| share.served_unix_ms)
    }

    pub(super) fn set_quota(&mut self, user: UserName, quota: u32) -> CommandResult {
        // A revoked user's quota can only be removed, except at older cluster versions.
        let allows_revoked_user = self.version < ClusterVersion::QUOTA_REVOCATION || quota == 0;
        if !self
            .accounts
            .users()
            .any(|(name, entry)| *name == user && (allows_revoked_user || !entry.is_revoked))
        {
            return Err(Rejection::Account(AccountError::UnknownUser { name: user }));
        }
        let share = self.shares.get(&user).copied().unwrap_or_default();
        if share.quota == quota {
            return Ok(Outcome::Unchanged);
        }
        self.shares.insert(user, UserShare { quota, ..share });
        Ok(Outcome::Done)
    }

    pub(super) fn end_quotas_of_revoked_users(&mut self) {
        if self.version >= ClusterVersion::QUOTA_REVOCATION {
            for (name, _) in self.accounts.users().filter(|(_, user)| user.is_revoked) {
                self.shares.remove(name);
            }
        }
    }

    pub(super) fn change_job(
        &mut self,
        id: &JobId,
        workers: Option<WorkerRange>,
        priority: Option<Priority>,
    ) -> CommandResult {
        let job = self.open_job(id)?;
        if workers.is_some() && !is_resizable(&job.spec) {
            return Err(Rejection::CommandNotResizable);
        }
        let (old_workers, old_priority) = (job.requested_range(), job.request.priority);
        let workers = workers.unwrap_or(old_workers);
        let priority = priority.unwrap_or(old_priority);
        check_range(&job.spec, workers)?;
        if workers == old_workers && priority == old_priority {
            return Ok(Outcome::Unchanged);
        }
        let job = self.job_mut(id)?;
        (job.max_workers, job.request.min_workers) = (workers.max, workers.min);
        job.request.priority = priority;
        // `has_fallen` means that the job has shrunk below its minimum. A new range clears it.
        job.scheduling.has_fallen &= workers == old_workers;
        // Clear the resize cooldown, so that the new range takes effect at once.
        if workers != old_workers && !job.has_leaving_workers() {
            job.scheduling.resized_unix_ms = None;
        }
        Ok(Outcome::Done)
    }

    pub(super) fn resize_job(&mut self, id: &JobId, resize: Resize) -> CommandResult {
        match resize {
            Resize::Shrink { workers, reason } => {
                self.shrink_job(id, &workers, &truncate_reason(reason))
            }
            Resize::Grow { placements } => self.grow_job(id, &placements),
            Resize::Readmit { workers } => self.readmit_job(id, workers),
        }
    }

    /// Releases these workers. A job that has not trained yet releases all of its workers and is
    /// queued again.
    fn shrink_job(&mut self, id: &JobId, workers: &[WorkerId], reason: &str) -> CommandResult {
        let job = self.open_job(id)?;
        let is_current = |worker: &WorkerId| {
            job.workers
                .get(worker)
                .is_some_and(|entry| entry.released.is_none())
        };
        let can_shrink = match self.version >= ClusterVersion::REQUEUED_COMMANDS {
            true => job.can_be_requeued(),
            false => job.is_preemptible(),
        };
        ensure_resize_is_current(
            job,
            can_shrink && job.size() > 0 && !workers.is_empty() && workers.iter().all(is_current),
        )?;
        let job = self.job_mut(id)?;
        if job.phase == JobPhase::Forming {
            job.evict_all(reason);
            job.release(|_| true, reason);
            self.jobs.set_phase(id, JobPhase::Waiting);
        } else {
            let workers = BTreeSet::from_iter(workers);
            job.release(|worker| workers.contains(&worker), reason);
        }
        self.finish_if_succeeded_in_queue(id)
    }

    /// Queues a job again before it has trained, and temporarily excludes the nodes to avoid.
    pub(super) fn requeue_job(&mut self, requeue: Requeue) -> CommandResult {
        let job = self.open_job(&requeue.job)?;
        let is_within_limit = job.excluded_nodes.len() + requeue.avoid.len() <= MAX_EXCLUDED_NODES;
        ensure_resize_is_current(job, job.phase == JobPhase::Forming && is_within_limit)?;
        let workers = Vec::from_iter(job.current_workers().map(|(id, _)| *id));
        let reason = truncate_text(requeue.reason, MAX_EXCLUSION_REASON_BYTES);
        self.shrink_job(&requeue.job, &workers, &reason)?;
        let avoided = requeue.avoid.into_iter().map(|node| NodeExclusion {
            node,
            reason: reason.clone(),
            numerics: None,
            is_temporary: true,
            has_changed_code: false,
        });
        self.job_mut(&requeue.job)?.excluded_nodes.extend(avoided);
        Ok(Outcome::Done)
    }

    fn grow_job(
        &mut self,
        id: &JobId,
        placements: &[(WorkerId, NodeId, SlotIndex)],
    ) -> CommandResult {
        let job = self.training_job(id)?;
        let id_limit = job.spec.bounds().max_workers + job.wanted_spares();
        // A worker id is free if its worker was released and is gone, or if it is new and in range.
        let is_unused = |worker: &&WorkerId| match job.workers.get(worker) {
            Some(entry) => entry.released.is_some() && !entry.is_live(),
            None => worker.0 < id_limit,
        };
        let unused: BTreeSet<&WorkerId> = placements
            .iter()
            .map(|(worker, ..)| worker)
            .filter(is_unused)
            .collect();
        let is_within_limit = job.size() as usize + placements.len() <= job.max_size() as usize;
        ensure_resize_is_current(
            job,
            !job.is_suspended() && is_within_limit && unused.len() == placements.len(),
        )?;
        check_not_excluded(job, placements.iter().map(|(_, node, _)| node))?;
        self.check_slots(job, placements.iter().map(|(_, node, slot)| (node, *slot)))?;
        self.job_mut(id)?.remember_nodes();
        let mut placed = Vec::new();
        for (worker, node, slot) in placements {
            let failed_starts = 0;
            placed.push(self.assign(id, *worker, node, *slot, failed_starts));
        }
        Ok(Outcome::Placed(placed))
    }

    /// Takes a preempted job out of the queue. Its first `workers` workers are no longer released,
    /// so they are restarted like lost ones.
    fn readmit_job(&mut self, id: &JobId, workers: u32) -> CommandResult {
        let job = self.training_job(id)?;
        ensure_resize_is_current(
            job,
            job.is_queued() && !job.has_leaving_workers() && workers > 0,
        )?;
        let job = self.job_mut(id)?;
        let count = workers.min(job.max_workers) as usize;
        for worker in job.workers.values_mut().take(count) {
            (worker.released, worker.failed_starts) = (None, 0);
            worker.is_slow = false;
        }
        job.recount_released();
        Ok(Outcome::Done)
    }

    /// The job's size, or `None` if it is paused or has ended, or before
    /// [`ClusterVersion::SCHEDULING`].
    pub(super) fn scheduled_size(&self, id: &JobId) -> Option<u32> {
        let job = self
            .jobs
            .get(id)
            .filter(|_| self.version >= ClusterVersion::SCHEDULING)?;
        (job.paused.is_none() && !job.phase.is_over()).then(|| job.size())
    }

    /// Updates the job's queue timestamps if its [`Self::scheduled_size`] differs from `before`.
    pub(super) fn record_size_change(&mut self, id: &JobId, before: Option<u32>, unix_ms: u64) {
        let size = self.scheduled_size(id);
        let Some(job) = self.jobs.get(id).filter(|_| size != before) else {
            return;
        };
        let mut scheduling = job.scheduling;
        // A size of `None` means paused, ended or not yet submitted, and `Some(0)` means queued.
        match (before, size) {
            // The job was submitted or resumed.
            (None, Some(0)) => {
                scheduling.since_unix_ms = Some(unix_ms);
                // A new job, or one that has trained, joins the back of the queue. One that is
                // resumed before it has trained keeps its place.
                if job.scheduling.since_unix_ms.is_none() || job.phase == JobPhase::Training {
                    (scheduling.queued_unix_ms, scheduling.turn_unix_ms) = (unix_ms, None);
                }
            }
            // The job ended, was paused, or was resumed before its workers had left.
            (None, _) | (_, None) => {}
            // The job left the queue.
            (Some(0), _) => {
                let since = scheduling.since_unix_ms.replace(unix_ms);
                scheduling.waited_ms = since.map_or(0, |since| unix_ms.saturating_sub(since));
                let served_unix_ms = self.served_unix_ms(job.owner_name());
                scheduling.turn_unix_ms = Some(job.turn_unix_ms(served_unix_ms));
                scheduling.resized_unix_ms = None;
            }
            // The job was preempted.
            (Some(_), Some(0)) => {
                scheduling.has_fallen = false;
                (scheduling.since_unix_ms, scheduling.resized_unix_ms) =
                    (Some(unix_ms), Some(unix_ms))
            }
            // The job grew or shrank. `has_fallen` records that it dropped below its minimum.
            (Some(before), Some(size)) => {
                scheduling.resized_unix_ms = Some(unix_ms);
                let min = job.worker_range().min_workers();
                scheduling.has_fallen |= self.version >= ClusterVersion::SHRINK_BELOW_MINIMUM
                    && before >= min
                    && size < min;
            }
        }
        // Users take turns: when a job first starts or gives up its slots, its owner goes to the
        // back of the line.
        // In these comparisons, `> Some(0)` means that the job has workers.
        let is_first_start = job.scheduling.turn_unix_ms.is_none() && size > Some(0);
        let is_served = is_first_start || (before > Some(0) && size.is_none());
        if let Some(user) = job.owner_name().filter(|_| is_served).cloned() {
            let share = UserShare {
                quota: self.quota(&user),
                served_unix_ms: unix_ms.saturating_add(self.turn_delay_ms(&user, unix_ms)),
            };
            self.shares.insert(user, share);
        }
        if let Some(job) = self.jobs.get_mut(id) {
            job.scheduling = scheduling;
            job.measure_running_time(size, unix_ms);
        }
    }
}

impl Job {
    /// Releases the selected workers: they leave and are not replaced. Workers released earlier
    /// keep their reason, unless the job now has no workers left.
    pub(super) fn release(&mut self, is_target: impl Fn(WorkerId) -> bool, reason: &str) {
        for (_, worker) in self.workers.iter_mut().filter(|(id, _)| is_target(**id)) {
            worker.released.get_or_insert_with(|| reason.to_owned());
        }
        self.recount_released();
        if self.size() == 0 {
            for worker in self.workers.values_mut() {
                worker.released = Some(reason.to_owned());
            }
            self.recount_released();
        }
    }
}

pub(super) fn check_request(
    spec: &StoredSpec,
    workers: u32,
    request: &JobRequest,
) -> Result<(), Rejection> {
    check_range(
        spec,
        WorkerRange {
            min: request.min_workers,
            max: workers,
        },
    )?;
    let labels = &request.required_labels;
    if labels.len() > MAX_LABELS {
        return Err(Rejection::TooManyRequirements {
            labels: labels.len(),
        });
    }
    check_labels(labels)
}

fn check_range(spec: &StoredSpec, workers: WorkerRange) -> Result<(), Rejection> {
    workers.validated().map_err(Rejection::Range)?;
    if workers.min.is_some() && !is_resizable(spec) {
        return Err(Rejection::CommandNotResizable);
    }
    let check = |count| spec.bounds().check(count);
    check(workers.max)
        .and(check(workers.min_workers()))
        .map_err(|reason| Rejection::Workers {
            name: spec.name().to_owned(),
            reason,
        })
}

fn is_resizable(spec: &StoredSpec) -> bool {
    match spec.kind() {
        JobKind::Training => true,
        JobKind::Command(_) => false,
    }
}

/// Rejects an invalid resize as stale, since it must have been planned from an older state.
fn ensure_resize_is_current(job: &Job, is_valid: bool) -> Result<(), Rejection> {
    match is_valid {
        true => Ok(()),
        false => Err(job.stale_resize()),
    }
}
