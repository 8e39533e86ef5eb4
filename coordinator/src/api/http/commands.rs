//! Requests that change something.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{FromRequestParts, Path, Query, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use convoy_access::gate::Principal;
use convoy_common::scheduling::{JobRequest, Priority};
use convoy_common::spec::JobSpec;
use convoy_state_machine::command::Origin;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::super::{Api, callers, convert};
use super::extract::{Checked, Content, JsonBody};
use super::forward::IDEMPOTENCY_KEY;
use super::problem::{Refusal, Refusals};
use crate::leader::{ClientRequest, Event, JobOrder, Submission};

/// A job to train.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewJob {
    /// The job spec with the keys that `convoy schema` lists. A relative path starts from the work folder of each node that runs the job.
    #[schema(value_type = Object)]
    spec: Box<RawValue>,
    /// The most workers; exactly so many without `min_workers`.
    #[schema(minimum = 1)]
    workers: u32,
    /// The fewest: the scheduler resizes the job between both.
    #[schema(minimum = 1)]
    min_workers: Option<u32>,
    /// `high`, `normal` (the default) or `low`.
    #[serde(default)]
    #[schema(value_type = String, required = false)]
    priority: Priority,
    /// Labels that each of its nodes must have.
    #[serde(default)]
    required_labels: BTreeMap<String, String>,
}

/// What goes with a spec in TOML.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct TomlJob {
    /// The most workers; with a spec in TOML, where the body has no place for it.
    #[param(minimum = 1)]
    workers: Option<u32>,
    /// As in the body of JSON.
    #[param(minimum = 1)]
    min_workers: Option<u32>,
    /// As in the body of JSON.
    #[param(value_type = Option<String>)]
    priority: Option<Priority>,
}

/// The job that came of it.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct NewId {
    /// Its id.
    job: String,
}

/// Submit a job
///
/// The body is `application/json` as described, or a spec as it stands in its file, as `application/toml`. A request that is sent again
/// with the same `Idempotency-Key` submits nothing anew.
#[utoipa::path(
    post, path = "/v1/jobs", tag = "jobs",
    params(TomlJob, ("Idempotency-Key" = Option<String>, Header, description = "Names this submission")),
    request_body(content((NewJob = "application/json"), (String = "application/toml"))),
    responses((status = 201, body = NewId), Refusals)
)]
pub(super) async fn submit(
    State(api): State<Api>,
    sender: Sender,
    Checked(Query(toml)): Checked<Query<TomlJob>>,
    content: Content,
) -> Result<(StatusCode, Json<NewId>), Refusal> {
    let in_query = JobRequest {
        min_workers: toml.min_workers,
        priority: toml.priority.unwrap_or_default(),
        ..JobRequest::default()
    };
    let (spec, workers, request) = match (content.kind.as_str(), toml.workers) {
        ("application/toml", Some(workers)) => (from_toml(&content)?, workers, in_query),
        ("application/toml", None) => {
            let detail = "a spec in TOML needs the number of workers: POST /v1/jobs?workers=2";
            return Err(Refusal::invalid(detail));
        }
        (_, Some(_)) => {
            let detail = "`workers` stands in the body, beside `spec`, where that is JSON";
            return Err(Refusal::invalid(detail));
        }
        (_, None) if !in_query.is_default() => {
            let detail =
                "`min_workers` and `priority` stand in the body, beside `spec`, where that is JSON";
            return Err(Refusal::invalid(detail));
        }
        (_, None) => {
            let NewJob {
                spec,
                workers,
                min_workers,
                priority,
                required_labels,
            } = content.json()?;
            (
                JobSpec::from_json(spec.get()),
                workers,
                JobRequest {
                    min_workers,
                    priority,
                    required_labels,
                },
            )
        }
    };
    let submission = Box::new(Submission {
        origin: sender.origin,
        spec: callers::accepted_spec(&sender.caller, spec)?,
        workers,
        request,
    });
    api.await_first_version().await?;
    let job = api
        .ask(|reply| Event::Client(ClientRequest::Submit { submission, reply }))
        .await?;
    let job = job.to_string();
    Ok((StatusCode::CREATED, Json(NewId { job })))
}

fn from_toml(
    content: &Content,
) -> Result<Result<JobSpec, convoy_common::spec::SpecErrors>, Refusal> {
    let text = std::str::from_utf8(&content.bytes);
    let text = text.map_err(|_| Refusal::invalid("the spec is no UTF-8"))?;
    Ok(JobSpec::parse(text, "job spec"))
}

/// Why something is done.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Why {
    /// For everyone who looks at it later.
    #[schema(example = "wrong learning rate")]
    reason: String,
}

/// Cancel a job
#[utoipa::path(post, path = "/v1/jobs/{job}/cancel", tag = "jobs", params(("job" = String, Path, description = "Its id")), request_body = Option<Why>, responses((status = 204), Refusals))]
pub(super) async fn cancel(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    sender: Sender,
    JsonBody(Why { reason }): JsonBody<Why>,
) -> Result<StatusCode, Refusal> {
    order(&api, &job, JobOrder::Cancel { reason }, sender).await
}

/// Pause a job
///
/// All its workers save its state and leave; their slots are free for others.
#[utoipa::path(post, path = "/v1/jobs/{job}/pause", tag = "jobs", params(("job" = String, Path, description = "Its id")), request_body = Option<Why>, responses((status = 204), Refusals))]
pub(super) async fn pause(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    sender: Sender,
    JsonBody(Why { reason }): JsonBody<Why>,
) -> Result<StatusCode, Refusal> {
    order(&api, &job, JobOrder::Pause { reason }, sender).await
}

/// From where a job goes on.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Resumption {
    /// From its first step, not from its newest state; refused while workers train it.
    from_start: bool,
}

/// Continue a job that was paused or cancelled, or failed
#[utoipa::path(post, path = "/v1/jobs/{job}/resume", tag = "jobs", params(("job" = String, Path, description = "Its id")), request_body = Option<Resumption>, responses((status = 204), Refusals))]
pub(super) async fn resume(
    State(api): State<Api>,
    Checked(Path(job)): Checked<Path<String>>,
    sender: Sender,
    JsonBody(Resumption { from_start }): JsonBody<Resumption>,
) -> Result<StatusCode, Refusal> {
    order(&api, &job, JobOrder::Resume { from_start }, sender).await
}

async fn order(
    api: &Api,
    job: &str,
    order: JobOrder,
    sender: Sender,
) -> Result<StatusCode, Refusal> {
    api.order(job, order, Some(sender.origin)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Let all workers leave a node, without a lost step, and place no others there
#[utoipa::path(post, path = "/v1/nodes/{node}/drain", tag = "nodes", params(("node" = String, Path, description = "Its id")), request_body = Option<Why>, responses((status = 204), Refusals))]
pub(super) async fn drain(
    State(api): State<Api>,
    Checked(Path(node)): Checked<Path<String>>,
    sender: Sender,
    JsonBody(Why { reason }): JsonBody<Why>,
) -> Result<StatusCode, Refusal> {
    set_drain(&api, node, Some(reason), sender).await
}

/// Let a node take workers again
#[utoipa::path(delete, path = "/v1/nodes/{node}/drain", tag = "nodes", params(("node" = String, Path, description = "Its id")), responses((status = 204), Refusals))]
pub(super) async fn undrain(
    State(api): State<Api>,
    Checked(Path(node)): Checked<Path<String>>,
    sender: Sender,
) -> Result<StatusCode, Refusal> {
    set_drain(&api, node, None, sender).await
}

/// How a node is taken off the list.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RemovalOptions {
    /// Also if it has the only copy of a checkpoint.
    force: Option<bool>,
}

/// Take a node off the list whose machine is gone
///
/// Refused while its agent is heard, workers there may still belong to jobs, or it has the only
/// copy of a checkpoint.
#[utoipa::path(delete, path = "/v1/nodes/{node}", tag = "nodes", params(("node" = String, Path, description = "Its id"), RemovalOptions), responses((status = 204), Refusals))]
pub(super) async fn remove_node(
    State(api): State<Api>,
    Checked(Query(options)): Checked<Query<RemovalOptions>>,
    Checked(Path(node)): Checked<Path<String>>,
    sender: Sender,
) -> Result<StatusCode, Refusal> {
    let (node, origin) = (convert::node_id(node)?, Some(sender.origin));
    api.ask(|reply| {
        Event::Client(ClientRequest::RemoveNode {
            node,
            force: options.force.unwrap_or(false),
            origin,
            reply,
        })
    })
    .await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn set_drain(
    api: &Api,
    node: String,
    reason: Option<String>,
    sender: Sender,
) -> Result<StatusCode, Refusal> {
    api.drain(node, reason, Some(sender.origin)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Who sent a request that changes something.
pub(super) struct Sender {
    caller: Principal,
    pub(super) origin: Origin,
}

/// Each request is a client of its own, that wants one thing; [`super::forward`] names it.
impl FromRequestParts<Api> for Sender {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Refusal> {
        let key = parts.headers.get(IDEMPOTENCY_KEY);
        let key = key.and_then(|key| key.to_str().ok()).unwrap_or_default();
        if key.is_empty() {
            return Err(Refusal::invalid("the Idempotency-Key is no visible ASCII"));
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
