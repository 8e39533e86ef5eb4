//! Server-side gRPC middleware that authenticates and authorizes every call.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use convoy_common::accounts::Role;
use convoy_common::confinement::Confined;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Version};
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tower_layer::Layer;
use tower_service::Service;

use super::interruptible::{InterruptMode, interruptible};
use super::protocol;
use super::token::{self, KeyProofError};
use super::{AUTH_HEADER, AUTHORITY_HEADER, PROOF_HEADER};
use crate::gate::{AccessDenied, Gate, Principal, method_policy};
use crate::key::ClusterKey;
use crate::tls::Peer;
use crate::{Access, unix_seconds};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Authenticates and authorizes gRPC calls, and aborts them if the caller is revoked. Even without
/// credentials it rejects browser requests, since a web page can POST a valid gRPC body to any
/// address.
#[derive(Clone, Debug)]
pub struct AccessLayer(Gate);

impl AccessLayer {
    /// For a server without a certificate.
    #[must_use]
    pub fn new(key: Option<ClusterKey>) -> Self {
        let access = key.map_or(Access::Loopback, Access::Keyed);
        // Such a server has no accounts, so it gets an empty list that never changes.
        Self(Gate::new(access, watch::channel(Default::default()).1))
    }
}

impl From<Gate> for AccessLayer {
    fn from(gate: Gate) -> Self {
        Self(gate)
    }
}

impl<S> Layer<S> for AccessLayer {
    type Service = AccessService<S>;

    fn layer(&self, inner: S) -> AccessService<S> {
        let gate = self.0.clone();
        AccessService { inner, gate }
    }
}

/// A service behind an [`AccessLayer`].
#[derive(Clone, Debug)]
pub struct AccessService<S> {
    inner: S,
    gate: Gate,
}

impl<S, B, R> Service<Request<B>> for AccessService<S>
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
        // Move the instance that passed `poll_ready` into the future, and leave a clone behind.
        let replacement = self.clone();
        let Self { mut inner, gate } = std::mem::replace(self, replacement);
        let (mut parts, body) = request.map(Body::new).into_parts();
        Box::pin(async move {
            let (principal, proof) = match admit(&gate, &mut parts).await {
                Ok(admitted) => admitted,
                Err(status) => return Ok(status.into_http()),
            };
            // Mark the requests of non-admin users, so that handlers can restrict their file
            // access.
            if principal.role().is_some_and(|role| role < Role::Admin) {
                parts.extensions.insert(Confined);
            }
            parts.extensions.insert(principal.clone());
            let body = gate.until_revoked(&principal, body, InterruptMode::Error);
            let mut response = match protocol::check_request(parts.uri.path(), &parts.headers) {
                Ok(()) => inner
                    .call(Request::from_parts(parts, body))
                    .await?
                    .map(Body::new),
                Err(status) => status.into_http(),
            };
            protocol::announce(response.headers_mut());
            if let Some(proof) = proof {
                response.headers_mut().insert(PROOF_HEADER, proof);
            }
            // Only users (principals with an actor) are told about a new authority.
            if let Some(authority) = principal.actor().and_then(|_| rotated_authority(&gate)) {
                response.headers_mut().insert(AUTHORITY_HEADER, authority);
            }
            Ok(response.map(|body| gate.until_revoked(&principal, body, InterruptMode::Trailers)))
        })
    }
}

impl Gate {
    /// Checks a call that will be forwarded with its credentials. Returns the headers that prove
    /// the cluster key if this server responds itself.
    ///
    /// # Errors
    /// If the call is denied.
    pub async fn check_call(&self, request: &Parts) -> Result<HeaderMap, Status> {
        let (_, proof) = admit(self, &mut request.clone()).await?;
        let name = HeaderName::from_static(PROOF_HEADER);
        Ok(HeaderMap::from_iter(proof.map(|proof| (name, proof))))
    }

    /// Wraps `body` so that it ends when `principal` is revoked.
    pub fn until_revoked(&self, principal: &Principal, body: Body, mode: InterruptMode) -> Body {
        match self.revocation(principal) {
            Some(revoked) => interruptible(body, async move { revoked.await.into() }, mode),
            None => body,
        }
    }
}

/// On a coordinator whose certificate authority has finished replacing an earlier one, returns the
/// new fingerprint. Clients use it to update their tokens.
fn rotated_authority(gate: &Gate) -> Option<HeaderValue> {
    let authority = gate.access().identity()?.authority()?;
    let fingerprint = authority.is_rotated().then(|| authority.fingerprint())?;
    HeaderValue::try_from(fingerprint.to_string()).ok()
}

/// Authenticates and authorizes a call. Returns the caller and, with a cluster key, the proof for
/// the response.
async fn admit(
    gate: &Gate,
    request: &mut Parts,
) -> Result<(Principal, Option<HeaderValue>), Status> {
    if !is_grpc(request) {
        return Err(Status::invalid_argument("this is not a gRPC call"));
    }
    // Strip the credentials, which inner services don't need.
    let (proof, authorization) = (
        request.headers.remove(AUTH_HEADER),
        request.headers.remove(AUTHORIZATION),
    );
    // A header that is not ASCII counts as present but empty, so it is rejected as malformed.
    let [proof, authorization] =
        [&proof, &authorization].map(|value| Some(value.as_ref()?.to_str().unwrap_or("")));
    let (path, access) = (request.uri.path(), gate.access());
    let peer: Peer = request.extensions.get().cloned().unwrap_or_default();
    // A server with a certificate checks the caller's token or certificate, unless the call carries
    // a proof of the cluster key. A server with only the key requires that proof.
    let (principal, response_proof) = match (access.identity_for(&peer), access.key()) {
        (None, None) => (gate.authenticate_without_credentials(&peer)?, None),
        (Some(identity), _) if proof.is_none() => (
            gate.authenticate_grpc(identity, authorization, &peer)
                .await?,
            None,
        ),
        (Some(_), None) => return Err(AccessDenied::KeyNotAccepted.into()),
        (_, Some(key)) => {
            let result = token::check_call(key, path, proof, unix_seconds());
            let proof = result
                .inspect_err(|error| log_rejection(path, error))
                .map_err(|error| error.status())?;
            // Never fails: hexadecimal digits are valid in a header.
            (
                Principal::Unrestricted,
                HeaderValue::try_from(token::sign_response(key, proof)).ok(),
            )
        }
    };
    match method_policy(path) {
        Some(method) => method.rule.check(&principal)?,
        // Let the service report the unknown method.
        None if principal == Principal::Unrestricted => {}
        None => return Err(Status::unimplemented(format!("unknown gRPC method {path}"))),
    }
    Ok((principal, response_proof))
}

/// Requires HTTP/2 and the gRPC content type, which keeps web pages out: without TLS browsers use
/// HTTP/1, and they send this content type only after a CORS preflight (Fetch standard,
/// "CORS-safelisted request-header").
fn is_grpc(request: &Parts) -> bool {
    super::has_grpc_content_type(&request.headers) && request.version == Version::HTTP_2
}

/// Callers without a well-formed proof could flood the log, so they get debug level. A wrong key or
/// clock is a misconfiguration that an operator needs to see.
fn log_rejection(method: &str, error: &KeyProofError) {
    match error {
        KeyProofError::Missing | KeyProofError::Malformed => {
            tracing::debug!(method, refusal = %error, "refused a call");
        }
        KeyProofError::WrongKey | KeyProofError::ClockSkew { .. } => {
            tracing::warn!(method, refusal = %error, "refused a call");
        }
    }
}
