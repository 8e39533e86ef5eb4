//! Formats scheduling information for job lists.

use std::collections::BTreeMap;

use convoy_common::scheduling::WorkerRange;
use convoy_status::{JobSummary, Scheduling};

use crate::formatting::one_line;
use crate::timestamps::age;

/// Live and requested workers: `2/4`, or `2/1:8` for a job that may be resized.
pub fn workers(job: &JobSummary) -> String {
    let min = job
        .scheduling
        .as_ref()
        .and_then(|scheduling| scheduling.min_workers);
    format!(
        "{}/{}",
        job.workers_live,
        WorkerRange {
            min,
            max: job.workers_wanted
        }
    )
}

/// Formats the time until a queued job is expected to start, such as `in 12 min`, if it is known.
pub fn expected_start(scheduling: &Scheduling, now_unix_ms: u64) -> Option<String> {
    let start = scheduling.expected_start_unix_ms?;
    Some(format!("in {}", age(now_unix_ms, start)))
}

/// The slots that each user holds, in descending order: `ada 6, bob 2`. `None` if no active job has
/// an owner.
pub fn slots_by_user(jobs: &[JobSummary]) -> Option<String> {
    let mut users: BTreeMap<&str, u32> = BTreeMap::new();
    for job in jobs.iter().filter(|job| job.ended_unix_ms.is_none()) {
        if let Some(owner) = &job.owner {
            let spares = job.capacity.map_or(0, |capacity| capacity.spares_ready);
            *users.entry(owner).or_default() += job.workers_live + spares;
        }
    }
    let mut users = Vec::from_iter(users);
    users.sort_by_key(|(_, slots)| std::cmp::Reverse(*slots));
    let texts = users
        .iter()
        .map(|(user, slots)| format!("{} {slots}", one_line(user)));
    (!users.is_empty()).then(|| Vec::from_iter(texts).join(", "))
}
