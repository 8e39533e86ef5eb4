//! The slot time and GPU utilization of users and jobs, by UTC day. This history outlives the jobs'
//! records. Each running job has a *meter*, and *settling* it moves the slot time used so far into
//! the daily totals.
//!
//! **Invariant:** merging the entries of jobs never changes a user's sum.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use convoy_common::ids::{JobId, UserName};
use convoy_common::lost_time::LostTime;
use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::job::Job;
use crate::shared_map::SharedMap;

pub const DAY_MS: u64 = 86_400_000;
/// The number of days that are kept: a year and a month, enough for an annual report.
pub const MAX_DAYS: usize = 400;
/// Jobs that are listed separately per day. This keeps the history below about 25 MB.
pub const MAX_JOBS_PER_DAY: usize = 200;
/// Jobs that are listed in a report. This keeps a report within one message.
const MAX_REPORTED_JOBS: usize = 10_000;
/// The longest time that is charged at once. The leader settles all meters far more often, so a
/// longer time must come from a wrong clock.
const MAX_UNSETTLED_MS: u64 = 7 * DAY_MS;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UsageHistory {
    /// The daily totals, keyed by days since 1970.
    days: SharedMap<u64, Vec<UsageEntry>>,
    /// The jobs that hold slots.
    meters: SharedMap<JobId, Meter>,
    recent: SharedMap<UserName, RecentUse>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageEntry {
    pub user: Option<UserName>,
    /// `None` for a sum of several jobs.
    pub job: Option<JobId>,
    pub slot_ms: u64,
    pub gpus: GpuSamples,
    /// The part of the slot time that was lost. It counts on the day on which it became known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost: LostTime,
}

/// Measurements of the utilization of single GPUs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuSamples {
    pub count: u64,
    pub percent_sum: u64,
}

/// The usage since some day, by user and by job. Both lists begin with the largest use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageReport {
    pub since_unix_ms: u64,
    pub users: Vec<UsageEntry>,
    pub jobs: Vec<UsageEntry>,
}

/// A running job's use that has not been added to the daily totals yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Meter {
    user: Option<UserName>,
    slots: u32,
    since_unix_ms: u64,
}

/// A user's decaying sum of slot time. It loses a tenth at each midnight, and so halves in about a
/// week.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct RecentUse {
    slot_ms: u64,
    day: u64,
}

impl GpuSamples {
    pub fn merge(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.percent_sum = self.percent_sum.saturating_add(other.percent_sum);
    }

    /// The mean utilization, from 0 to 1; `None` without samples.
    #[must_use]
    pub fn mean(self) -> Option<f64> {
        (self.count > 0).then(|| self.percent_sum as f64 / self.count as f64 / 100.0)
    }
}

impl UsageEntry {
    fn merge(&mut self, other: &Self) {
        self.slot_ms = self.slot_ms.saturating_add(other.slot_ms);
        self.gpus.merge(other.gpus);
        self.lost = self.lost.plus(&other.lost);
    }
}

impl RecentUse {
    fn slot_ms_on(self, day: u64) -> u64 {
        let days = (self.day..day).take(MAX_DAYS);
        days.fold(self.slot_ms, |slot_ms, _| slot_ms / 10 * 9)
    }
}

impl UsageHistory {
    /// The use from the day of `since_unix_ms` until now, including that of running jobs.
    #[must_use]
    pub fn report(&self, since_unix_ms: u64, now_unix_ms: u64) -> UsageReport {
        let mut settled = self.clone();
        settled.settle_all(now_unix_ms);
        let first_day = since_unix_ms / DAY_MS;
        let days = settled.days.starting_at(&first_day);
        let jobs = merged(days.flat_map(|(_, entries)| entries.iter().cloned()));
        UsageReport {
            since_unix_ms: first_day * DAY_MS,
            // Keeping 0 jobs leaves one sum for each user.
            users: with_largest_jobs(jobs.clone(), 0),
            jobs: with_largest_jobs(jobs, MAX_REPORTED_JOBS),
        }
    }

    /// Whether any job is being charged.
    #[must_use]
    pub fn has_running_jobs(&self) -> bool {
        !self.meters.is_empty()
    }

    pub(crate) fn recent_slot_ms(&self, user: &UserName, unix_ms: u64) -> u64 {
        self.recent
            .get(user)
            .map_or(0, |recent| recent.slot_ms_on(unix_ms / DAY_MS))
    }

    /// Charges the job for this many slots from now on.
    pub(crate) fn set_slots(&mut self, job: &Job, slots: u32, unix_ms: u64) {
        if self.meters.get(&job.id).map_or(0, |meter| meter.slots) == slots {
            return;
        }
        self.settle(&job.id, unix_ms);
        if slots == 0 {
            self.meters.remove(&job.id);
            return;
        }
        let meter = Meter {
            user: job.owner_name().cloned(),
            slots,
            since_unix_ms: unix_ms,
        };
        self.meters.insert(job.id.clone(), meter);
    }

    pub(crate) fn add_gpu_samples(&mut self, job: &Job, gpus: GpuSamples, unix_ms: u64) {
        let entry = UsageEntry {
            user: job.owner_name().cloned(),
            job: Some(job.id.clone()),
            slot_ms: 0,
            gpus,
            lost: LostTime::default(),
        };
        self.add(unix_ms / DAY_MS, entry);
    }

    pub(crate) fn add_lost_time(&mut self, job: &Job, lost: LostTime, unix_ms: u64) {
        let entry = UsageEntry {
            user: job.owner_name().cloned(),
            job: Some(job.id.clone()),
            slot_ms: 0,
            gpus: GpuSamples::default(),
            lost,
        };
        self.add(unix_ms / DAY_MS, entry);
    }

    pub(crate) fn settle_all(&mut self, unix_ms: u64) {
        let jobs = Vec::from_iter(self.meters.iter().map(|(job, _)| job.clone()));
        for job in &jobs {
            self.settle(job, unix_ms);
        }
    }

    /// Charges all jobs up to `unix_ms`, and no longer.
    pub(crate) fn stop_all(&mut self, unix_ms: u64) {
        self.settle_all(unix_ms);
        self.meters = SharedMap::default();
    }

    /// Moves a job's use from its meter into the daily totals, splitting it at each midnight.
    fn settle(&mut self, job: &JobId, unix_ms: u64) {
        let Some(meter) = self.meters.get_mut(job) else {
            return;
        };
        let mut start = meter
            .since_unix_ms
            .max(unix_ms.saturating_sub(MAX_UNSETTLED_MS));
        meter.since_unix_ms = unix_ms;
        let meter = meter.clone();
        while start < unix_ms {
            let length_ms = (unix_ms - start).min(DAY_MS - start % DAY_MS);
            let entry = UsageEntry {
                user: meter.user.clone(),
                job: Some(job.clone()),
                slot_ms: length_ms * u64::from(meter.slots),
                gpus: GpuSamples::default(),
                lost: LostTime::default(),
            };
            self.add(start / DAY_MS, entry);
            start += length_ms;
        }
    }

    fn add(&mut self, day: u64, entry: UsageEntry) {
        if let Some(user) = &entry.user {
            let recent = self.recent.get(user).copied().unwrap_or_default();
            let slot_ms = recent.slot_ms_on(day).saturating_add(entry.slot_ms);
            let day = day.max(recent.day);
            self.recent.insert(user.clone(), RecentUse { slot_ms, day });
        }
        match self.days.get_mut(&day) {
            Some(entries) => add_to_day(entries, entry),
            None => self.days.insert(day, vec![entry]),
        }
        let oldest = self.days.iter().next().map(|(day, _)| *day);
        if let Some(oldest) = oldest
            && self.days.len() > MAX_DAYS
        {
            self.days.remove(&oldest);
        }
    }
}

fn add_to_day(entries: &mut Vec<UsageEntry>, entry: UsageEntry) {
    if let Some(existing) = entries.iter_mut().find(|other| other.job == entry.job) {
        return existing.merge(&entry);
    }
    entries.push(entry);
    let jobs = entries.iter().filter(|entry| entry.job.is_some()).count();
    if jobs > MAX_JOBS_PER_DAY {
        // Merge half of the jobs at once, so that this is rarely needed.
        *entries = with_largest_jobs(std::mem::take(entries), MAX_JOBS_PER_DAY / 2);
    }
}

/// Keeps the entries of the `count` largest jobs, and sums up the others by user.
fn with_largest_jobs(mut entries: Vec<UsageEntry>, count: usize) -> Vec<UsageEntry> {
    entries.sort_by_key(|entry| Reverse(entry.slot_ms));
    for entry in entries
        .iter_mut()
        .filter(|entry| entry.job.is_some())
        .skip(count)
    {
        entry.job = None;
    }
    merged(entries)
}

/// One entry for each user and job, the largest first.
fn merged(entries: impl IntoIterator<Item = UsageEntry>) -> Vec<UsageEntry> {
    let mut sums = BTreeMap::<_, UsageEntry>::new();
    for entry in entries {
        let sum = sums.entry((entry.user.clone(), entry.job.clone()));
        sum.and_modify(|sum| sum.merge(&entry)).or_insert(entry);
    }
    let mut sums = Vec::from_iter(sums.into_values());
    sums.sort_by_key(|entry| Reverse(entry.slot_ms));
    sums
}
