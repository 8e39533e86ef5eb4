//! Converts a job's scheduling request and a user's limits to and from protobuf.

use convoy_common::scheduling::{InvalidPriority, JobRequest, Priority};
use convoy_common::user_limits::UserLimits;
use convoy_proto::v1;

#[must_use]
pub fn request(request: &JobRequest) -> v1::JobRequest {
    v1::JobRequest {
        min_workers: request.min_workers,
        priority: request.priority.to_string(),
        required_labels: request.required_labels.clone(),
        time_limit_s: request.time_limit_s,
    }
}

/// A missing request or priority gets the default.
///
/// # Errors
/// If its priority is unknown.
pub fn parse_request(request: Option<v1::JobRequest>) -> Result<JobRequest, InvalidPriority> {
    let request = request.unwrap_or_default();
    Ok(JobRequest {
        min_workers: request.min_workers,
        priority: match request.priority.as_str() {
            "" => Priority::default(),
            priority => priority.parse()?,
        },
        required_labels: request.required_labels,
        time_limit_s: request.time_limit_s.filter(|seconds| *seconds > 0),
    })
}

#[must_use]
pub fn limits(limits: UserLimits) -> v1::UserLimits {
    v1::UserLimits {
        max_slots: limits.max_slots,
        max_priority: limits.max_priority.map(|priority| priority.to_string()),
        command_time_limit_s: limits.command_time_limit_s,
        max_jobs: limits.max_jobs,
        max_stored_bytes: limits.max_stored_bytes,
    }
}

/// # Errors
/// If the priority is unknown.
pub fn parse_limits(limits: v1::UserLimits) -> Result<UserLimits, InvalidPriority> {
    Ok(UserLimits {
        max_slots: limits.max_slots,
        max_priority: limits.max_priority.map(|text| text.parse()).transpose()?,
        command_time_limit_s: limits.command_time_limit_s,
        max_jobs: limits.max_jobs,
        max_stored_bytes: limits.max_stored_bytes,
    })
}
