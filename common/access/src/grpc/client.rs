//! Client-side gRPC middleware that attaches credentials to calls and verifies the server's proof
//! of the cluster key.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response};
use tonic::{Code, Status};
use tower_service::Service;

use super::protocol;
use super::token::{self, CallProof};
use super::{AUTH_HEADER, AUTHORITY_HEADER, FORWARD_HEADER, PROOF_HEADER};
use crate::bearer::{Fingerprint, Token};
use crate::key::ClusterKey;
use crate::proof::Nonce;
use crate::shared_token::SharedToken;
use crate::unix_seconds;

/// A channel whose calls carry a token or a proof of the cluster key. With a key, responses must
/// carry a proof too.
#[derive(Clone, Debug)]
pub struct AuthenticatedChannel<S> {
    inner: S,
    key: Option<ClusterKey>,
    is_tls: bool,
    token: Option<SharedToken>,
    authorization: Option<HeaderValue>,
    /// The path under which a reverse proxy serves the cluster.
    prefix: Arc<str>,
    forward_flag: Option<Arc<AtomicBool>>,
}

impl<S> AuthenticatedChannel<S> {
    /// Wraps `inner`, usually a `tonic::transport::Channel`.
    #[must_use]
    pub fn new(inner: S, key: Option<ClusterKey>) -> Self {
        Self {
            inner,
            key,
            is_tls: false,
            token: None,
            authorization: None,
            prefix: Arc::default(),
            forward_flag: None,
        }
    }

    pub(crate) fn over_tls(self, token: Option<&SharedToken>, prefix: &str) -> Self {
        // Never fails: all characters of a token are valid in a header.
        let value =
            |token: &Token| HeaderValue::try_from(format!("Bearer {}", token.expose())).ok();
        let mut authorization = token.and_then(|shared| value(&shared.lock().token));
        if let Some(value) = &mut authorization {
            value.set_sensitive(true);
        }
        Self {
            is_tls: true,
            token: token.cloned(),
            authorization,
            prefix: prefix.into(),
            ..self
        }
    }

    /// While `flag` is set, followers are asked to forward calls instead of redirecting to the
    /// leader.
    #[must_use]
    pub fn forwarding_while(self, flag: Arc<AtomicBool>) -> Self {
        let forward_flag = Some(flag);
        Self {
            forward_flag,
            ..self
        }
    }

    /// The channel without credentials, and whether it is encrypted.
    pub fn into_parts(self) -> (S, bool) {
        (self.inner, self.is_tls)
    }

    fn prepare_request<B>(&self, mut request: Request<B>) -> Request<B> {
        protocol::announce(request.headers_mut());
        if let Some(value) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }
        if self
            .forward_flag
            .as_ref()
            .is_some_and(|flag| flag.load(Ordering::Relaxed))
        {
            request
                .headers_mut()
                .insert(FORWARD_HEADER, HeaderValue::from_static("1"));
        }
        if !self.prefix.is_empty()
            && let Ok(uri) = format!("{}{}", self.prefix, request.uri().path()).parse()
        {
            *request.uri_mut() = uri;
        }
        request
    }
}

impl<S, B, R> Service<Request<B>> for AuthenticatedChannel<S>
where
    S: Service<Request<B>, Response = Response<R>>,
    S::Future: Send + 'static,
    R: Default,
{
    type Response = Response<R>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<R>, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let Some(key) = self.key.clone() else {
            // Without a key there is no proof to check. If the server announces a new certificate
            // authority, update the token to name it.
            let response = self.inner.call(self.prepare_request(request));
            let token = self.token.clone();
            return Box::pin(async move {
                let response = response.await?;
                if let Some((token, fingerprint)) = token.zip(announced_authority(&response)) {
                    token.pin(fingerprint);
                }
                Ok(protocol::check_response(response))
            });
        };
        let proof = match attach_proof(&key, &mut request) {
            Ok(proof) => proof,
            Err(status) => return Box::pin(async move { Ok(status.into_http()) }),
        };
        let response = self.inner.call(self.prepare_request(request));
        Box::pin(async move {
            let response = verify_response(&key, proof, response.await?);
            Ok(protocol::check_response(response))
        })
    }
}

fn announced_authority<R>(response: &Response<R>) -> Option<Fingerprint> {
    let text = response.headers().get(AUTHORITY_HEADER)?.to_str().ok()?;
    text.parse().ok().map(Fingerprint)
}

fn attach_proof<B>(key: &ClusterKey, request: &mut Request<B>) -> Result<CallProof, Status> {
    let internal_error = |cause: &dyn std::fmt::Display| {
        Status::internal(format!(
            "cannot sign the request with the cluster key: {cause}"
        ))
    };
    let nonce = Nonce::fresh().map_err(|error| internal_error(&error))?;
    let (token, proof) = token::sign_call(key, request.uri().path(), unix_seconds(), nonce);
    let mut value = HeaderValue::try_from(token).map_err(|error| internal_error(&error))?;
    // This keeps the value out of the transport's own logs.
    value.set_sensitive(true);
    request.headers_mut().insert(AUTH_HEADER, value);
    Ok(proof)
}

/// Replaces a response that lacks a valid proof with an error. `Unauthenticated` passes unverified:
/// a server with another key can't prove ours, and the result is an error anyway.
fn verify_response<R: Default>(
    key: &ClusterKey,
    call: CallProof,
    response: Response<R>,
) -> Response<R> {
    let proof = response
        .headers()
        .get(PROOF_HEADER)
        .and_then(|value| value.to_str().ok());
    if token::verify_response(key, call, proof) {
        return response;
    }
    let is_unauthenticated = Status::from_header_map(response.headers())
        .is_some_and(|status| status.code() == Code::Unauthenticated);
    if is_unauthenticated {
        return response;
    }
    Status::unauthenticated(
        "the server did not prove that it has the cluster key; it is either running without --cluster-key, \
         or is not part of this cluster",
    )
    .into_http()
}
