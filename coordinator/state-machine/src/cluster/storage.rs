//! Limits the open jobs and the stored bytes of each user and of the cluster, so that no user locks
//! out the others, and the state fits into a snapshot. Active from
//! [`ClusterVersion::STORAGE_LIMITS`] on.
//!
//! **Invariant:** only what a client wants to add is refused. No open job is ended or dropped, and
//! no report is rejected.

use convoy_common::accounts::{Actor, Role};
use convoy_common::ids::{JobId, UserName};

use super::Cluster;
use super::job_totals::Amount;
use crate::codec::encoded_bytes;
use crate::command::Command;
use crate::job::Job;
use crate::limits::{
    ADMIN_RESERVE_PERCENT, MAX_ENDED_BYTES, MAX_OPEN_BYTES, MAX_OPEN_JOBS,
    MAX_SUMMARY_REASON_BYTES, MEMBER_SHARE_PERCENT,
};
use crate::rejection::{LimitSource, Rejection, Resource, StorageLimit};
use crate::version::ClusterVersion;

/// The size of each placeholder worker of a job that continues another.
const PLACEHOLDER_WORKER_BYTES: u64 = 640;
/// The size of the generation that marks a restart from the first step.
const ROLLBACK_BYTES: u64 = 256;

impl Cluster {
    /// Checks that what the command adds to a user's open jobs is within all limits.
    pub(super) fn check_storage(
        &self,
        command: &Command,
        actor: Option<&Actor>,
    ) -> Result<(), Rejection> {
        if self.version < ClusterVersion::STORAGE_LIMITS {
            return Ok(());
        }
        let job = command.job().and_then(|id| self.jobs.get(id));
        let (owner, added) = match job {
            Some(job) => (job.owner_name(), added_to_job(job, command)),
            None => (actor.map(|actor| &actor.name), added_by_submission(command)),
        };
        let is_member = actor.is_some_and(|actor| actor.role < Role::Admin);
        let (limits, share) = (self.limits(owner), self.member_share(owner));
        let own = self.jobs.totals().for_owner(owner).open;
        let check = |resource, source, limit: Option<u64>| {
            let (used, added) = match resource {
                Resource::Jobs => (own.jobs, added.jobs),
                Resource::Bytes => (own.bytes, added.bytes),
            };
            match limit.filter(|limit| added > 0 && used + added > *limit) {
                None => Ok(()),
                Some(limit) => Err(Rejection::Storage(StorageLimit {
                    resource,
                    source,
                    used,
                    added,
                    limit,
                })),
            }
        };
        check(Resource::Jobs, LimitSource::Admin, limits.job_cap())?;
        check(Resource::Bytes, LimitSource::Admin, limits.byte_cap())?;
        if is_member {
            check(Resource::Jobs, LimitSource::Reserve, Some(share.jobs))?;
            check(Resource::Bytes, LimitSource::Reserve, Some(share.bytes))?;
        }
        // `check_open_jobs` enforces the cluster's limit on the number of jobs.
        let left = MAX_OPEN_BYTES.saturating_sub(self.open_of_others(owner).bytes);
        check(Resource::Bytes, LimitSource::Cluster, Some(left))
    }

    /// The owners whose open jobs store more than a member may submit.
    pub(crate) fn owners_above_share(&self) -> impl Iterator<Item = Option<&UserName>> {
        let totals = self.jobs.totals();
        totals.owners().filter(move |owner| {
            totals.for_owner(*owner).open.bytes > self.member_share(*owner).bytes
        })
    }

    /// The most that a member's open jobs may use, given those of the other users.
    fn member_share(&self, owner: Option<&UserName>) -> Amount {
        let share = |capacity: u64, others: u64| {
            let for_members = capacity * (100 - ADMIN_RESERVE_PERCENT) / 100;
            for_members.saturating_sub(others) * MEMBER_SHARE_PERCENT / 100
        };
        let others = self.open_of_others(owner);
        Amount {
            jobs: share(MAX_OPEN_JOBS as u64, others.jobs),
            bytes: share(MAX_OPEN_BYTES, others.bytes),
        }
    }

    fn open_of_others(&self, owner: Option<&UserName>) -> Amount {
        let totals = self.jobs.totals();
        let (all, own) = (totals.all().open, totals.for_owner(owner).open);
        Amount {
            jobs: all.jobs - own.jobs,
            bytes: all.bytes - own.bytes,
        }
    }

    /// Records the sizes of these jobs after a command, and drops other ended jobs if they now take
    /// too many bytes.
    ///
    /// Measuring takes time in proportion to the size, and each worker of a large job sends
    /// reports. So a job with worker processes is measured only if `includes_running` is set.
    pub(super) fn measure_jobs(&mut self, ids: &[JobId], includes_running: bool) {
        if self.version < ClusterVersion::STORAGE_LIMITS {
            return;
        }
        for id in ids {
            let job = self.jobs.get(id);
            if let Some(job) = job.filter(|job| includes_running || !job.has_processes()) {
                let bytes = u32::try_from(encoded_bytes(job)).unwrap_or(u32::MAX);
                self.jobs.update(id, |job| job.stored_bytes = bytes);
            }
        }
        while self.jobs.totals().all().ended.bytes > MAX_ENDED_BYTES
            && let Some(number) = self.ended_job_to_drop(|ended| ended.bytes, ids)
        {
            self.jobs.remove_ended(number);
        }
    }

    /// Gives the jobs from before this cluster version their sizes.
    pub(super) fn measure_all_jobs(&mut self) {
        let ids = Vec::from_iter(self.jobs().map(|job| job.id.clone()));
        let includes_running = true;
        for id in ids {
            self.measure_jobs(&[id], includes_running);
        }
    }

    /// Drops one ended job, because there are too many.
    pub(super) fn drop_surplus_ended_job(&mut self) {
        let number = if self.version >= ClusterVersion::STORAGE_LIMITS {
            self.ended_job_to_drop(|ended| ended.jobs, &[])
        } else {
            let mut oldest_first = self.jobs_from(0);
            let oldest = oldest_first.find(|job| job.phase.is_over() && !job.has_processes());
            oldest.map(|job| job.number)
        };
        if let Some(number) = number {
            self.jobs.remove_ended(number);
        }
    }

    /// The job that ended first among those of the user who has the most by `weight`, so that one
    /// user's many jobs don't displace those of the others.
    fn ended_job_to_drop(&self, weight: fn(Amount) -> u64, spared: &[JobId]) -> Option<u64> {
        let mut candidates = self.jobs.totals().ended_by_weight(weight);
        candidates.find(|number| {
            let job = self.job_by_number(*number);
            job.is_some_and(|job| !job.has_processes() && !spared.contains(&job.id))
        })
    }
}

/// An estimate of the new job, which is measured once it exists. Nothing for other commands.
fn added_by_submission(command: &Command) -> Amount {
    let Command::SubmitJob { spec, workers, .. } = command else {
        return Amount::default();
    };
    let placeholders = spec.continues.as_ref().map_or(0, |_| u64::from(*workers));
    Amount {
        jobs: 1,
        bytes: encoded_bytes(command) + placeholders * PLACEHOLDER_WORKER_BYTES,
    }
}

/// What a client's command about `job` adds to its owner's open jobs.
fn added_to_job(job: &Job, command: &Command) -> Amount {
    if job.phase.is_over() {
        return match matches!(command, Command::ResumeJob { .. }) {
            true => Amount {
                jobs: 1,
                bytes: job.stored_bytes.into(),
            },
            false => Amount::default(),
        };
    }
    let bytes = if let Command::AnnotateJob {
        key,
        value: Some(value),
        ..
    } = command
    {
        match job.annotations.get(key) {
            Some(previous) => value.len().saturating_sub(previous.len()) as u64,
            None => (key.len() + value.len()) as u64,
        }
    } else if let Command::PauseJob { reason, .. } = command {
        // A pause with an ordinary reason is always possible.
        reason.len().saturating_sub(MAX_SUMMARY_REASON_BYTES) as u64
    } else if let Command::ResumeJob {
        from_start: Some(_),
        ..
    } = command
    {
        ROLLBACK_BYTES
    } else {
        0
    };
    Amount { jobs: 0, bytes }
}
