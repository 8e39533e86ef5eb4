//! The view of a job's scheduling request and queue position.

use convoy_common::scheduling::JobRequest;

use crate::cluster::Cluster;
use crate::job::Job;
use crate::scheduler::Plan;

/// A job's scheduling status. It is part of both the job view and the job list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchedulingView {
    /// The request as submitted or last changed.
    pub request: JobRequest,
    /// The number of workers, without standby spares; see [`Job::active_size`].
    pub size: u32,
    /// The position in the queue, from 1; see [`crate::scheduler::JobPlan::position`].
    pub position: Option<u32>,
    /// See [`crate::scheduler::JobPlan::expected_start_unix_ms`].
    pub expected_start_unix_ms: Option<u64>,
    /// See [`crate::scheduler::JobPlan::never_fits`].
    pub never_fits: bool,
}

impl SchedulingView {
    pub(super) fn new(cluster: &Cluster, job: &Job, plan: &Plan) -> Self {
        let queued = plan.job(job).filter(|_| job.is_queued());
        Self {
            request: job.request.clone(),
            size: job.active_size(),
            position: queued.and_then(|plan| plan.position),
            expected_start_unix_ms: queued.and_then(|plan| plan.expected_start_unix_ms),
            never_fits: plan.never_fits(cluster, job),
        }
    }
}
