//! The queue: where a job stands in it, and what each user holds.

use std::collections::BTreeMap;

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a job asks of the scheduler, and where it stands in the queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Scheduling {
    /// The fewest workers of a job that may be resized; null if it has exactly `workers_wanted`.
    pub min_workers: Option<u32>,
    /// `high`, `normal` or `low`.
    pub priority: String,
    /// Labels that each of its nodes must have.
    pub required_labels: BTreeMap<String, String>,
    /// Workers that the scheduler gave it; 0 while it is queued.
    pub size: u32,
    /// Its place in the queue, from 1; null unless it waits for slots that it can get.
    pub position: Option<u32>,
    /// An estimate; null unless the jobs before it have measured rates.
    pub expected_start_unix_ms: Option<u64>,
    /// It waits for more slots than the nodes have that it may use.
    pub never_fits: bool,
}

/// What each user holds and waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    /// By name: the users with an open job or a quota.
    pub users: Vec<UserUsage>,
}

/// What one user holds and waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserUsage {
    /// Null for the jobs that no user submitted.
    pub user: Option<String>,
    /// Slots that are guaranteed; null without a quota.
    pub quota: Option<u32>,
    /// Slots that their workers hold.
    pub slots: u32,
    /// Jobs that were given slots.
    pub running_jobs: u32,
    /// Jobs in the queue.
    pub queued_jobs: u32,
    /// Slots that those need to start.
    pub queued_slots: u32,
}

impl From<v1::Scheduling> for Scheduling {
    fn from(scheduling: v1::Scheduling) -> Self {
        let request = scheduling.request.unwrap_or_default();
        Self {
            min_workers: request.min_workers,
            priority: request.priority,
            required_labels: request.required_labels,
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
            user: crate::unless_default(user.user),
            quota: crate::unless_default(user.quota),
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
