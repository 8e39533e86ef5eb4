//! Every coordinator answers: what only the leader can say is asked there, and the answer passed on as it comes.
//!
//! While leadership changes requests wait for a moment and are tried again, also where the one that was asked vanished without a word.
//! One that changes something has a key then, by which it is done once, however often it is sent.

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
use super::problem::{MOVED, Refusal};
use crate::api::forwarding::Forwarder;
use crate::random::random_u64;

/// Names a request that changes something: sent again with the same key, it is done once.
pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Says that a coordinator passed the request on: it is not passed on again.
const PASSED_ON: HeaderName = HeaderName::from_static("convoy-passed-on");

/// What streams of events are.
pub(super) const EVENT_STREAM: &str = "text/event-stream";

/// An election takes less; who is without a leader for longer than this may as well ask again.
const PATIENCE: Duration = Duration::from_secs(5);

/// Between two tries.
const PAUSE: Duration = Duration::from_millis(50);

/// The leader begins its answer within this time, or another is looked for. The longest poll is shorter.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// Asks this leader while it leads.
async fn pass_on(
    forwarder: &Forwarder,
    leader: ReplicaId,
    address: &CoordinatorAddress,
    request: Request,
) -> Response {
    let answer = answer(forwarder, leader, address, passed_on(request));
    let failure = tokio::select! {
        answer = timeout(ANSWER_LIMIT, answer) => match answer {
            Ok(Ok(answer)) => return answer,
            Ok(Err(error)) => format!("could not be asked: {error}"),
            Err(_) => "did not answer".to_owned(),
        },
        () = forwarder.replaced(leader) => "was replaced while it was asked".to_owned(),
    };
    Refusal::leaderless(format!("the leader at {address} {failure}")).into_response()
}

/// The whole answer, or a stream that ends when the leader does.
async fn answer(
    forwarder: &Forwarder,
    leader: ReplicaId,
    address: &CoordinatorAddress,
    request: Request,
) -> Result<Response, String> {
    let (parts, body) = forwarder.send(address, request).await?.into_parts();
    let kind = parts.headers.get(CONTENT_TYPE);
    let body = if kind.is_some_and(|kind| kind == EVENT_STREAM) {
        let pieces = Body::new(body).into_data_stream();
        Body::from_stream(pieces.take_until(Box::pin(forwarder.replaced(leader))))
    } else {
        // Of our own coordinators, which have limits.
        let whole = to_bytes(Body::new(body), usize::MAX).await;
        Body::from(whole.map_err(|error| error.to_string())?)
    };
    Ok(Response::from_parts(parts, body))
}

/// Asks the leader, wherever it is, and waits for one while there is none.
pub(super) async fn to_the_leader(
    State(forwarder): State<Forwarder>,
    request: Request,
    next: Next,
) -> Response {
    if is_for_anyone(&request) {
        return next.run(request).await;
    }
    let (mut parts, body) = request.into_parts();
    let Ok(body) = to_bytes(body, MAX_BODY_BYTES).await else {
        return Refusal::too_long(MAX_BODY_BYTES).into_response();
    };
    if !parts.method.is_safe() {
        let key = key(&parts, &body);
        parts.headers.insert(IDEMPOTENCY_KEY, key);
    }
    let request: axum::http::Request<Bytes> = axum::http::Request::from_parts(parts, body);
    let mut deadline = None;
    loop {
        let again = request.clone().map(Body::from);
        let answer = match forwarder.leader() {
            Some((leader, address)) => pass_on(&forwarder, leader, &address, again).await,
            None => next.clone().run(again).await,
        };
        if !answer.headers().contains_key(MOVED) {
            return answer;
        }
        // From the first refusal on: the request may have waited with a leader for longer.
        if Instant::now() > *deadline.get_or_insert_with(|| Instant::now() + PATIENCE) {
            return answer;
        }
        sleep(PAUSE).await;
    }
}

/// What makes this request one with those that come again: the key that it names, if it does, and all that it asks for. So a key that is
/// used for something else too hides nothing.
fn key(parts: &Parts, body: &[u8]) -> HeaderValue {
    let mut asked = blake3::Hasher::new();
    match parts.headers.get(IDEMPOTENCY_KEY) {
        Some(named) => asked.update(named.as_bytes()),
        None => asked.update(&random_u64().to_le_bytes()),
    };
    for part in [parts.method.as_str(), &parts.uri.to_string()] {
        asked.update(&[0]).update(part.as_bytes());
    }
    let key = asked.update(&[0]).update(body).finalize().to_hex();
    // Hexadecimal digits are a header's value.
    HeaderValue::from_str(&key).unwrap_or_else(|_| HeaderValue::from(random_u64()))
}

/// One that was passed on already, that is content with any answer, or that listens for events, which all coordinators have alike.
fn is_for_anyone(request: &Request) -> bool {
    let headers = request.headers();
    let query = request.uri().query().unwrap_or_default();
    let accepts = headers.get(ACCEPT).map(HeaderValue::as_bytes);
    let is_content = query.split('&').any(|pair| pair == "stale=ok");
    headers.contains_key(PASSED_ON)
        || (is_content && request.method().is_safe())
        || (accepts == Some(EVENT_STREAM.as_bytes()) && request.uri().path() == "/v1/events")
}

fn passed_on(mut request: Request) -> Request {
    let headers = request.headers_mut();
    // The leader's own host is named anew, and where the page came from was looked at here.
    for own in [HOST, ORIGIN, CONNECTION, TRANSFER_ENCODING] {
        headers.remove(own);
    }
    headers.insert(PASSED_ON, HeaderValue::from_static("true"));
    request
}
