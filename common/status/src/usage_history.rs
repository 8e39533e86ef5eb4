//! Status API types for the slot time that users and jobs have used. A *slot* is a node's capacity
//! for one worker.

use std::collections::BTreeMap;

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const MS_PER_HOUR: f64 = 3_600_000.0;

/// The usage by user and by job. Both lists are sorted with the largest usage first, and have the
/// same total.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UsageHistory {
    /// The start of the period, which is midnight UTC.
    pub since_unix_ms: u64,
    /// One entry per user.
    pub users: Vec<UsageEntry>,
    /// One entry per job. On a busy cluster, each user's smallest jobs are combined into one entry.
    pub jobs: Vec<UsageEntry>,
}

/// What one user or job has used.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UsageEntry {
    /// Null for the jobs that no user submitted.
    pub user: Option<String>,
    /// Null for a sum of several jobs.
    pub job: Option<String>,
    /// The slots of its workers, times the hours for which they held them.
    pub slot_hours: f64,
    /// The part of `slot_hours` that training jobs lost, by cause, as in a job's `time`.
    #[serde(default)]
    pub lost_slot_hours: BTreeMap<String, f64>,
    /// The mean GPU utilization, from 0 to 1; null if no GPU was measured.
    pub gpu_utilization: Option<f64>,
}

impl From<v1::UsageHistoryReply> for UsageHistory {
    fn from(reply: v1::UsageHistoryReply) -> Self {
        Self {
            since_unix_ms: reply.since_unix_ms,
            users: reply.users.into_iter().map(UsageEntry::from).collect(),
            jobs: reply.jobs.into_iter().map(UsageEntry::from).collect(),
        }
    }
}

impl From<v1::UsageEntry> for UsageEntry {
    fn from(entry: v1::UsageEntry) -> Self {
        let hours = |ms: u64| ms as f64 / MS_PER_HOUR;
        let lost = entry.lost_slot_ms.into_iter();
        Self {
            user: crate::non_default(entry.user),
            job: crate::non_default(entry.job_id),
            slot_hours: hours(entry.slot_ms),
            lost_slot_hours: lost.map(|(cause, ms)| (cause, hours(ms))).collect(),
            gpu_utilization: entry.gpu_utilization,
        }
    }
}
