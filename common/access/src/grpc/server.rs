//! The answering side.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use convoy_common::accounts::Role;
use convoy_common::confinement::Confined;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Version};
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tower_layer::Layer;
use tower_service::Service;

use super::interrupted::{Ending, interrupted};
use super::token::{self, Refusal};
use super::{AUTH, PROOF};
use crate::gate::{Denied, Gate, Principal, method};
use crate::key::ClusterKey;
use crate::tls::Peer;
use crate::{Access, unix_seconds};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Authenticates gRPC calls, checks them against the rules, and ends those of a revoked caller.
/// Without credentials it lets in every program, but no page that a browser shows: pages may post
/// bytes to any address, and would be understood.
#[derive(Clone, Debug)]
pub struct AccessLayer(Gate);

impl AccessLayer {
    /// For a server that has at most a cluster key.
    #[must_use]
    pub fn new(key: Option<ClusterKey>) -> Self {
        let access = key.map_or(Access::Loopback, Access::Keyed);
        Self(Gate::new(access, watch::channel(Default::default()).1))
    }
}

impl From<Gate> for AccessLayer {
    fn from(gate: Gate) -> Self {
        Self(gate)
    }
}

impl<S> Layer<S> for AccessLayer {
    type Service = Guarded<S>;

    fn layer(&self, inner: S) -> Guarded<S> {
        let gate = self.0.clone();
        Guarded { inner, gate }
    }
}

/// A service behind an [`AccessLayer`].
#[derive(Clone, Debug)]
pub struct Guarded<S> {
    inner: S,
    gate: Gate,
}

impl<S, B, R> Service<Request<B>> for Guarded<S>
where
    S: Service<Request<Body>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    R: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        // The one that was found ready goes with the call.
        let spare = self.clone();
        let Self { mut inner, gate } = std::mem::replace(self, spare);
        let (mut parts, body) = request.map(Body::new).into_parts();
        Box::pin(async move {
            let (principal, proof) = match admit(&gate, &mut parts).await {
                Ok(admitted) => admitted,
                Err(status) => return Ok(status.into_http()),
            };
            if principal.role().is_some_and(|role| role < Role::Admin) {
                parts.extensions.insert(Confined);
            }
            parts.extensions.insert(principal.clone());
            let body = gate.until_revoked(&principal, body, Ending::Error);
            let mut answer = inner.call(Request::from_parts(parts, body)).await?;
            if let Some(proof) = proof {
                answer.headers_mut().insert(PROOF, proof);
            }
            Ok(
                answer
                    .map(|body| gate.until_revoked(&principal, Body::new(body), Ending::Trailers)),
            )
        })
    }
}

impl Gate {
    /// Checks a call that is passed on with its credentials. Returns the headers with which an
    /// answer of this server's own proves the cluster key.
    ///
    /// # Errors
    /// Why the call is not let in.
    pub async fn check_call(&self, request: &Parts) -> Result<HeaderMap, Status> {
        let (_, proof) = admit(self, &mut request.clone()).await?;
        let name = HeaderName::from_static(PROOF);
        Ok(HeaderMap::from_iter(proof.map(|proof| (name, proof))))
    }

    /// `body` for as long as the principal is not revoked.
    pub fn until_revoked(&self, principal: &Principal, body: Body, ending: Ending) -> Body {
        match self.revocation(principal) {
            Some(revoked) => interrupted(body, async move { revoked.await.into() }, ending),
            None => body,
        }
    }
}

/// The caller, and the answer to their proof of the cluster key.
async fn admit(
    gate: &Gate,
    request: &mut Parts,
) -> Result<(Principal, Option<HeaderValue>), Status> {
    if !is_grpc(request) {
        return Err(Status::invalid_argument("this is no gRPC call"));
    }
    // Nothing behind this needs them.
    let (proof, authorization) = (
        request.headers.remove(AUTH),
        request.headers.remove(AUTHORIZATION),
    );
    let [proof, authorization] =
        [&proof, &authorization].map(|value| Some(value.as_ref()?.to_str().unwrap_or("")));
    let path = request.uri.path();
    let (principal, answer) = match (gate.access().identity(), gate.access().key()) {
        (None, None) => (Principal::Unrestricted, None),
        (Some(identity), _) if proof.is_none() => {
            let peer = request
                .extensions
                .get::<Peer>()
                .cloned()
                .unwrap_or_default();
            (
                gate.grpc_caller(identity, authorization, &peer).await?,
                None,
            )
        }
        (Some(_), None) => return Err(Denied::KeyNotAccepted.into()),
        (_, Some(key)) => {
            let checked = token::check_call(key, path, proof, unix_seconds());
            let proof = checked
                .inspect_err(|refusal| log(path, refusal))
                .map_err(|refusal| refusal.status())?;
            // Hexadecimal digits are a header's value.
            (
                Principal::Unrestricted,
                HeaderValue::try_from(token::answer(key, proof)).ok(),
            )
        }
    };
    match method(path) {
        Some(method) => method.rule.check(&principal)?,
        // The service answers that it has no such call.
        None if principal == Principal::Unrestricted => {}
        None => return Err(Status::unimplemented(format!("no call {path}"))),
    }
    Ok((principal, answer))
}

/// Browsers speak HTTP/1 where there is no TLS, and ask before they send this type to another site (Fetch standard, "CORS-safelisted
/// request-header").
fn is_grpc(request: &Parts) -> bool {
    let kind = request.headers.get(CONTENT_TYPE);
    let is_kind = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    is_kind && request.version == Version::HTTP_2
}

/// Strangers are many and could fill the log; who has a key of some cluster was set up wrong, and someone looks for it.
fn log(method: &str, refusal: &Refusal) {
    match refusal {
        Refusal::Missing | Refusal::Malformed => {
            tracing::debug!(method, %refusal, "refused a call");
        }
        Refusal::WrongKey | Refusal::Clock { .. } => {
            tracing::warn!(method, %refusal, "refused a call");
        }
    }
}
