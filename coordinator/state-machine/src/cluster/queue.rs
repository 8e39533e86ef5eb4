//! The commands of the scheduler and those that steer it. They came with cluster version 5.

use std::collections::BTreeSet;

use convoy_common::accounts::AccountError;
use convoy_common::ids::{JobId, NodeId, SlotIndex, UserName, WorkerId};
use convoy_common::scheduling::{JobRequest, Priority, WorkerRange};
use serde::{Deserialize, Serialize};

use super::Cluster;
use super::numerics::check_not_barred;
use crate::command::{Answer, Outcome, Requeue, Resize};
use crate::job::{Job, JobPhase};
use crate::limits::{MAX_BARRED_NODES, MAX_BARRED_REASON_BYTES, MAX_LABELS};
use crate::numerics::Barred;
use crate::refusal::Refusal;
use crate::spec::StoredSpec;
use crate::text::{Text, cut, cut_reason};
use crate::version::ClusterVersion;

/// What the scheduler keeps about a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Share {
    quota: u32,
    /// When a job of theirs last started for the first time, or ended while it had slots.
    served_unix_ms: u64,
}

impl Cluster {
    /// Slots that the user's jobs get before those of anyone else; 0 without a quota.
    #[must_use]
    pub fn quota(&self, user: &UserName) -> u32 {
        self.shares.get(user).map_or(0, |share| share.quota)
    }

    /// The users that have one.
    pub fn quotas(&self) -> impl Iterator<Item = (&UserName, u32)> {
        let quotas = self.shares.iter().map(|(user, share)| (user, share.quota));
        quotas.filter(|(_, quota)| *quota > 0)
    }

    /// When the user last had a turn; 0 for jobs without an owner.
    pub(crate) fn served_unix_ms(&self, user: Option<&UserName>) -> u64 {
        let share = user.and_then(|name| self.shares.get(name));
        share.map_or(0, |share| share.served_unix_ms)
    }

    pub(super) fn set_quota(&mut self, user: UserName, quota: u32) -> Answer {
        let may_be_revoked = self.version < ClusterVersion::DURABLE || quota == 0;
        if !self
            .accounts
            .users()
            .any(|(name, known)| *name == user && (may_be_revoked || !known.is_revoked))
        {
            return Err(Refusal::Account(AccountError::UnknownUser { name: user }));
        }
        let share = self.shares.get(&user).copied().unwrap_or_default();
        if share.quota == quota {
            return Ok(Outcome::Unchanged);
        }
        self.shares.insert(user, Share { quota, ..share });
        Ok(Outcome::Done)
    }

    pub(super) fn end_quotas_of_revoked_users(&mut self) {
        if self.version >= ClusterVersion::DURABLE {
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
    ) -> Answer {
        let job = self.open_job(id)?;
        let before = (job.worker_range(), job.request.priority);
        let (workers, priority) = (workers.unwrap_or(before.0), priority.unwrap_or(before.1));
        check_range(&job.spec, workers)?;
        if (workers, priority) == before {
            return Ok(Outcome::Unchanged);
        }
        let job = self.changed_job(id)?;
        (job.wanted, job.request.min_workers) = (workers.max, workers.min);
        job.request.priority = priority;
        if workers != before.0 && !job.has_leaving_workers() {
            job.standing.resized_unix_ms = None;
        }
        Ok(Outcome::Done)
    }

    pub(super) fn resize_job(&mut self, id: &JobId, resize: Resize) -> Answer {
        match resize {
            Resize::Shrink { workers, reason } => {
                self.shrink_job(id, &workers, &cut_reason(reason))
            }
            Resize::Grow { places } => self.grow_job(id, &places),
            Resize::Readmit { workers } => self.readmit_job(id, workers),
        }
    }

    fn shrink_job(&mut self, id: &JobId, workers: &[WorkerId], reason: &str) -> Answer {
        let job = self.open_job(id)?;
        let is_current = |worker: &WorkerId| {
            job.workers
                .get(worker)
                .is_some_and(|known| known.released.is_none())
        };
        check_size(
            job,
            job.size() > 0 && !workers.is_empty() && workers.iter().all(is_current),
        )?;
        let job = self.changed_job(id)?;
        if job.phase == JobPhase::Forming {
            job.give_up_all(reason);
            job.release(|_| true, reason);
            self.jobs.set_phase(id, JobPhase::Waiting);
        } else {
            job.release(|worker| workers.contains(&worker), reason);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn requeue_job(&mut self, requeue: Requeue) -> Answer {
        let job = self.open_job(&requeue.job)?;
        let has_room = job.barred.len() + requeue.avoid.len() <= MAX_BARRED_NODES;
        check_size(job, job.phase == JobPhase::Forming && has_room)?;
        let workers = Vec::from_iter(job.current_workers().map(|(id, _)| *id));
        let reason = cut(requeue.reason, MAX_BARRED_REASON_BYTES);
        self.shrink_job(&requeue.job, &workers, &reason)?;
        let avoided = requeue.avoid.into_iter().map(|node| Barred {
            node,
            reason: reason.clone(),
            numerics: None,
            is_temporary: true,
        });
        self.changed_job(&requeue.job)?.barred.extend(avoided);
        Ok(Outcome::Done)
    }

    fn grow_job(&mut self, id: &JobId, places: &[(WorkerId, NodeId, SlotIndex)]) -> Answer {
        let job = self.training_job(id)?;
        let is_unused = |worker: &&WorkerId| match job.workers.get(worker) {
            Some(known) => known.released.is_some() && !known.is_live(),
            None => worker.0 < job.spec.bounds().max_workers,
        };
        let unused: BTreeSet<&WorkerId> = places
            .iter()
            .map(|(worker, ..)| worker)
            .filter(is_unused)
            .collect();
        let has_room = job.size() as usize + places.len() <= job.wanted as usize;
        check_size(
            job,
            !job.is_resting() && has_room && unused.len() == places.len(),
        )?;
        check_not_barred(job, places.iter().map(|(_, node, _)| node))?;
        self.check_slots(job, places.iter().map(|(_, node, slot)| (node, *slot)))?;
        self.changed_job(id)?.remember_nodes();
        let mut placed = Vec::new();
        for (worker, node, slot) in places {
            placed.push(self.assign(id, *worker, node, *slot, 0));
        }
        Ok(Outcome::Placed(placed))
    }

    fn readmit_job(&mut self, id: &JobId, workers: u32) -> Answer {
        let job = self.training_job(id)?;
        check_size(
            job,
            job.is_queued() && !job.has_leaving_workers() && workers > 0,
        )?;
        let job = self.changed_job(id)?;
        let count = workers.min(job.wanted) as usize;
        for worker in job.workers.values_mut().take(count) {
            (worker.released, worker.failed_starts) = (None, 0);
        }
        Ok(Outcome::Done)
    }

    /// The size of a job that takes part in scheduling.
    pub(super) fn scheduled_size(&self, id: &JobId) -> Option<u32> {
        let job = self
            .jobs
            .get(id)
            .filter(|_| self.version >= ClusterVersion::PORTABLE)?;
        (job.paused.is_none() && !job.phase.is_over()).then(|| job.size())
    }

    /// Records the time of a change from this [`Self::scheduled_size`].
    pub(super) fn note_size(&mut self, id: &JobId, before: Option<u32>, unix_ms: u64) {
        let size = self.scheduled_size(id);
        let Some(job) = self.jobs.get(id).filter(|_| size != before) else {
            return;
        };
        let mut standing = job.standing;
        match (before, size) {
            (None, Some(0)) => {
                standing.since_unix_ms = Some(unix_ms);
                if job.standing.since_unix_ms.is_none() || job.phase == JobPhase::Training {
                    (standing.queued_unix_ms, standing.turn_unix_ms) = (unix_ms, None);
                }
            }
            // It ended, was paused, or was resumed before its workers had left.
            (None, _) | (_, None) => {}
            (Some(0), _) => {
                let since = standing.since_unix_ms.replace(unix_ms);
                standing.waited_ms = since.map_or(0, |since| unix_ms.saturating_sub(since));
                (standing.turn_unix_ms, standing.resized_unix_ms) = (
                    Some(job.turn_unix_ms(self.served_unix_ms(job.owner_name()))),
                    None,
                );
            }
            (Some(_), Some(0)) => {
                (standing.since_unix_ms, standing.resized_unix_ms) = (Some(unix_ms), Some(unix_ms))
            }
            (Some(_), _) => standing.resized_unix_ms = Some(unix_ms),
        }
        let is_first_start = job.standing.turn_unix_ms.is_none() && size > Some(0);
        let is_served = is_first_start || (before > Some(0) && size.is_none());
        if let Some(user) = job.owner_name().filter(|_| is_served).cloned() {
            let share = Share {
                quota: self.quota(&user),
                served_unix_ms: unix_ms,
            };
            self.shares.insert(user, share);
        }
        if let Some(job) = self.jobs.get_mut(id) {
            job.standing = standing;
        }
    }
}

impl Job {
    /// Those that are released already keep their reason, until none is left: then it is the job's.
    pub(super) fn release(&mut self, is_meant: impl Fn(WorkerId) -> bool, reason: &str) {
        for (_, worker) in self.workers.iter_mut().filter(|(id, _)| is_meant(**id)) {
            worker.released.get_or_insert_with(|| reason.to_owned());
        }
        if self.size() == 0 {
            for worker in self.workers.values_mut() {
                worker.released = Some(reason.to_owned());
            }
        }
    }
}

pub(super) fn check_request(
    spec: &StoredSpec,
    workers: u32,
    request: &JobRequest,
) -> Result<(), Refusal> {
    check_range(
        spec,
        WorkerRange {
            min: request.min_workers,
            max: workers,
        },
    )?;
    let labels = &request.required_labels;
    if labels.len() > MAX_LABELS {
        return Err(Refusal::TooManyRequirements {
            labels: labels.len(),
        });
    }
    labels.iter().try_for_each(|(key, value)| {
        Text::LabelKey.check(key)?;
        Text::LabelValue.check(value)
    })
}

fn check_range(spec: &StoredSpec, workers: WorkerRange) -> Result<(), Refusal> {
    workers.validated().map_err(Refusal::Range)?;
    let check = |count| spec.bounds().check(count);
    check(workers.max)
        .and(check(workers.min_workers()))
        .map_err(|why| Refusal::Workers {
            name: spec.name().to_owned(),
            why,
        })
}

fn check_size(job: &Job, holds: bool) -> Result<(), Refusal> {
    match holds {
        true => Ok(()),
        false => Err(Refusal::StaleResize {
            job: job.id.clone(),
            size: job.size(),
        }),
    }
}
