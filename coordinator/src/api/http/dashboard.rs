//! The dashboard's files, which are part of the program.
//!
//! A reverse proxy may serve them under a prefix that never arrives here, so pages name their
//! assets by relative URLs.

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
use super::guard::Door;
use super::problem::Refusal;

/// Nothing comes from elsewhere, and no text of a job becomes a script.
const POLICY: &str = "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'; base-uri 'none'; form-action 'self'";

#[derive(Embed)]
#[folder = "dashboard/"]
struct Files;

/// What comes with a link of `convoy dashboard`.
#[derive(Debug, Deserialize)]
struct SignIn {
    token: Option<String>,
}

/// Every page is the same file, which looks at the address itself.
pub(super) fn files(door: Door) -> Router<Api> {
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
    let page = get(page).with_state(door);
    let pages = pages.into_iter().fold(Router::new(), |router, path| {
        router.route(path, page.clone())
    });
    pages.route("/assets/{*file}", get(asset))
}

async fn page(
    State(door): State<Door>,
    Query(SignIn { token }): Query<SignIn>,
    parts: Parts,
) -> Response {
    let (uri, headers) = (&parts.uri, &parts.headers);
    let Some(token) = token else {
        return index(uri, headers);
    };
    match door.sign_in(&token, &parts).await {
        // Without the token, which would stay in the browser's history.
        Ok(cookie) => {
            // Relative, to keep a proxy's prefix. Without `./` a colon would make a scheme.
            let name = uri.path().rsplit('/').next().unwrap_or_default();
            let headers = [(SET_COOKIE, cookie), (LOCATION, format!("./{name}"))];
            (StatusCode::SEE_OTHER, headers).into_response()
        }
        Err(refusal) => {
            let problem = refusal.into_response();
            if problem.status() != StatusCode::UNAUTHORIZED || !accepts_html(headers) {
                return problem;
            }
            // People get the dashboard, which fetches the problem and shows how to get a new link.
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

/// `index.html` names its assets as seen from the root; a deeper page climbs there first. A `<base>`
/// would need a weaker [`POLICY`], and would redirect the links to parts of a page.
fn index(uri: &Uri, headers: &HeaderMap) -> Response {
    let depth = uri.path().matches('/').count().saturating_sub(1);
    let assets = format!("\"./{}assets/", "../".repeat(depth));
    file("index.html", headers, |content| {
        let html = String::from_utf8_lossy(&content);
        html.replace("\"./assets/", &assets).into_bytes()
    })
}

/// The `ETag` is that of the embedded file, so `render` may depend on nothing but the URL.
fn file(name: &str, headers: &HeaderMap, render: impl FnOnce(Vec<u8>) -> Vec<u8>) -> Response {
    let Some(EmbeddedFile { data, metadata }) = Files::get(name) else {
        return Refusal::not_found(format!("the dashboard has no file {name}")).into_response();
    };
    let hash = metadata.sha256_hash();
    let tag: String = hash[..16]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let tag = format!("\"{tag}\"");
    let is_known = headers.get(IF_NONE_MATCH).map(HeaderValue::as_bytes) == Some(tag.as_bytes());
    // Asked for each time, and sent only where it changed: an upgrade is seen at once.
    let about = [(ETAG, tag), (CACHE_CONTROL, "no-cache".to_owned())];
    if is_known {
        return (StatusCode::NOT_MODIFIED, about).into_response();
    }
    let kind = [(CONTENT_TYPE, kind(name))];
    (about, kind, Body::from(render(data.into_owned()))).into_response()
}

fn kind(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or_default() {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        "json" => "application/json",
        _ => "text/plain; charset=utf-8",
    }
}

/// What browsers are told with every answer.
pub(super) async fn secured(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    let told = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    for (name, value) in told {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
