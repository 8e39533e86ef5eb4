//! Sizes and priorities of jobs, and quotas of users.

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use convoy_status::Usage;
use serde::Deserialize;
use utoipa::ToSchema;

use super::super::{Api, convert};
use super::commands::Sender;
use super::extract::{Checked, Content, Freshness, source};
use super::problem::{Refusal, Refusals};
use crate::leader::ClientRequest;

/// What is left out stays as it is.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JobChange {
    /// The most workers; exactly so many without `min_workers`.
    #[schema(minimum = 1)]
    workers: Option<u32>,
    /// The fewest; only together with `workers`.
    #[schema(minimum = 1)]
    min_workers: Option<u32>,
    /// `high`, `normal` or `low`.
    priority: Option<String>,
}

/// Change the size or the priority of a job
#[utoipa::path(post, path = "/v1/jobs/{job}/scheduling", tag = "jobs", params(("job" = String, Path, description = "Its id")), request_body = JobChange, responses((status = 204), Refusals))]
pub(super) async fn change(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    sender: Sender,
    content: Content,
) -> Result<StatusCode, Refusal> {
    let change: JobChange = content.json()?;
    let change = convert::job_change(
        change.workers,
        change.min_workers,
        change.priority.as_deref(),
    )?;
    api.order(&job, change, Some(sender.origin)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// What each user holds and waits for
#[utoipa::path(get, path = "/v1/usage", tag = "cluster", params(Freshness), responses((status = 200, body = Usage), Refusals))]
pub(super) async fn usage(
    State(api): State<Api>,
    Checked(Query(Freshness { stale })): Checked<Query<Freshness>>,
) -> Result<Json<Usage>, Refusal> {
    let cluster = api
        .ask(|reply| source(stale).event(ClientRequest::State { reply }))
        .await?;
    Ok(Json(convert::usage(&cluster).into()))
}

/// Slots that a user's jobs get before those of others.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Quota {
    /// 0 removes the quota.
    slots: u32,
}

/// Set the quota of a user
#[utoipa::path(post, path = "/v1/quotas/{user}", tag = "cluster", params(("user" = String, Path, description = "Their name")), request_body = Quota, responses((status = 204), Refusals))]
pub(super) async fn set_quota(
    State(api): State<Api>,
    Checked(Path(user)): Checked<Path<String>>,
    sender: Sender,
    content: Content,
) -> Result<StatusCode, Refusal> {
    let Quota { slots } = content.json()?;
    api.change_quota(user, slots, Some(sender.origin)).await?;
    Ok(StatusCode::NO_CONTENT)
}
