//! HTTP handlers that change state: they submit, cancel, pause and resume jobs, and drain and
//! remove nodes.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use axum::Json;
use axum::extract::{FromRequestParts, Path, Query, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use convoy_access::gate::Principal;
use convoy_common::limits::CANCEL_POLL_PERIOD;
use convoy_common::scheduling::{JobRequest, Priority};
use convoy_common::spec::JobSpec;
use convoy_state_machine::Command;
use convoy_state_machine::command::Origin;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::super::{Api, callers, convert};
use super::extract::{Checked, JsonBody, RawBody};
use super::forward::IDEMPOTENCY_KEY;
use super::problem::{ApiError, ErrorResponses};
use crate::leader::{Event, StateChange, Submission, WriteRequest};

/// A job to train.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewJob {
    /// The job spec with the keys that `convoy schema` lists. A relative path starts from the work
    /// folder of each node that runs the job.
    #[schema(value_type = Object)]
    spec: Box<RawValue>,
    /// The maximum number of workers, or the exact number if `min_workers` is omitted.
    #[schema(minimum = 1)]
    workers: u32,
    /// The minimum number of workers. The scheduler resizes the job between this and `workers`.
    #[schema(minimum = 1)]
    min_workers: Option<u32>,
    /// `high`, `normal` (the default) or `low`.
    #[serde(default)]
    #[schema(value_type = String, required = false)]
    priority: Priority,
    /// Labels that each of the job's nodes must have.
    #[serde(default)]
    required_labels: BTreeMap<String, String>,
    /// How long the job may hold slots. When the limit is reached, a training job is checkpointed
    /// and paused, and a job that runs a command fails.
    #[schema(value_type = Option<u64>, minimum = 1)]
    time_limit_seconds: Option<NonZeroU64>,
}

/// Query parameters that accompany a TOML spec.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct TomlJob {
    /// The maximum number of workers. Only for a TOML body, which can't carry it.
    #[param(minimum = 1)]
    workers: Option<u32>,
    /// The minimum number of workers. Only for a TOML body.
    #[param(minimum = 1)]
    min_workers: Option<u32>,
    /// The job's priority. Only for a TOML body.
    #[param(value_type = Option<String>)]
    priority: Option<Priority>,
}

/// The result of a submission.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct NewId {
    /// The id of the new job.
    job: String,
}

/// Submit a job
///
/// The body is either `application/json` as described, or the contents of a spec file as
/// `application/toml`. Repeating a request with the same `Idempotency-Key` doesn't submit a second
/// job.
#[utoipa::path(
    post, path = "/v1/jobs", tag = "jobs",
    params(TomlJob, ("Idempotency-Key" = Option<String>, Header, description = "A unique key for safe retries")),
    request_body(content((NewJob = "application/json"), (String = "application/toml"))),
    responses((status = 201, body = NewId), ErrorResponses)
)]
pub(super) async fn submit(
    State(api): State<Api>,
    requester: Requester,
    Checked(Query(params)): Checked<Query<TomlJob>>,
    body: RawBody,
) -> Result<(StatusCode, Json<NewId>), ApiError> {
    let query_request = JobRequest {
        min_workers: params.min_workers,
        priority: params.priority.unwrap_or_default(),
        ..JobRequest::default()
    };
    // A TOML body holds only the spec, so the size and priority come from the URL. Any other body
    // must be JSON, which holds all of them.
    let (spec, workers, mut request) = match (body.media_type.as_str(), params.workers) {
        ("application/toml", Some(workers)) => (from_toml(&body)?, workers, query_request),
        ("application/toml", None) => {
            let detail = "a spec in TOML needs the number of workers in the URL, for example POST /v1/jobs?workers=2";
            return Err(ApiError::invalid(detail));
        }
        (_, Some(_)) => {
            let detail = "`workers` must be in the body, next to `spec`, in a JSON request";
            return Err(ApiError::invalid(detail));
        }
        (_, None) if !query_request.is_default() => {
            let detail = "`min_workers` and `priority` must be in the body, next to `spec`, in a JSON request";
            return Err(ApiError::invalid(detail));
        }
        (_, None) => {
            let NewJob {
                spec,
                workers,
                min_workers,
                priority,
                required_labels,
                time_limit_seconds,
            } = body.json()?;
            (
                JobSpec::from_json(spec.get()),
                workers,
                JobRequest {
                    min_workers,
                    priority,
                    required_labels,
                    time_limit_s: time_limit_seconds.map(NonZeroU64::get),
                },
            )
        }
    };
    let submission = Box::new(Submission {
        origin: requester.origin,
        spec: callers::validate_spec(&requester.caller, spec, workers, &mut request)?,
        workers,
        request,
    });
    let job = api
        .call_leader(|reply| Event::client(WriteRequest::Submit { submission, reply }))
        .await?;
    let job = job.to_string();
    Ok((StatusCode::CREATED, Json(NewId { job })))
}

/// The outer error means that the body is not text; the inner one that the spec is invalid.
fn from_toml(body: &RawBody) -> Result<Result<JobSpec, convoy_common::spec::SpecErrors>, ApiError> {
    let text = std::str::from_utf8(&body.bytes);
    let text = text.map_err(|_| ApiError::invalid("the spec is not valid UTF-8"))?;
    Ok(JobSpec::parse(text, "job spec"))
}

/// The reason for an action.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Why {
    /// Recorded and shown to other users.
    #[schema(example = "wrong learning rate")]
    reason: String,
}

/// Options for cancelling a job.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct CancelOptions {
    /// End the job at once, and lose the steps since its newest checkpoint.
    #[serde(default)]
    now: bool,
}

/// Cancel a job
///
/// The job saves its last complete step, and the response comes once it has ended.
#[utoipa::path(post, path = "/v1/jobs/{job}/cancel", tag = "jobs", params(("job" = String, Path, description = "Its id"), CancelOptions), request_body = Option<Why>, responses((status = 204), ErrorResponses))]
pub(super) async fn cancel(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    Checked(Query(CancelOptions { now })): Checked<Query<CancelOptions>>,
    requester: Requester,
    JsonBody(Why { reason }): JsonBody<Why>,
) -> Result<StatusCode, ApiError> {
    let job = convert::job_id(&job)?;
    let origin = Some(requester.origin.clone());
    while !now && api.cancel_later(&job, &reason, &origin).await? {
        tokio::time::sleep(CANCEL_POLL_PERIOD).await;
    }
    change_state(&api, Command::CancelJob { job, reason }, requester).await
}

/// Pause a job
///
/// The job's workers save its state and exit, which frees their slots.
#[utoipa::path(post, path = "/v1/jobs/{job}/pause", tag = "jobs", params(("job" = String, Path, description = "Its id")), request_body = Option<Why>, responses((status = 204), ErrorResponses))]
pub(super) async fn pause(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    requester: Requester,
    JsonBody(Why { reason }): JsonBody<Why>,
) -> Result<StatusCode, ApiError> {
    let job = convert::job_id(&job)?;
    change_state(&api, Command::PauseJob { job, reason }, requester).await
}

/// Where a job resumes.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Resumption {
    /// Restart from the first step instead of the latest state. Rejected while the job is training.
    from_start: bool,
}

/// Resume a paused, cancelled or failed job
#[utoipa::path(post, path = "/v1/jobs/{job}/resume", tag = "jobs", params(("job" = String, Path, description = "Its id")), request_body = Option<Resumption>, responses((status = 204), ErrorResponses))]
pub(super) async fn resume(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    requester: Requester,
    JsonBody(Resumption { from_start }): JsonBody<Resumption>,
) -> Result<StatusCode, ApiError> {
    let job = convert::job_id(&job)?;
    change_state(&api, StateChange::ResumeJob { job, from_start }, requester).await
}

async fn change_state(
    api: &Api,
    change: impl Into<StateChange>,
    requester: Requester,
) -> Result<StatusCode, ApiError> {
    api.change_state(change, Some(requester.origin)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Drain a node: move its workers away without losing a step, and schedule no new ones
#[utoipa::path(post, path = "/v1/nodes/{node}/drain", tag = "nodes", params(("node" = String, Path, description = "Its id")), request_body = Option<Why>, responses((status = 204), ErrorResponses))]
pub(super) async fn drain(
    State(api): State<Api>,
    Checked(Path(node)): Checked<Path<String>>,
    requester: Requester,
    JsonBody(Why { reason }): JsonBody<Why>,
) -> Result<StatusCode, ApiError> {
    let (node, reason) = (convert::node_id(node)?, Some(reason));
    change_state(&api, Command::DrainNode { node, reason }, requester).await
}

/// Let a drained node accept workers again
#[utoipa::path(delete, path = "/v1/nodes/{node}/drain", tag = "nodes", params(("node" = String, Path, description = "Its id")), responses((status = 204), ErrorResponses))]
pub(super) async fn undrain(
    State(api): State<Api>,
    Checked(Path(node)): Checked<Path<String>>,
    requester: Requester,
) -> Result<StatusCode, ApiError> {
    let node = convert::node_id(node)?;
    change_state(&api, Command::DrainNode { node, reason: None }, requester).await
}

/// Options for removing a node.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RemovalOptions {
    /// Remove the node even if it has the only copy of a job's checkpoint, code or other files.
    force: Option<bool>,
}

/// Remove a node whose machine is gone
///
/// Rejected while the node's agent is still alive, its workers may still belong to jobs, or it has
/// the only copy of a job's checkpoint, code, losses or output files.
#[utoipa::path(delete, path = "/v1/nodes/{node}", tag = "nodes", params(("node" = String, Path, description = "Its id"), RemovalOptions), responses((status = 204), ErrorResponses))]
pub(super) async fn remove_node(
    State(api): State<Api>,
    Checked(Query(options)): Checked<Query<RemovalOptions>>,
    Checked(Path(node)): Checked<Path<String>>,
    requester: Requester,
) -> Result<StatusCode, ApiError> {
    let (node, force) = (convert::node_id(node)?, options.force.unwrap_or(false));
    change_state(&api, StateChange::RemoveNode { node, force }, requester).await
}

/// The caller of a mutating request, and the origin by which retries are deduplicated.
pub(super) struct Requester {
    caller: Principal,
    pub(super) origin: Origin,
}

/// Each request counts as a separate client with a single command. The client id is the idempotency
/// key that [`super::forward`] sets.
impl FromRequestParts<Api> for Requester {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        let key = parts.headers.get(IDEMPOTENCY_KEY);
        let key = key.and_then(|key| key.to_str().ok()).unwrap_or_default();
        if key.is_empty() {
            return Err(ApiError::invalid(
                "the Idempotency-Key header must contain only visible ASCII characters",
            ));
        }
        let caller = api.caller(&parts.extensions)?;
        let origin = Origin {
            client_id: format!("http {key}"),
            sequence: 1,
            actor: caller.actor().cloned(),
        };
        Ok(Self { caller, origin })
    }
}
