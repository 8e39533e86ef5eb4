//! Status API types for the scheduler: a job's queue position and each user's slot usage.

use std::collections::BTreeMap;

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A job's scheduling options and queue position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Scheduling {
    /// The minimum size of a resizable job; null if it needs exactly `workers_wanted`.
    pub min_workers: Option<u32>,
    /// `high`, `normal` or `low`.
    pub priority: String,
    /// Labels that each of its nodes must have.
    pub required_labels: BTreeMap<String, String>,
    /// How long the job may hold slots; null without a limit.
    pub time_limit_seconds: Option<u64>,
    /// The number of workers granted by the scheduler, without spares; 0 while queued.
    pub size: u32,
    /// The position in the queue, from 1; null unless the job is waiting for slots that it can get.
    pub position: Option<u32>,
    /// The estimated start time; null unless the jobs ahead have measured rates.
    pub expected_start_unix_ms: Option<u64>,
    /// Whether the job needs more slots than its eligible nodes have.
    pub never_fits: bool,
}

/// The slot usage of all users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    /// The users with an active job or a quota, sorted by name.
    pub users: Vec<UserUsage>,
}

/// The slots that one user holds and is waiting for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserUsage {
    /// Null for the jobs that no user submitted.
    pub user: Option<String>,
    /// Slots that are guaranteed; null without a quota.
    pub quota: Option<u32>,
    /// Slots held by the user's workers.
    pub slots: u32,
    /// Jobs that were given slots.
    pub running_jobs: u32,
    /// Jobs in the queue.
    pub queued_jobs: u32,
    /// Slots that the queued jobs need to start.
    pub queued_slots: u32,
}

impl From<v1::Scheduling> for Scheduling {
    fn from(scheduling: v1::Scheduling) -> Self {
        let request = scheduling.request.unwrap_or_default();
        Self {
            min_workers: request.min_workers,
            priority: request.priority,
            required_labels: request.required_labels,
            time_limit_seconds: request.time_limit_s,
            size: scheduling.size,
            position: scheduling.position,
            expected_start_unix_ms: scheduling.expected_start_unix_ms,
            never_fits: scheduling.never_fits,
        }
    }
}

impl From<v1::UsageReply> for Usage {
    fn from(reply: v1::UsageReply) -> Self {
        let users = reply.users.into_iter().map(|user| UserUsage {
            user: crate::non_default(user.user),
            quota: crate::non_default(user.quota),
            slots: user.slots,
            running_jobs: user.running_jobs,
            queued_jobs: user.queued_jobs,
            queued_slots: user.queued_slots,
        });
        Self {
            users: users.collect(),
        }
    }
}
