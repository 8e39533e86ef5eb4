//! Protobuf conversions for queue positions, job size and priority changes, and per-user usage.

use convoy_common::ids::UserName;
use convoy_common::scheduling::WorkerRange;
use convoy_proto::v1;
use convoy_state_machine::usage_history::{UsageEntry, UsageReport};
use convoy_state_machine::view::{Capacity, CommandView, SchedulingView};
use convoy_state_machine::{Cluster, Command};
use tonic::Status;

pub(super) fn scheduling(scheduling: &SchedulingView) -> v1::Scheduling {
    v1::Scheduling {
        request: Some(convoy_wire::scheduling::request(&scheduling.request)),
        size: scheduling.size,
        position: scheduling.position,
        expected_start_unix_ms: scheduling.expected_start_unix_ms,
        never_fits: scheduling.never_fits,
    }
}

pub(super) fn capacity(capacity: Capacity) -> v1::Capacity {
    v1::Capacity {
        spares_wanted: capacity.spares_wanted,
        spares_ready: capacity.spares_ready,
        speed: capacity.speed,
        speed_after_loss: capacity.speed_after_loss,
    }
}

pub(in crate::api) fn job_change(
    job: &str,
    max: Option<u32>,
    min: Option<u32>,
    priority: Option<&str>,
) -> Result<Command, Status> {
    if min.is_some() && max.is_none() {
        return Err(Status::invalid_argument(
            "`min_workers` can only be set together with `workers` (the maximum number of workers)",
        ));
    }
    let priority = priority.map(str::parse).transpose();
    Ok(Command::ChangeJob {
        workers: max.map(|max| WorkerRange { min, max }),
        priority: priority.map_err(super::incoming::malformed)?,
        job: super::job_id(job)?,
    })
}

pub(in crate::api) fn usage(cluster: &Cluster) -> v1::UsageReply {
    let users = convoy_state_machine::scheduler::usage(cluster).into_iter();
    let users = users.map(|(user, usage)| v1::UserUsage {
        user: super::accounts::user(user),
        quota: usage.quota,
        slots: usage.slots,
        running_jobs: usage.running_jobs,
        queued_jobs: usage.queued_jobs,
        queued_slots: usage.queued_slots,
    });
    v1::UsageReply {
        users: users.collect(),
    }
}

pub(super) fn command(view: CommandView) -> v1::CommandView {
    v1::CommandView {
        restarts: view.restarts,
        max_restarts: view.policy.max_restarts,
        is_resumable: view.policy.is_resumable,
        slots_per_worker: view.slots_per_worker,
        exit_code: view.exit_code.map(u32::from),
        is_watched: view.is_watched,
        steps: view.steps,
        steps_per_second: view.steps_per_second,
    }
}

pub(in crate::api) fn limits(cluster: &Cluster) -> v1::LimitsReply {
    let limits_of = |user| convoy_wire::scheduling::limits(cluster.limits(user));
    let users = cluster.users_with_limits();
    v1::LimitsReply {
        defaults: Some(limits_of(None)),
        users: users
            .map(|user| (user.to_string(), limits_of(Some(user))))
            .collect(),
    }
}

pub(in crate::api) fn limits_change(
    user: Option<String>,
    limits: Option<v1::UserLimits>,
) -> Result<Command, Status> {
    let user = user.map(UserName::try_from).transpose();
    let limits = limits
        .map(convoy_wire::scheduling::parse_limits)
        .transpose();
    Ok(Command::SetLimits {
        user: user.map_err(super::incoming::malformed)?,
        limits: limits.map_err(super::incoming::malformed)?,
    })
}

pub(in crate::api) fn usage_history(report: UsageReport) -> v1::UsageHistoryReply {
    let entry = |entry: UsageEntry| v1::UsageEntry {
        user: super::accounts::user(entry.user.as_ref()),
        job_id: entry.job.map(|job| job.to_string()).unwrap_or_default(),
        slot_ms: entry.slot_ms,
        lost_slot_ms: convoy_wire::lost_time::lost_time(&entry.lost),
        gpu_utilization: entry.gpus.mean(),
    };
    v1::UsageHistoryReply {
        since_unix_ms: report.since_unix_ms,
        users: report.users.into_iter().map(entry).collect(),
        jobs: report.jobs.into_iter().map(entry).collect(),
    }
}
