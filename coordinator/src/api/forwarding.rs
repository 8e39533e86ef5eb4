//! Forwards requests to the leader, for clients that can reach only this coordinator.
//!
//! **Invariant:** a forwarded request carries only the credentials that it arrived with, never this
//! coordinator's own. The leader checks them.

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

/// Sends requests to the leader.
#[derive(Clone)]
pub(super) struct Forwarder {
    directory: Directory,
    credentials: Credentials,
}

impl Forwarder {
    pub(super) fn new(directory: Directory, own_credentials: Credentials) -> Self {
        let credentials = own_credentials.anonymous();
        Self {
            directory,
            credentials,
        }
    }

    /// The leader, if that is another coordinator.
    pub(super) fn leader(&self) -> Option<(ReplicaId, CoordinatorAddress)> {
        self.directory
            .leader()
            .zip(self.directory.remote_leader_address())
    }

    /// Returns as soon as the response headers arrive. Each request gets its own connection, so a
    /// slow reader blocks no other request.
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
                "the leader has no certificate yet, and tokens are only sent over TLS".to_owned(),
            );
        }
        let response = channel.oneshot(request.map(Body::new)).await;
        response.map_err(|error| with_sources(&error))
    }

    /// Completes when `leader` is no longer the leader.
    pub(super) fn wait_until_replaced(
        &self,
        leader: ReplicaId,
    ) -> impl Future<Output = ()> + use<> {
        let mut directory = self.directory.clone();
        async move { directory.wait_for_step_down(leader).await }
    }
}

fn has_token(request: &Request) -> bool {
    let authorization = request
        .headers()
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    authorization
        .and_then(bearer)
        .is_some_and(|token| token.parse::<Token>().is_ok())
}

/// Whether the call needs the leader and is safe to forward. A call whose token arrived without TLS
/// is not safe: it must be rejected here, because the leader would see only the forwarded
/// connection.
fn may_forward(request: &Request) -> bool {
    let is_tls = request.extensions().get().is_some_and(Peer::is_tls);
    method_policy(request.uri().path()).is_some_and(|method| method.route == Route::Leader)
        && (is_tls || !has_token(request))
}

/// Middleware that forwards a gRPC call if the client requests it and only the leader can serve the
/// call.
pub(super) async fn forward_grpc(
    State(shared): State<Arc<(Forwarder, Gate)>>,
    mut request: Request,
    next: Next,
) -> Response {
    let (forwarder, gate) = &*shared;
    let wants_forwarding = request.headers_mut().remove(FORWARD_HEADER).is_some();
    if !wants_forwarding || !may_forward(&request) {
        return next.run(request).await;
    }
    let Some((leader, address)) = forwarder.leader() else {
        return next.run(request).await;
    };
    // Authenticate first, so that an unknown peer can't cause a connection to the leader.
    // `proof` holds the headers by which this coordinator authenticates itself to the client. They
    // are needed only if the response is made here instead of by the leader.
    let (head, body) = request.into_parts();
    let proof = match gate.check_call(&head).await {
        Ok(proof) => proof,
        Err(status) => return status.into_http(),
    };
    let request = Request::from_parts(head, body);
    // This status tells the client that the leader may or may not have performed the call.
    let leader_lost = || Redirect { leader: None }.undecided_status();
    let result = tokio::select! {
        result = forwarder.send(&address, request) => result,
        () = forwarder.wait_until_replaced(leader) => Err("the leader changed during the request".to_owned()),
    };
    match result {
        Ok(mut response) => {
            // Drop any redirect: the client can't reach another coordinator.
            response.headers_mut().remove(LEADER);
            // The response may be a long stream. End it with an error if the leader is replaced.
            let replaced = forwarder.wait_until_replaced(leader);
            let end = async move {
                replaced.await;
                leader_lost()
            };
            response
                .map(|body| interruptible(body, end, InterruptMode::Trailers))
                .into_response()
        }
        Err(reason) => {
            tracing::debug!(%address, reason, "a call was not passed on to the leader");
            let mut response: Response = leader_lost().into_http();
            response.headers_mut().extend(proof);
            response
        }
    }
}
