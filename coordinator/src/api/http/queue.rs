//! HTTP handlers for job sizes and priorities, and for users' quotas and usage.

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use convoy_status::{Usage, UsageHistory};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::super::{Api, convert};
use super::commands::Requester;
use super::extract::{Checked, Freshness, RawBody, Stale, read_source};
use super::problem::{ApiError, ErrorResponses};

/// Omitted fields are left unchanged.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JobChange {
    /// The maximum number of workers, or the exact number if `min_workers` is omitted.
    #[schema(minimum = 1)]
    workers: Option<u32>,
    /// The minimum number of workers. Requires `workers`.
    #[schema(minimum = 1)]
    min_workers: Option<u32>,
    /// `high`, `normal` or `low`.
    priority: Option<String>,
}

/// Change the size or the priority of a job
#[utoipa::path(post, path = "/v1/jobs/{job}/scheduling", tag = "jobs", params(("job" = String, Path, description = "Its id")), request_body = JobChange, responses((status = 204), ErrorResponses))]
pub(super) async fn change(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    requester: Requester,
    body: RawBody,
) -> Result<StatusCode, ApiError> {
    let change: JobChange = body.json()?;
    let change = convert::job_change(
        &job,
        change.workers,
        change.min_workers,
        change.priority.as_deref(),
    )?;
    api.change_state(change, Some(requester.origin)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Get the slots that each user holds and is waiting for
#[utoipa::path(get, path = "/v1/usage", tag = "cluster", params(Freshness), responses((status = 200, body = Usage), ErrorResponses))]
pub(super) async fn usage(
    State(api): State<Api>,
    Checked(Query(Freshness { stale })): Checked<Query<Freshness>>,
) -> Result<Json<Usage>, ApiError> {
    let cluster = api.state(read_source(stale)).await?;
    Ok(Json(convert::usage(&cluster).into()))
}

/// The number of slots that a user's jobs get ahead of other users' jobs.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Quota {
    /// 0 removes the quota.
    slots: u32,
}

/// Set the quota of a user
#[utoipa::path(post, path = "/v1/quotas/{user}", tag = "cluster", params(("user" = String, Path, description = "Their name")), request_body = Quota, responses((status = 204), ErrorResponses))]
pub(super) async fn set_quota(
    State(api): State<Api>,
    Checked(Path(user)): Checked<Path<String>>,
    requester: Requester,
    body: RawBody,
) -> Result<StatusCode, ApiError> {
    let Quota { slots } = body.json()?;
    api.change_quota(user, slots, Some(requester.origin))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct UsagePeriod {
    /// Rounded down to midnight UTC. Default: all that is kept.
    #[serde(default)]
    since_unix_ms: u64,
    /// `ok` lets any coordinator respond from its local state.
    stale: Option<Stale>,
}

/// Get the slot-hours, lost slot-hours and GPU utilization of users and jobs
#[utoipa::path(get, path = "/v1/usage/history", tag = "cluster", params(UsagePeriod), responses((status = 200, body = UsageHistory), ErrorResponses))]
pub(super) async fn usage_history(
    State(api): State<Api>,
    Checked(Query(period)): Checked<Query<UsagePeriod>>,
) -> Result<Json<UsageHistory>, ApiError> {
    let history = api.read_usage_history(period.since_unix_ms, read_source(period.stale));
    Ok(Json(history.await?.into()))
}
