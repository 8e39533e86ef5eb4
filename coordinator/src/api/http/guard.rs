//! Authentication and authorization for the status API.
//!
//! A cluster with certificates or a key requires a token. Scripts send it in the `Authorization`
//! header; browsers send a cookie set by the `convoy dashboard` link.
//!
//! A cluster without credentials accepts only local connections, but any web page can make a local
//! browser send requests. So in such a cluster, the `Host` header must name this machine. In every
//! cluster, cross-origin requests that change state are rejected.

use std::net::IpAddr;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, COOKIE, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use convoy_access::Access;
use convoy_access::gate::{Gate, Principal, Rule};
use convoy_access::grpc::InterruptMode;
use convoy_access::tls::Peer;
use convoy_access::tokens::KeyTokenError;
use convoy_common::accounts::Role;
use tonic::Status;

use super::problem::ApiError;
use super::rules::rule;

/// Set by browsers: whether the request comes from a page of this site.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Set by a reverse proxy: the scheme that the browser used.
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Set on responses to a caller who may change nothing, so that the dashboard hides its actions.
const READ_ONLY: HeaderName = HeaderName::from_static("convoy-read-only");

#[derive(Clone, Debug)]
pub(super) struct AccessGuard {
    gate: Gate,
    /// Whether the `Host` header must name this machine.
    requires_local_host: bool,
}

impl AccessGuard {
    pub(super) fn new(gate: Gate) -> Self {
        let requires_local_host = matches!(gate.access(), Access::Loopback | Access::Owner);
        Self {
            gate,
            requires_local_host,
        }
    }

    /// Authenticates and authorizes a request. Copies a cookie's token into `Authorization`, where
    /// the leader expects it in a forwarded request.
    async fn admit(&self, request: &mut Parts) -> Result<Principal, ApiError> {
        if !request.method.is_safe() && is_cross_origin(&request.headers) {
            return Err(ApiError::forbidden(
                "cross-origin requests from another site are not allowed to make changes",
            ));
        }
        self.check_host(&request.headers)?;
        if !request.headers.contains_key(AUTHORIZATION)
            && let Some(token) = cookie(&request.headers)
            && let Ok(value) = HeaderValue::try_from(format!("Bearer {token}"))
        {
            request.headers.insert(AUTHORIZATION, value);
        }
        let authorization = request.headers.get(AUTHORIZATION);
        let caller = self
            .caller(
                authorization.map(|value| value.to_str().unwrap_or_default()),
                request,
            )
            .await?;
        match rule(&request.method, request.uri.path()).check(&caller) {
            Ok(()) => Ok(caller),
            // This caller has only a read-only token made from the cluster key, so the error says
            // that.
            Err(_) if caller == Principal::Anonymous(Role::Viewer) => {
                Err(ApiError::forbidden(KeyTokenError::ReadOnly.to_string()))
            }
            Err(denied) => Err(ApiError::forbidden(denied.to_string())),
        }
    }

    async fn caller(
        &self,
        authorization: Option<&str>,
        request: &Parts,
    ) -> Result<Principal, ApiError> {
        let peer = request
            .extensions
            .get::<Peer>()
            .cloned()
            .unwrap_or_default();
        Ok(self
            .gate
            .authenticate_http(authorization, &peer)
            .await
            .map_err(Status::from)?)
    }

    /// Returns the `Set-Cookie` value for a valid token.
    ///
    /// # Errors
    /// If the token is invalid, or the cluster needs none.
    pub(super) async fn sign_in(&self, token: &str, request: &Parts) -> Result<String, ApiError> {
        if !self.gate.requires_credentials() {
            return Err(ApiError::invalid(
                "there is no need to sign in: this cluster has no key and needs no token",
            ));
        }
        // Called only to check the token.
        self.caller(Some(&format!("Bearer {token}")), request)
            .await?;
        let name = cookie_name(&request.headers);
        // Without `Path`, the cookie applies to the link's directory. For a top-level page that is
        // the proxy's prefix, if any, as intended. For a nested page it would be too narrow.
        let path = if request.uri.path().matches('/').count() > 1 {
            "; Path=/"
        } else {
            ""
        };
        let is_tls = request.extensions.get().is_some_and(Peer::is_tls);
        let is_plain_proxy = request
            .headers
            .get(FORWARDED_PROTO)
            .is_some_and(|scheme| scheme == "http");
        let secure = if is_tls && !is_plain_proxy {
            "; Secure"
        } else {
            ""
        };
        Ok(format!(
            "{name}={}{path}; HttpOnly; SameSite=Strict{secure}",
            token.trim()
        ))
    }

    /// Protects against DNS rebinding, in which a foreign page's own domain resolves to this
    /// machine.
    fn check_host(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let host = host(headers).map(without_port).unwrap_or_default();
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_loopback = host == "localhost"
            || host.ends_with(".localhost")
            || address.is_ok_and(|address| address.to_canonical().is_loopback());
        if self.requires_local_host && !is_loopback {
            return Err(ApiError::forbidden(format!(
                "host {host:?} is not allowed: without a cluster key, only local requests are accepted; use 127.0.0.1 or localhost"
            )));
        }
        Ok(())
    }
}

/// Middleware that admits a request, and cuts off its response if the caller's access is revoked.
pub(super) async fn guard(
    State(access_guard): State<AccessGuard>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let caller = match access_guard.admit(&mut parts).await {
        Ok(caller) => caller,
        Err(error) => return error.into_response(),
    };
    parts.extensions.insert(caller.clone());
    let mut response = next.run(Request::from_parts(parts, body)).await;
    if Rule::User(Role::Member).check(&caller).is_err() {
        let value = HeaderValue::from_static("true");
        response.headers_mut().insert(READ_ONLY, value);
    }
    response.map(|body| {
        Body::new(access_guard.gate.until_revoked(
            &caller,
            tonic::body::Body::new(body),
            InterruptMode::Error,
        ))
    })
}

/// Whether a page of another site sent the request. `Sec-Fetch-Site` takes precedence over
/// comparing `Origin` with `Host`: behind a reverse proxy, `Host` may differ from the page's host.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get(FETCH_SITE) {
        // "none" means that the user started the request, for example from the address bar.
        return site != "same-origin" && site != "none";
    }
    let origin = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok());
    let page_host = origin.map(|origin| origin.split_once("://").map_or(origin, |(_, host)| host));
    page_host.is_some_and(|page_host| Some(page_host) != host(headers))
}

/// Middleware that copies the URI's authority, which HTTP/2 uses, into a missing `Host` header.
pub(super) async fn ensure_host_header(mut request: Request, next: Next) -> Response {
    let authority = request.uri().authority().map(Authority::as_str);
    let authority = authority.and_then(|authority| HeaderValue::try_from(authority).ok());
    if let Some(authority) = authority.filter(|_| !request.headers().contains_key(HOST)) {
        request.headers_mut().insert(HOST, authority);
    }
    next.run(request).await
}

fn host(headers: &HeaderMap) -> Option<&str> {
    headers.get(HOST)?.to_str().ok()
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        // In a bracketed IPv6 address, the last colon may be part of the address.
        Some((name, port)) if !port.ends_with(']') => name,
        Some(_) | None => host,
    }
}

/// The name of the sign-in cookie. It includes the port, because browsers share cookies among all
/// ports of a host, and one host may run several clusters.
fn cookie_name(headers: &HeaderMap) -> String {
    let port = host(headers).and_then(|host| host.rsplit_once(':'));
    let port = port
        .map(|(_, port)| port)
        .filter(|port| port.parse::<u16>().is_ok());
    format!("convoy-{}", port.unwrap_or("80"))
}

fn cookie(headers: &HeaderMap) -> Option<&str> {
    let name = cookie_name(headers);
    let cookies = headers.get_all(COOKIE).iter();
    let mut pairs = cookies
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    pairs
        .find(|(candidate, _)| *candidate == name)
        .map(|(_, token)| token)
}

#[cfg(test)]
mod tests {
    use convoy_access::ClusterKey;
    use convoy_access::tokens::{KeyTokens, Scope};
    use futures::FutureExt;

    use super::*;

    const FAR_FUTURE: u64 = 9_999_999_999;

    fn key() -> ClusterKey {
        ClusterKey::new(&std::array::from_fn::<u8, 32, _>(|index| index as u8)).unwrap()
    }

    fn request(method: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().method(method).uri("/v1/jobs");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    fn access_guard(access: &Access) -> AccessGuard {
        let accounts = tokio::sync::watch::channel(Default::default()).1;
        AccessGuard::new(Gate::new(access.clone(), accounts))
    }

    fn is_admitted(access: &Access, method: &str, headers: &[(&str, &str)]) -> bool {
        access_guard(access)
            .admit(&mut request(method, headers))
            .now_or_never()
            .unwrap()
            .is_ok()
    }

    #[test]
    fn without_a_key_requests_must_name_this_machine() {
        let names = [
            "localhost:7700",
            "127.0.0.1:7700",
            "[::1]:7700",
            "a.localhost",
            "127.0.0.1",
        ];
        for name in names {
            assert!(
                is_admitted(&Access::Loopback, "GET", &[("host", name)]),
                "{name}"
            );
        }
        for name in [
            "evil.example:7700",
            "10.0.0.1:7700",
            "",
            "localhost.evil.example",
        ] {
            assert!(
                !is_admitted(&Access::Loopback, "GET", &[("host", name)]),
                "{name}"
            );
            assert!(
                is_admitted(&Access::Insecure, "GET", &[("host", name)]),
                "{name}"
            );
        }
    }

    #[test]
    fn run_refuses_a_connection_whose_user_was_not_looked_up() {
        assert!(!is_admitted(
            &Access::Owner,
            "GET",
            &[("host", "localhost")]
        ));
    }

    #[test]
    fn cross_origin_changes_are_rejected() {
        let host = ("host", "localhost:7700");
        let is_allowed = |method, header| is_admitted(&Access::Loopback, method, &[host, header]);
        assert!(is_allowed("POST", ("origin", "http://localhost:7700")));
        assert!(is_allowed("POST", ("sec-fetch-site", "same-origin")));
        assert!(!is_allowed("POST", ("origin", "http://localhost:8000")));
        assert!(!is_allowed("POST", ("origin", "null")));
        assert!(!is_allowed("POST", ("sec-fetch-site", "cross-site")));
        assert!(is_allowed("GET", ("origin", "http://localhost:8000")));
    }

    #[test]
    fn with_a_key_a_token_is_accepted_in_a_header_or_cookie() {
        let access = Access::Keyed(key());
        let token = |scope| KeyTokens::new(&key()).issue(scope, FAR_FUTURE);
        let (read, write) = (token(Scope::Read), token(Scope::Write));
        let host = ("host", "c1:7700");
        let header = format!("Bearer {read}");
        assert!(is_admitted(
            &access,
            "GET",
            &[host, ("authorization", &header)]
        ));
        assert!(!is_admitted(
            &access,
            "POST",
            &[host, ("authorization", &header)]
        ));
        assert!(!is_admitted(&access, "GET", &[host]));
        let cookie = format!("other=1; convoy-7700={write}");
        assert!(is_admitted(&access, "POST", &[host, ("cookie", &cookie)]));
        let other_port_cookie = format!("convoy-7701={write}");
        assert!(!is_admitted(
            &access,
            "GET",
            &[host, ("cookie", &other_port_cookie)]
        ));
    }

    #[test]
    fn sign_in_link_sets_an_http_only_cookie() {
        let access_guard = access_guard(&Access::Keyed(key()));
        let token = KeyTokens::new(&key()).issue(Scope::Write, FAR_FUTURE);
        let headers = request("GET", &[("host", "c1:7700")]);
        let cookie = access_guard
            .sign_in(&token, &headers)
            .now_or_never()
            .unwrap()
            .unwrap();
        assert!(
            cookie.starts_with(&format!("convoy-7700={token}; ")),
            "{cookie}"
        );
        assert!(cookie.contains("HttpOnly; SameSite=Strict"), "{cookie}");
        assert!(
            access_guard
                .sign_in("convoy1.write.1.00", &headers)
                .now_or_never()
                .unwrap()
                .is_err()
        );
    }
}
