//! Middleware that proxies HTTP requests to the leader, so that clients can use any coordinator.
//!
//! Requests are retried briefly during a change of leader, even if the old leader vanished
//! mid-request. Mutating requests get an idempotency key, so a retry doesn't apply them twice.

use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HOST, ORIGIN, TRANSFER_ENCODING};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use convoy_common::address::CoordinatorAddress;
use convoy_consensus::ReplicaId;
use futures::StreamExt;
use tokio::time::{Instant, sleep, timeout};

use super::MAX_BODY_BYTES;
use super::problem::{ApiError, MOVED};
use crate::api::forwarding::Forwarder;
use crate::random::random_u64;

/// A mutating request that is repeated with the same key is applied only once.
pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Marks a forwarded request, so that it isn't forwarded again.
const FORWARDED: HeaderName = HeaderName::from_static("convoy-passed-on");

/// The media type of server-sent events.
pub(super) const EVENT_STREAM: &str = "text/event-stream";

/// How long to retry while there is no leader. Longer than an election; after that the client can
/// retry.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long to wait for the leader's response before retrying. Longer than the longest poll.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends the request to `leader`, and gives up if another coordinator takes over.
async fn forward_once(
    forwarder: &Forwarder,
    leader: ReplicaId,
    address: &CoordinatorAddress,
    request: Request,
) -> Response {
    let response = fetch_response(forwarder, leader, address, mark_forwarded(request));
    let failure = tokio::select! {
        response = timeout(RESPONSE_TIMEOUT, response) => match response {
            Ok(Ok(response)) => return response,
            Ok(Err(error)) => format!("could not be reached: {error}"),
            Err(_) => "did not answer".to_owned(),
        },
        () = forwarder.wait_until_replaced(leader) => "stepped down during the request".to_owned(),
    };
    ApiError::no_leader(format!("the leader at {address} {failure}")).into_response()
}

/// Returns the buffered response, or an event stream that ends when the leader changes.
async fn fetch_response(
    forwarder: &Forwarder,
    leader: ReplicaId,
    address: &CoordinatorAddress,
    request: Request,
) -> Result<Response, String> {
    let (parts, body) = forwarder.send(address, request).await?.into_parts();
    let content_type = parts.headers.get(CONTENT_TYPE);
    let body = if content_type.is_some_and(|content_type| content_type == EVENT_STREAM) {
        let chunks = Body::new(body).into_data_stream();
        Body::from_stream(chunks.take_until(Box::pin(forwarder.wait_until_replaced(leader))))
    } else {
        // No limit is needed: coordinators bound their own responses.
        let bytes = to_bytes(Body::new(body), usize::MAX).await;
        Body::from(bytes.map_err(|error| error.to_string())?)
    };
    Ok(Response::from_parts(parts, body))
}

/// Serves the request here or forwards it to the leader, retrying while there is no leader.
pub(super) async fn to_leader(
    State(forwarder): State<Forwarder>,
    request: Request,
    next: Next,
) -> Response {
    if can_serve_locally(&request) {
        return next.run(request).await;
    }
    let (mut parts, body) = request.into_parts();
    let Ok(body) = to_bytes(body, MAX_BODY_BYTES).await else {
        return ApiError::payload_too_large(MAX_BODY_BYTES).into_response();
    };
    if !parts.method.is_safe() {
        let key = idempotency_key(&parts, &body);
        parts.headers.insert(IDEMPOTENCY_KEY, key);
    }
    let request: axum::http::Request<Bytes> = axum::http::Request::from_parts(parts, body);
    let mut deadline = None;
    loop {
        let attempt = request.clone().map(Body::from);
        let response = match forwarder.leader() {
            Some((leader, address)) => forward_once(&forwarder, leader, &address, attempt).await,
            // Either this coordinator is the leader or no leader is known. In the second case, the
            // local handler responds with `MOVED`.
            None => next.clone().run(attempt).await,
        };
        // `MOVED` marks a response that failed only because it didn't reach the leader.
        if !response.headers().contains_key(MOVED) {
            return response;
        }
        // The timeout starts at the first failure, since the request may have been a long poll.
        let now = Instant::now();
        let retry_until = *deadline.get_or_insert_with(|| Instant::now() + LEADER_TIMEOUT);
        if now > retry_until {
            return response;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Hashes the client's key (or a random one) with the method, URI and body, so that a different
/// request that reuses the key isn't mistaken for a retry.
fn idempotency_key(parts: &Parts, body: &[u8]) -> HeaderValue {
    let mut hasher = blake3::Hasher::new();
    match parts.headers.get(IDEMPOTENCY_KEY) {
        Some(client_key) => hasher.update(client_key.as_bytes()),
        None => hasher.update(&random_u64().to_le_bytes()),
    };
    // A zero byte separates the parts, so that different requests never give the same input.
    for part in [parts.method.as_str(), &parts.uri.to_string()] {
        hasher.update(&[0]).update(part.as_bytes());
    }
    let key = hasher.update(&[0]).update(body).finalize().to_hex();
    // Can't fail: hex digits are a valid header value.
    HeaderValue::from_str(&key).unwrap_or_else(|_| HeaderValue::from(random_u64()))
}

/// Whether the request was already forwarded, allows a stale read, or streams events (which are the
/// same on all coordinators).
fn can_serve_locally(request: &Request) -> bool {
    let headers = request.headers();
    let query = request.uri().query().unwrap_or_default();
    let accepts = headers.get(ACCEPT).map(HeaderValue::as_bytes);
    let allows_stale = query.split('&').any(|pair| pair == "stale=ok");
    headers.contains_key(FORWARDED)
        || (allows_stale && request.method().is_safe())
        || (accepts == Some(EVENT_STREAM.as_bytes()) && request.uri().path() == "/v1/events")
}

fn mark_forwarded(mut request: Request) -> Request {
    let headers = request.headers_mut();
    // `Host` is set again for the leader, and `Origin` has already been checked here.
    for name in [HOST, ORIGIN, CONNECTION, TRANSFER_ENCODING] {
        headers.remove(name);
    }
    headers.insert(FORWARDED, HeaderValue::from_static("true"));
    request
}
