//! Passes requests on to the leader, for clients that reach only this coordinator.
//!
//! **Invariant:** a request keeps the credentials that it came with and gains none; the leader checks them.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::header::AUTHORIZATION;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use convoy_access::Token;
use convoy_access::gate::{Gate, Route, method_policy};
use convoy_access::grpc::{FORWARD_HEADER, InterruptMode, interruptible};
use convoy_access::tls::{Credentials, Opener, Peer, Target};
use convoy_access::tokens::bearer;
use convoy_common::address::CoordinatorAddress;
use convoy_consensus::ReplicaId;
use convoy_wire::redirect::{LEADER, Redirect};
use convoy_wire::sources::with_sources;
use tonic::body::Body;
use tonic::transport::Endpoint;
use tower::ServiceExt;

use crate::replication::Directory;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How the leader is reached.
#[derive(Clone)]
pub(super) struct Forwarder {
    directory: Directory,
    credentials: Credentials,
}

impl Forwarder {
    pub(super) fn new(directory: Directory, own: Credentials) -> Self {
        let credentials = own.anonymous();
        Self {
            directory,
            credentials,
        }
    }

    /// The leader, if that is another coordinator.
    pub(super) fn leader(&self) -> Option<(ReplicaId, CoordinatorAddress)> {
        self.directory.leader().zip(self.directory.other_leader())
    }

    /// The beginning of the answer. Each request has a connection of its own, so that a slow reader
    /// holds up nobody else.
    pub(super) async fn send(
        &self,
        leader: &CoordinatorAddress,
        request: Request,
    ) -> Result<Response<Body>, String> {
        let endpoint = Endpoint::from_shared(leader.socket_url());
        let endpoint = endpoint
            .map_err(|error| with_sources(&error))?
            .connect_timeout(CONNECT_TIMEOUT);
        let connected = self
            .credentials
            .connect(&endpoint, Target::Coordinator(leader), Opener::tcp())
            .await;
        let (channel, is_tls) = connected
            .map_err(|error| with_sources(&error))?
            .into_parts();
        if !is_tls && has_token(&request) {
            return Err(
                "it has no certificate yet, and a token is not sent without TLS".to_owned(),
            );
        }
        let answer = channel.oneshot(request.map(Body::new)).await;
        answer.map_err(|error| with_sources(&error))
    }

    /// Ends when this one no longer leads.
    pub(super) fn replaced(&self, leader: ReplicaId) -> impl Future<Output = ()> + use<> {
        let mut directory = self.directory.clone();
        async move { directory.leads_no_longer(leader).await }
    }
}

fn has_token(request: &Request) -> bool {
    let shown = request
        .headers()
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    shown
        .and_then(bearer)
        .is_some_and(|token| token.parse::<Token>().is_ok())
}

/// A token that came in plaintext is refused here: the leader could not know that.
fn may_be_passed_on(request: &Request) -> bool {
    let is_tls = request.extensions().get().is_some_and(Peer::is_tls);
    method_policy(request.uri().path()).is_some_and(|method| method.route == Route::Leader)
        && (is_tls || !has_token(request))
}

/// Passes a gRPC call on if its client asks for that and only the leader can answer it.
pub(super) async fn calls(
    State(shared): State<Arc<(Forwarder, Gate)>>,
    mut request: Request,
    next: Next,
) -> Response {
    let (forwarder, gate) = &*shared;
    let is_asked = request.headers_mut().remove(FORWARD_HEADER).is_some();
    let leader = (is_asked && may_be_passed_on(&request)).then(|| forwarder.leader());
    let Some((leader, address)) = leader.flatten() else {
        return next.run(request).await;
    };
    // A stranger must not cost a connection to the leader.
    let (head, body) = request.into_parts();
    let proof = match gate.check_call(&head).await {
        Ok(proof) => proof,
        Err(status) => return status.into_http(),
    };
    let request = Request::from_parts(head, body);
    let lost = || Redirect { leader: None }.undecided_status();
    let sent = tokio::select! {
        sent = forwarder.send(&address, request) => sent,
        () = forwarder.replaced(leader) => Err("it was replaced".to_owned()),
    };
    match sent {
        Ok(mut answer) => {
            // The client can't reach any other coordinator.
            answer.headers_mut().remove(LEADER);
            let replaced = forwarder.replaced(leader);
            let end = async move {
                replaced.await;
                lost()
            };
            answer
                .map(|body| interruptible(body, end, InterruptMode::Trailers))
                .into_response()
        }
        Err(reason) => {
            tracing::debug!(%address, reason, "a call was not passed on to the leader");
            let mut answer: Response = lost().into_http();
            answer.headers_mut().extend(proof);
            answer
        }
    }
}
