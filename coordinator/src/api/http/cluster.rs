//! HTTP handlers for the coordinators' status and the health checks.

use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use convoy_proto::v1;
use convoy_proto::v1::coordinators_server::Coordinators;
use convoy_status::Cluster;
use tokio::time::timeout;
use tonic::Request;

use super::super::Api;
use super::super::events::ReadSource;
use super::extract::{Checked, Freshness, read_source};
use super::problem::{ApiError, ErrorResponses};

/// The leader loop counts as stalled if it doesn't respond within this time.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of committed entries that a healthy follower may not yet have applied under write
/// load.
const MAX_APPLY_LAG: u64 = 10_000;

/// Get the status of the coordinators
///
/// Only the leader knows the replication progress of the others.
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster", params(Freshness), responses((status = 200, body = Cluster), ErrorResponses))]
pub(super) async fn cluster(
    State(api): State<Api>,
    Checked(Query(Freshness { stale })): Checked<Query<Freshness>>,
) -> Result<Json<Cluster>, ApiError> {
    let any = read_source(stale) == ReadSource::Local;
    let status = api.status(Request::new(v1::StatusRequest { any })).await?;
    Ok(Json(status.into_inner().into()))
}

/// Liveness probe: fails if the process is unresponsive and should be restarted.
pub(super) async fn livez(State(api): State<Api>) -> (StatusCode, String) {
    let request = Request::new(v1::StatusRequest { any: true });
    match timeout(HEALTH_TIMEOUT, api.status(request)).await {
        Ok(Ok(status)) => {
            let id = status.into_inner().id;
            (StatusCode::OK, format!("coordinator {id} lives\n"))
        }
        Ok(Err(error)) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{}\n", error.message()),
        ),
        Err(_) => {
            let text = format!("the coordinator did not respond within {HEALTH_TIMEOUT:?}\n");
            (StatusCode::SERVICE_UNAVAILABLE, text)
        }
    }
}

/// Readiness probe: whether a load balancer should send requests to this coordinator.
pub(super) async fn readyz(State(api): State<Api>) -> (StatusCode, String) {
    let request = Request::new(v1::StatusRequest { any: true });
    let status = match timeout(HEALTH_TIMEOUT, api.status(request)).await {
        Ok(Ok(status)) => status.into_inner(),
        // Let the liveness probe try again and describe the failure.
        Ok(Err(_)) | Err(_) => return livez(State(api)).await,
    };
    let lag = status.commit.saturating_sub(status.applied);
    match status.leader {
        None => (
            StatusCode::SERVICE_UNAVAILABLE,
            "no leader is known: an election is under way, or no majority of the coordinators is reachable\n".to_owned(),
        ),
        Some(_) if lag > MAX_APPLY_LAG => {
            let text = format!("this coordinator is {lag} entries behind the committed log\n");
            (StatusCode::SERVICE_UNAVAILABLE, text)
        }
        Some(leader) => (StatusCode::OK, format!("coordinator {leader} leads\n")),
    }
}
