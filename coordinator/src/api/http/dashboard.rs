//! Serves the dashboard's files, which are embedded in the binary.
//!
//! A reverse proxy may serve them under a prefix that this server never sees, so pages refer to
//! their assets by relative URLs.

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, Request, State};
use axum::http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, LOCATION,
    REFERRER_POLICY, SET_COOKIE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use rust_embed::{Embed, EmbeddedFile};
use serde::Deserialize;

use super::super::Api;
use super::guard::AccessGuard;
use super::problem::ApiError;

/// The content security policy: loads nothing from other origins, and keeps text from jobs from
/// running as a script.
const POLICY: &str = "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'; base-uri 'none'; form-action 'self'";

#[derive(Embed)]
#[folder = "dashboard/"]
struct Files;

/// The query of a sign-in link printed by `convoy dashboard`.
#[derive(Debug, Deserialize)]
struct SignIn {
    token: Option<String>,
}

/// Every page serves `index.html`, which does its own routing in the browser.
pub(super) fn files(guard: AccessGuard) -> Router<Api> {
    let pages = [
        "/",
        "/jobs",
        "/jobs/{*rest}",
        "/queue",
        "/nodes",
        "/nodes/{*rest}",
        "/cluster",
        "/compare",
        "/events",
    ];
    let page = get(page).with_state(guard);
    let pages = pages.into_iter().fold(Router::new(), |router, path| {
        router.route(path, page.clone())
    });
    pages.route("/assets/{*file}", get(asset))
}

async fn page(
    State(guard): State<AccessGuard>,
    Query(SignIn { token }): Query<SignIn>,
    parts: Parts,
) -> Response {
    let (uri, headers) = (&parts.uri, &parts.headers);
    let Some(token) = token else {
        return index(uri, headers);
    };
    match guard.sign_in(&token, &parts).await {
        // Redirect to the URL without the token, to keep it out of the browser's history.
        Ok(cookie) => {
            // Relative, to keep a proxy's prefix. Without `./`, a name with a colon would parse as
            // a scheme.
            let name = uri.path().rsplit('/').next().unwrap_or_default();
            let headers = [(SET_COOKIE, cookie), (LOCATION, format!("./{name}"))];
            (StatusCode::SEE_OTHER, headers).into_response()
        }
        Err(error) => {
            let problem = error.into_response();
            if problem.status() != StatusCode::UNAUTHORIZED || !accepts_html(headers) {
                return problem;
            }
            // Browsers get the dashboard, which fetches the error and explains how to get a new
            // link.
            // The empty headers drop `If-None-Match`, so that the response always has a body.
            let page = index(uri, &HeaderMap::new());
            (problem.status(), [(CACHE_CONTROL, "no-store")], page).into_response()
        }
    }
}

fn accepts_html(headers: &HeaderMap) -> bool {
    let accepted = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    accepted.is_some_and(|accepted| accepted.contains("text/html"))
}

async fn asset(Path(name): Path<String>, headers: HeaderMap) -> Response {
    file(&name, &headers, |content| content)
}

/// Serves `index.html`, prefixing its asset URLs with `../` for nested pages. A `<base>` element
/// would need a weaker [`POLICY`] and would break fragment links.
fn index(uri: &Uri, headers: &HeaderMap) -> Response {
    let depth = uri.path().matches('/').count().saturating_sub(1);
    let assets = format!("\"./{}assets/", "../".repeat(depth));
    file("index.html", headers, |content| {
        let html = String::from_utf8_lossy(&content);
        html.replace("\"./assets/", &assets).into_bytes()
    })
}

/// Serves an embedded file after passing it through `render`. The `ETag` is the hash of the
/// embedded file, so the output of `render` must depend only on that file and the URL.
fn file(name: &str, headers: &HeaderMap, render: impl FnOnce(Vec<u8>) -> Vec<u8>) -> Response {
    let Some(EmbeddedFile { data, metadata }) = Files::get(name) else {
        return ApiError::not_found(format!("the dashboard has no file {name}")).into_response();
    };
    let hash = metadata.sha256_hash();
    let etag: String = hash[..16]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let etag = format!("\"{etag}\"");
    let is_cached = headers.get(IF_NONE_MATCH).map(HeaderValue::as_bytes) == Some(etag.as_bytes());
    // Browsers revalidate on every load, so an upgrade is visible immediately.
    let cache_headers = [(ETAG, etag), (CACHE_CONTROL, "no-cache".to_owned())];
    if is_cached {
        return (StatusCode::NOT_MODIFIED, cache_headers).into_response();
    }
    let content_type = [(CONTENT_TYPE, content_type(name))];
    (
        cache_headers,
        content_type,
        Body::from(render(data.into_owned())),
    )
        .into_response()
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or_default() {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        "json" => "application/json",
        _ => "text/plain; charset=utf-8",
    }
}

pub(super) async fn add_security_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    let security_headers = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    for (name, value) in security_headers {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
