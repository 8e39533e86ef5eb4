//! Who is let in.
//!
//! In a cluster with certificates or a key, whoever shows a token: scripts in the header `Authorization`, browsers in a cookie that they got for
//! the link of `convoy dashboard`. Otherwise only programs of this machine can connect; but the browser among them also does what
//! pages of others tell it. So requests must be meant for this machine by name, and changes come from no other page.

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
use convoy_access::gate::{Gate, Principal};
use convoy_access::grpc::InterruptMode;
use convoy_access::tls::Peer;
use convoy_access::tokens::KeyTokenError;
use convoy_common::accounts::Role;
use tonic::Status;

use super::problem::Refusal;
use super::rules::rule;

/// Browsers say whether a page of this site asks.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// A reverse proxy says how the browser reached it.
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Decides who comes in.
#[derive(Clone, Debug)]
pub(super) struct Door {
    gate: Gate,
    /// Whether whoever asks must mean this machine.
    is_local: bool,
}

impl Door {
    pub(super) fn new(gate: Gate) -> Self {
        let is_local = matches!(gate.access(), Access::Loopback);
        Self { gate, is_local }
    }

    /// Lets a request in, with its token in the header where the next coordinator looks for it.
    async fn admit(&self, request: &mut Parts) -> Result<Principal, Refusal> {
        if !request.method.is_safe() && comes_from_elsewhere(&request.headers) {
            return Err(Refusal::forbidden(
                "the request comes from a page of another site, which may change nothing here",
            ));
        }
        self.check_host(&request.headers)?;
        if !request.headers.contains_key(AUTHORIZATION)
            && let Some(token) = cookie(&request.headers)
            && let Ok(value) = HeaderValue::try_from(format!("Bearer {token}"))
        {
            request.headers.insert(AUTHORIZATION, value);
        }
        let shown = request.headers.get(AUTHORIZATION);
        let caller = self
            .caller(
                shown.map(|value| value.to_str().unwrap_or_default()),
                request,
            )
            .await?;
        match rule(&request.method, request.uri.path()).check(&caller) {
            Ok(()) => Ok(caller),
            Err(_) if caller == Principal::Anonymous(Role::Viewer) => {
                Err(Refusal::forbidden(KeyTokenError::ReadOnly.to_string()))
            }
            Err(denied) => Err(Refusal::forbidden(denied.to_string())),
        }
    }

    async fn caller(
        &self,
        authorization: Option<&str>,
        request: &Parts,
    ) -> Result<Principal, Refusal> {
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

    /// The cookie for whoever comes with this token.
    ///
    /// # Errors
    /// If the token does not count, or none is needed.
    pub(super) async fn sign_in(&self, token: &str, request: &Parts) -> Result<String, Refusal> {
        if !self.gate.requires_credentials() {
            return Err(Refusal::invalid(
                "this cluster has no key and needs no token",
            ));
        }
        self.caller(Some(&format!("Bearer {token}")), request)
            .await?;
        let name = cookie_name(&request.headers);
        // Without a path the cookie is for the folder of the link: the prefix of a proxy, if any.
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

    /// A name that leads here from elsewhere could be given to a page by its owner (DNS rebinding).
    fn check_host(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let host = host(headers).map(without_port).unwrap_or_default();
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_meant = host == "localhost"
            || host.ends_with(".localhost")
            || address.is_ok_and(|address| address.to_canonical().is_loopback());
        if self.is_local && !is_meant {
            return Err(Refusal::forbidden(format!(
                "{host:?} is not a name of this machine, and only that is accepted without a cluster key: ask for 127.0.0.1 or localhost"
            )));
        }
        Ok(())
    }
}

pub(super) async fn guard(State(door): State<Door>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let caller = match door.admit(&mut parts).await {
        Ok(caller) => caller,
        Err(refusal) => return refusal.into_response(),
    };
    parts.extensions.insert(caller.clone());
    let answer = next.run(Request::from_parts(parts, body)).await;
    answer.map(|body| {
        Body::new(door.gate.until_revoked(
            &caller,
            tonic::body::Body::new(body),
            InterruptMode::Error,
        ))
    })
}

/// `Sec-Fetch-Site` counts first: behind a reverse proxy, `Host` need not be the page's.
fn comes_from_elsewhere(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get(FETCH_SITE) {
        return site != "same-origin" && site != "none";
    }
    let origin = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok());
    let page_host = origin.map(|origin| origin.split_once("://").map_or(origin, |(_, host)| host));
    page_host.is_some_and(|page_host| Some(page_host) != host(headers))
}

/// HTTP/2 names the host in the URI. Here it always stands in the header.
pub(super) async fn name_host(mut request: Request, next: Next) -> Response {
    let named = request.uri().authority().map(Authority::as_str);
    let named = named.and_then(|named| HeaderValue::try_from(named).ok());
    if let Some(named) = named.filter(|_| !request.headers().contains_key(HOST)) {
        request.headers_mut().insert(HOST, named);
    }
    next.run(request).await
}

fn host(headers: &HeaderMap) -> Option<&str> {
    headers.get(HOST)?.to_str().ok()
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        // Of an address in brackets, the last colon may be its own.
        Some((name, port)) if !port.ends_with(']') => name,
        Some(_) | None => host,
    }
}

/// Browsers keep one set of cookies for all ports of a host, and several clusters may be there.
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
        .find(|(known, _)| *known == name)
        .map(|(_, token)| token)
}

#[cfg(test)]
mod tests {
    use convoy_access::ClusterKey;
    use convoy_access::tokens::{KeyTokens, Scope};
    use futures::FutureExt;

    use super::*;

    const FAR: u64 = 9_999_999_999;

    fn key() -> ClusterKey {
        ClusterKey::new(&std::array::from_fn::<u8, 32, _>(|at| at as u8)).unwrap()
    }

    fn request(method: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().method(method).uri("/v1/jobs");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    fn door(access: &Access) -> Door {
        let accounts = tokio::sync::watch::channel(Default::default()).1;
        Door::new(Gate::new(access.clone(), accounts))
    }

    fn admitted(access: &Access, method: &str, headers: &[(&str, &str)]) -> bool {
        door(access)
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
                admitted(&Access::Loopback, "GET", &[("host", name)]),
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
                !admitted(&Access::Loopback, "GET", &[("host", name)]),
                "{name}"
            );
            assert!(
                admitted(&Access::Insecure, "GET", &[("host", name)]),
                "{name}"
            );
        }
    }

    #[test]
    fn page_of_another_site_may_change_nothing() {
        let host = ("host", "localhost:7700");
        let may = |method, header| admitted(&Access::Loopback, method, &[host, header]);
        assert!(may("POST", ("origin", "http://localhost:7700")));
        assert!(may("POST", ("sec-fetch-site", "same-origin")));
        assert!(!may("POST", ("origin", "http://localhost:8000")));
        assert!(!may("POST", ("origin", "null")));
        assert!(!may("POST", ("sec-fetch-site", "cross-site")));
        assert!(may("GET", ("origin", "http://localhost:8000")));
    }

    #[test]
    fn with_a_key_a_token_opens_by_header_or_cookie() {
        let access = Access::Keyed(key());
        let token = |scope| KeyTokens::new(&key()).issue(scope, FAR);
        let (read, write) = (token(Scope::Read), token(Scope::Write));
        let host = ("host", "c1:7700");
        let header = format!("Bearer {read}");
        assert!(admitted(
            &access,
            "GET",
            &[host, ("authorization", &header)]
        ));
        assert!(!admitted(
            &access,
            "POST",
            &[host, ("authorization", &header)]
        ));
        assert!(!admitted(&access, "GET", &[host]));
        let cookie = format!("other=1; convoy-7700={write}");
        assert!(admitted(&access, "POST", &[host, ("cookie", &cookie)]));
        let of_another_port = format!("convoy-7701={write}");
        assert!(!admitted(
            &access,
            "GET",
            &[host, ("cookie", &of_another_port)]
        ));
    }

    #[test]
    fn link_with_a_token_gives_a_cookie_that_no_script_reads() {
        let door = door(&Access::Keyed(key()));
        let token = KeyTokens::new(&key()).issue(Scope::Write, FAR);
        let headers = request("GET", &[("host", "c1:7700")]);
        let cookie = door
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
            door.sign_in("convoy1.write.1.00", &headers)
                .now_or_never()
                .unwrap()
                .is_err()
        );
    }
}
