//! The status API (JSON over HTTP, on the gRPC port) and the dashboard built on it.
//!
//! Handlers query the leader loop like their gRPC counterparts and respond with `convoy_status`
//! types. Their doc comments become `/openapi.json`. Any coordinator accepts requests: [`forward`]
//! proxies those that need the leader.
//!
//! **Invariant:** [`guard`] protects everything except the dashboard's files, `/openapi.json` and
//! the two health checks.
//! **Invariant:** nothing is decided here.

mod cluster;
mod commands;
mod dashboard;
mod events;
mod extract;
mod forward;
mod guard;
mod images;
mod jobs;
mod metrics;
mod nodes;
mod problem;
mod profiles;
mod queue;
mod rules;

use axum::extract::{DefaultBodyLimit, Request};
use axum::http::header::CONTENT_TYPE;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use convoy_common::limits::MAX_SPEC_BYTES;
use tonic::Status;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Api;
use super::forwarding::Forwarder;
pub(super) use events::MAX_STREAMS;
use guard::AccessGuard;
pub(super) use images::MAX_IMAGE_REQUESTS;
use problem::ApiError;

/// The largest body is a submission: a spec plus its envelope.
const MAX_BODY_BYTES: usize = MAX_SPEC_BYTES + (64 << 10);

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Convoy",
        description = "Monitor and control a Convoy cluster. Any coordinator accepts requests: a follower \
                       forwards them to the leader, unless `stale=ok` lets it answer from its own copy of the \
                       state. Timestamps are Unix time in milliseconds. Except on loopback, each request needs \
                       `Authorization: Bearer TOKEN`; `convoy token` prints a token. Viewers can read, members \
                       can also change their own jobs, and admins can change everything.",
        license(name = "MIT OR Apache-2.0", identifier = "MIT OR Apache-2.0"),
    ),
    tags(
        (name = "jobs", description = "Training runs"),
        (name = "nodes", description = "Machines with workers"),
        (name = "cluster", description = "Coordinators and cluster events"),
    )
)]
struct Description;

/// All routes other than gRPC.
pub(super) fn routes(api: Api, forwarder: Forwarder) -> Router {
    let access_guard = AccessGuard::new(api.gate.clone());
    let (documented_routes, document) = OpenApiRouter::with_openapi(Description::openapi())
        .routes(routes!(cluster::cluster))
        .routes(routes!(events::events))
        .routes(routes!(nodes::nodes))
        .routes(routes!(nodes::node, commands::remove_node))
        .routes(routes!(commands::drain, commands::undrain))
        .routes(routes!(jobs::jobs, commands::submit))
        .routes(routes!(jobs::job))
        .routes(routes!(jobs::curve))
        .routes(routes!(jobs::history))
        .routes(routes!(jobs::spec))
        .routes(routes!(jobs::checkpoints))
        .routes(routes!(jobs::log))
        .routes(routes!(images::images))
        .routes(routes!(images::image))
        .routes(routes!(profiles::stacks))
        .routes(routes!(profiles::profile, profiles::start_profile))
        .routes(routes!(profiles::trace))
        .routes(routes!(events::job_events))
        .routes(routes!(events::live))
        .routes(routes!(commands::cancel))
        .routes(routes!(commands::pause))
        .routes(routes!(commands::resume))
        .routes(routes!(queue::change))
        .routes(routes!(queue::usage))
        .routes(routes!(queue::usage_history))
        .routes(routes!(queue::set_quota))
        .split_for_parts();
    let document = Json(document);
    // A layer wraps only the routes added before it. So `/metrics` is guarded but never forwarded,
    // and the routes added to `guarded` below are neither.
    let guarded = documented_routes
        .layer(from_fn_with_state(forwarder, forward::to_leader))
        .route("/metrics", get(metrics::metrics))
        .layer(from_fn_with_state(access_guard.clone(), guard::guard));
    guarded
        .route("/livez", get(cluster::livez))
        .route("/readyz", get(cluster::readyz))
        .route("/openapi.json", get(async move || document.clone()))
        .merge(dashboard::files(access_guard))
        .fallback(not_found)
        .method_not_allowed_fallback(async || ApiError::method_not_allowed())
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn(dashboard::add_security_headers))
        .layer(from_fn(guard::ensure_host_header))
        .with_state(api)
}

/// The fallback route. Unknown gRPC calls get `Unimplemented` instead of a 404.
async fn not_found(request: Request) -> Response {
    let content_type = request.headers().get(CONTENT_TYPE);
    if content_type
        .is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/grpc"))
    {
        let status = Status::unimplemented(format!("unknown gRPC method {}", request.uri().path()));
        return status.into_http();
    }
    let path = request.uri().path();
    ApiError::not_found(format!(
        "there is nothing at {path}; /openapi.json lists the endpoints"
    ))
    .into_response()
}
