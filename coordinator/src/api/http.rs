//! The status API: JSON over HTTP on the port of the gRPC services, and the dashboard that is made of it.
//!
//! A handler asks the leader loop what a gRPC call would ask, and answers with the types of `convoy_status`; its description becomes
//! `/openapi.json`. Every coordinator answers: [`forward`] passes on to the leader what only that can say.
//!
//! **Invariant:** [`guard`] stands before everything but the dashboard's own files, the description and the two health checks.
//! **Invariant:** nothing is decided here.

mod cluster;
mod commands;
mod dashboard;
mod events;
mod extract;
mod forward;
mod guard;
mod jobs;
mod metrics;
mod nodes;
mod problem;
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
pub(super) use events::MOST_STREAMS;
use guard::Door;
use problem::Refusal;

/// A submission with its wrapping; everything else is shorter.
const MAX_BODY_BYTES: usize = MAX_SPEC_BYTES + (64 << 10);

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Convoy",
        description = "What a Convoy cluster does and why. Every coordinator answers; a follower asks the leader, unless `stale=ok` allows it \
                       to answer from its own copy. Moments are milliseconds since 1970 in UTC. Off loopback each request carries \
                       `Authorization: Bearer TOKEN`; `convoy token` prints one. A viewer reads, a member also changes their own jobs, an admin everything.",
        license(name = "MIT OR Apache-2.0", identifier = "MIT OR Apache-2.0"),
    ),
    tags(
        (name = "jobs", description = "Training runs"),
        (name = "nodes", description = "Machines with workers"),
        (name = "cluster", description = "Coordinators and what happened"),
    )
)]
struct Description;

/// Everything that is not gRPC.
pub(super) fn routes(api: Api, forwarder: Forwarder) -> Router {
    let door = Door::new(api.gate.clone());
    let (described, document) = OpenApiRouter::with_openapi(Description::openapi())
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
        .routes(routes!(events::job_events))
        .routes(routes!(events::live))
        .routes(routes!(commands::cancel))
        .routes(routes!(commands::pause))
        .routes(routes!(commands::resume))
        .routes(routes!(queue::change))
        .routes(routes!(queue::usage))
        .routes(routes!(queue::set_quota))
        .split_for_parts();
    let document = Json(document);
    let guarded = described
        .layer(from_fn_with_state(forwarder, forward::to_the_leader))
        .route("/metrics", get(metrics::metrics))
        .layer(from_fn_with_state(door.clone(), guard::guard));
    guarded
        .route("/livez", get(cluster::livez))
        .route("/readyz", get(cluster::readyz))
        .route("/openapi.json", get(async move || document.clone()))
        .merge(dashboard::files(door))
        .fallback(nothing_there)
        .method_not_allowed_fallback(async || Refusal::wrong_method())
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn(dashboard::secured))
        .layer(from_fn(guard::name_host))
        .with_state(api)
}

/// Calls of a gRPC service that this build does not have are told so in their own way.
async fn nothing_there(request: Request) -> Response {
    let kind = request.headers().get(CONTENT_TYPE);
    if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        let unknown = Status::unimplemented(format!("no call {}", request.uri().path()));
        return unknown.into_http();
    }
    let what = request.uri().path();
    Refusal::not_found(format!(
        "there is nothing at {what}; /openapi.json lists what there is"
    ))
    .into_response()
}
