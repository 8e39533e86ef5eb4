//! Converts a job's scheduling request to and from protobuf.

use convoy_common::scheduling::{InvalidPriority, JobRequest, Priority};
use convoy_proto::v1;

#[must_use]
pub fn request(request: &JobRequest) -> v1::JobRequest {
    v1::JobRequest {
        min_workers: request.min_workers,
        priority: request.priority.to_string(),
        required_labels: request.required_labels.clone(),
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
    })
}
