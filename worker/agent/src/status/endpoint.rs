//! The agent's HTTP endpoint: `/metrics`, `/livez` and `/readyz`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use convoy_access::gate::{AccessDenied, Gate, Rule};
use convoy_access::tls::{Acceptor, Peer, Protocols};
use convoy_common::accounts::Role;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tonic::transport::server::Connected;

use super::SharedStatus;
use super::metrics::Metrics;

/// Enough for several Prometheus servers, health checks and users.
const MAX_CONNECTIONS: usize = 32;

/// The time allowed for sending a request's headers, including between keep-alive requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Delay after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A bound listener. Requests are handled once [`Self::serve`] runs.
#[derive(Debug)]
pub(crate) struct Endpoint {
    listener: TcpListener,
    acceptor: Acceptor,
    /// `None` on loopback, where no authentication is required.
    gate: Option<Gate>,
}

impl Endpoint {
    /// # Errors
    /// If unauthenticated peers would get access, or binding fails.
    pub(crate) async fn bind(address: SocketAddr, gate: Gate) -> anyhow::Result<Self> {
        gate.access().check_listen(address.ip())?;
        let listener = TcpListener::bind(address).await;
        let listener =
            listener.with_context(|| format!("cannot listen on {address} for metrics"))?;
        let is_exposed = !address.ip().to_canonical().is_loopback();
        Ok(Self {
            listener,
            acceptor: Acceptor::new(gate.access(), Protocols::Http1)?,
            gate: is_exposed.then_some(gate),
        })
    }

    /// # Errors
    /// If the socket's address can't be read.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves requests until the future is dropped.
    pub(crate) async fn serve(self, shared_status: SharedStatus) {
        let routes = routes(shared_status, self.gate);
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            // The semaphore is never closed. Excess connections wait in the listen backlog.
            let permit = Arc::clone(&permits).acquire_owned().await;
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let connection =
                        serve_connection(self.acceptor.clone(), stream, routes.clone());
                    tokio::spawn(async move {
                        connection.await;
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a metrics connection");
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

async fn serve_connection(acceptor: Acceptor, stream: TcpStream, routes: Router) {
    let Some(stream) = acceptor.accept(stream).await else {
        return;
    };
    let routes = routes.layer(Extension(stream.connect_info()));
    let result = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes))
        .await;
    if let Err(error) = result {
        tracing::debug!(%error, "a metrics request failed");
    }
}

/// Health routes need no authentication, because probes can rarely present a token.
fn routes(shared_status: SharedStatus, gate: Option<Gate>) -> Router {
    let metrics = Arc::new(Metrics::new(shared_status.clone()));
    let guarded = Router::new()
        .route("/metrics", get(serve_metrics))
        .with_state(metrics)
        .layer(from_fn_with_state(gate, authorize));
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .with_state(shared_status)
        .merge(guarded)
}

async fn livez(State(shared_status): State<SharedStatus>) -> Response {
    health_response(
        "alive",
        shared_status.snapshot().check_alive(Instant::now()),
    )
}

async fn readyz(State(shared_status): State<SharedStatus>) -> Response {
    health_response(
        "ready",
        shared_status.snapshot().check_ready(Instant::now()),
    )
}

fn health_response(ok_text: &'static str, health: Result<(), String>) -> Response {
    match health {
        Ok(()) => format!("{ok_text}\n").into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

async fn serve_metrics(State(metrics): State<Arc<Metrics>>, headers: HeaderMap) -> Response {
    match metrics.write(header_text(&headers, header::ACCEPT).unwrap_or_default()) {
        Ok((format, page)) => ([(header::CONTENT_TYPE, format)], page).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// Requires a token if there is a `gate`. The endpoint is read-only, so the viewer role is enough.
async fn authorize(
    State(gate): State<Option<Gate>>,
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let authorization = header_text(request.headers(), header::AUTHORIZATION);
    let error = match &gate {
        Some(gate) => check_viewer(gate, authorization, &peer).await.err(),
        None => None,
    };
    match error {
        None => next.run(request).await,
        Some(reason) => {
            let scheme = [(header::WWW_AUTHENTICATE, "Bearer")];
            (StatusCode::UNAUTHORIZED, scheme, format!("{reason}\n")).into_response()
        }
    }
}

async fn check_viewer(
    gate: &Gate,
    authorization: Option<&str>,
    peer: &Peer,
) -> Result<(), AccessDenied> {
    Rule::User(Role::Viewer).check(&gate.authenticate_http(authorization, peer).await?)
}

/// `None` if the header is missing or is not text.
fn header_text(headers: &HeaderMap, name: header::HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}
