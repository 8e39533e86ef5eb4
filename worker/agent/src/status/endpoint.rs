//! The HTTP endpoint: `/metrics`, `/livez` and `/readyz`.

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

use super::Board;
use super::metrics::Metrics;

/// Some Prometheus, some checks of health, and a person or two.
const MAX_CONNECTIONS: usize = 32;

/// Who connects says what it wants within this time, also after an answer.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);

/// Before the next try, where the system has no room for a connection.
const PAUSE: Duration = Duration::from_millis(100);

/// A listener for requests, which are answered once it serves.
#[derive(Debug)]
pub(crate) struct Endpoint {
    listener: TcpListener,
    acceptor: Acceptor,
    /// None where everybody who gets here may ask.
    gate: Option<Gate>,
}

impl Endpoint {
    /// Listens.
    ///
    /// # Errors
    /// If strangers could ask, or the address can't be listened on.
    pub(crate) async fn bind(address: SocketAddr, gate: Gate) -> anyhow::Result<Self> {
        gate.access().check_listen(address.ip())?;
        let listener = TcpListener::bind(address).await;
        let listener =
            listener.with_context(|| format!("cannot listen on {address} for metrics"))?;
        let is_for_others = !address.ip().to_canonical().is_loopback();
        Ok(Self {
            listener,
            acceptor: Acceptor::new(gate.access(), Protocols::Http1)?,
            gate: is_for_others.then_some(gate),
        })
    }

    /// Where it listens.
    ///
    /// # Errors
    /// If the system does not say.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Answers requests with what stands on the board, for as long as it is polled.
    pub(crate) async fn serve(self, board: Board) {
        let routes = routes(board, self.gate);
        let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            // Never closed. Who finds no place waits in the listener's queue.
            let place = Arc::clone(&places).acquire_owned().await;
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let answers = answer(self.acceptor.clone(), stream, routes.clone());
                    tokio::spawn(async move {
                        answers.await;
                        drop(place);
                    });
                }
                Err(error) => {
                    tracing::debug!(%error, "a connection to the metrics was not accepted");
                    sleep(PAUSE).await;
                }
            }
        }
    }
}

async fn answer(acceptor: Acceptor, stream: TcpStream, routes: Router) {
    let Some(stream) = acceptor.accept(stream).await else {
        return;
    };
    let routes = routes.layer(Extension(stream.connect_info()));
    let answered = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_LIMIT)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes))
        .await;
    if let Err(error) = answered {
        tracing::debug!(%error, "a request for metrics broke off");
    }
}

/// Health is told to everyone who gets here, as checks of it can rarely show a token.
fn routes(board: Board, gate: Option<Gate>) -> Router {
    let metrics = Arc::new(Metrics::of(board.clone()));
    let guarded = Router::new()
        .route("/metrics", get(page))
        .with_state(metrics)
        .layer(from_fn_with_state(gate, let_in));
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .with_state(board)
        .merge(guarded)
}

async fn livez(State(board): State<Board>) -> Response {
    health("alive", board.seen().is_alive(Instant::now()))
}

async fn readyz(State(board): State<Board>) -> Response {
    health("ready", board.seen().is_ready(Instant::now()))
}

fn health(well: &'static str, health: Result<(), String>) -> Response {
    match health {
        Ok(()) => format!("{well}\n").into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn page(State(metrics): State<Arc<Metrics>>, headers: HeaderMap) -> Response {
    match metrics.write(text(&headers, header::ACCEPT).unwrap_or_default()) {
        Ok((format, page)) => ([(header::CONTENT_TYPE, format)], page).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// Lets in who shows a token, where one is needed. Looking is all that there is to do.
async fn let_in(
    State(gate): State<Option<Gate>>,
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let shown = text(request.headers(), header::AUTHORIZATION);
    let refused = match &gate {
        Some(gate) => check(gate, shown, &peer).await.err(),
        None => None,
    };
    match refused {
        None => next.run(request).await,
        Some(why) => {
            let scheme = [(header::WWW_AUTHENTICATE, "Bearer")];
            (StatusCode::UNAUTHORIZED, scheme, format!("{why}\n")).into_response()
        }
    }
}

async fn check(gate: &Gate, shown: Option<&str>, peer: &Peer) -> Result<(), AccessDenied> {
    Rule::User(Role::Viewer).check(&gate.authenticate_http(shown, peer).await?)
}

/// None where it is not there, or no text.
fn text(headers: &HeaderMap, name: header::HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}
