//! Axum extractors for the status API that report invalid requests as an [`ApiError`].

use std::fmt::Display;

use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use utoipa::{IntoParams, ToSchema};

use super::super::events::ReadSource;
use super::MAX_BODY_BYTES;
use super::problem::ApiError;

/// Wraps an axum extractor and converts its rejection to an [`ApiError`].
pub(super) struct Checked<E>(pub(super) E);

impl<S, E> FromRequestParts<S> for Checked<E>
where
    S: Send + Sync,
    E: FromRequestParts<S>,
    E::Rejection: Display,
{
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let extracted = E::from_request_parts(parts, state).await;
        extracted
            .map(Self)
            .map_err(|error| ApiError::invalid(error.to_string()))
    }
}

/// An unparsed request body.
pub(super) struct RawBody {
    /// The `Content-Type` in lower case and without parameters, or empty if there is none.
    pub(super) media_type: String,
    pub(super) bytes: Bytes,
}

impl<S: Send + Sync> FromRequest<S> for RawBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let media_type = request.headers().get(CONTENT_TYPE);
        let media_type = media_type
            .and_then(|media_type| media_type.to_str().ok())
            .unwrap_or_default();
        let media_type = media_type.split(';').next().unwrap_or_default();
        let media_type = media_type.trim().to_ascii_lowercase();
        let bytes = Bytes::from_request(request, state).await;
        let bytes = bytes.map_err(|error| match error.into_response().status() {
            StatusCode::PAYLOAD_TOO_LARGE => ApiError::payload_too_large(MAX_BODY_BYTES),
            _ => ApiError::invalid("the request body is incomplete"),
        })?;
        Ok(Self { media_type, bytes })
    }
}

/// An optional JSON body. The content type must be `application/json`, because browsers let any
/// page send other types cross-origin.
pub(super) struct JsonBody<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned + Default> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let body = RawBody::from_request(request, state).await?;
        match body.bytes.is_empty() {
            true => Ok(Self(T::default())),
            false => body.json().map(Self),
        }
    }
}

impl RawBody {
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        if self.media_type != "application/json" {
            let media_type = &self.media_type;
            let detail = format!("the request body must be application/json, not {media_type:?}");
            return Err(ApiError::unsupported_media_type(detail));
        }
        serde_json::from_slice(&self.bytes)
            .map_err(|error| ApiError::invalid(format!("the request body is invalid: {error}")))
    }
}

/// Whether a read may be stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stale {
    /// Any coordinator responds from its local state, which may be slightly behind.
    Ok,
    /// The leader responds, and includes every acknowledged write.
    No,
}

/// The query parameters of a request for a single resource.
#[derive(Clone, Copy, Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Freshness {
    /// `ok` lets any coordinator respond from its local state.
    pub(super) stale: Option<Stale>,
}

pub(super) fn read_source(stale: Option<Stale>) -> ReadSource {
    match stale {
        Some(Stale::Ok) => ReadSource::Local,
        Some(Stale::No) | None => ReadSource::Leader,
    }
}
