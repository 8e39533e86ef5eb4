//! A minimal HTTP client for tests of the coordinator's status API.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, Request, Response};
use futures::StreamExt;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};

/// Far longer than any request takes; only a hang reaches it.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl HttpResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|_| panic!("no JSON: {}", self.text))
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name);
        value.map_or("", |value| value.to_str().unwrap())
    }
}

async fn open(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Response<Body> {
    let mut request = Request::builder()
        .method(method)
        .uri(format!("http://{server}{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::from(body.to_owned())).unwrap();
    let client = Client::builder(TokioExecutor::new()).build_http();
    let response = timeout(TIMEOUT, client.request(request)).await;
    response.unwrap().unwrap().map(Body::new)
}

pub(crate) async fn send(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> HttpResponse {
    let (components, body) = open(server, method, path, headers, body).await.into_parts();
    let body = timeout(TIMEOUT, to_bytes(body, 16 << 20)).await;
    HttpResponse {
        status: components.status.as_u16(),
        headers: components.headers,
        text: String::from_utf8(body.unwrap().unwrap().to_vec()).unwrap(),
    }
}

pub(crate) async fn get(server: SocketAddr, path: &str) -> HttpResponse {
    send(server, "GET", path, &[], "").await
}

pub(crate) async fn post(server: SocketAddr, path: &str, body: &str) -> HttpResponse {
    let json = ("content-type", "application/json");
    send(server, "POST", path, &[json], body).await
}

/// Reads server-sent events until a complete one contains `expected`, and returns all text
/// received.
pub(crate) async fn listen_for(
    server: SocketAddr,
    path: &str,
    last_event: Option<&str>,
    expected: &str,
) -> String {
    let mut headers = vec![("accept", "text/event-stream")];
    headers.extend(last_event.map(|last| ("last-event-id", last)));
    let response = open(server, "GET", path, &headers, "").await;
    assert_eq!(response.status(), 200);
    let mut chunks = response.into_body().into_data_stream();
    let mut received = String::new();
    let deadline = Instant::now() + TIMEOUT;
    while !received.contains(expected) || !received.ends_with("\n\n") {
        let chunk = timeout_at(deadline, chunks.next()).await.unwrap();
        received.push_str(std::str::from_utf8(&chunk.unwrap().unwrap()).unwrap());
    }
    received
}
