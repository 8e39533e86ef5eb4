//! Refusals as `application/problem+json` (RFC 9457).

use axum::Json;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use convoy_status::Problem;
use convoy_wire::redirect::Redirect;
use tonic::{Code, Status};
use utoipa::IntoResponses;

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    status: StatusCode,
    detail: String,
    /// Another coordinator would answer, or will in a moment.
    is_moved: bool,
}

/// The header of an answer that another coordinator would give, or this one in a moment: whoever passed the request on tries again.
pub(super) const MOVED: &str = "convoy-moved";

/// What requests that only look may be refused for.
#[derive(IntoResponses)]
#[expect(dead_code, reason = "describes answers, and is none")]
pub(super) enum Refusals {
    /// Something in the request makes no sense
    #[response(status = 400, content_type = "application/problem+json")]
    Invalid(Problem),
    /// No token came, or none that counts
    #[response(status = 401, content_type = "application/problem+json")]
    Stranger(Problem),
    /// The token does not allow it, or the request comes from a page of somebody else
    #[response(status = 403, content_type = "application/problem+json")]
    Forbidden(Problem),
    /// There is no such thing
    #[response(status = 404, content_type = "application/problem+json")]
    Unknown(Problem),
    /// Not possible in this state
    #[response(status = 409, content_type = "application/problem+json")]
    Conflict(Problem),
    /// Longer than anything that is understood
    #[response(status = 413, content_type = "application/problem+json")]
    TooLong(Problem),
    /// The body is of a kind that is not understood
    #[response(status = 415, content_type = "application/problem+json")]
    OtherKind(Problem),
    /// Too much at once
    #[response(status = 429, content_type = "application/problem+json")]
    Busy(Problem),
    /// Not now: an election goes on, or the node is away for a moment. `Retry-After` says when to ask again
    #[response(status = 503, content_type = "application/problem+json")]
    NotNow(Problem),
}

impl Refusal {
    fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self {
            status,
            detail: detail.into(),
            is_moved: false,
        }
    }

    pub(super) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    pub(super) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    pub(super) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, detail)
    }

    pub(super) fn other_kind(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail)
    }

    pub(super) fn too_long(most: usize) -> Self {
        let detail = format!("the body has more than {most} bytes");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, detail)
    }

    pub(super) fn busy(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, detail)
    }

    pub(super) fn wrong_method() -> Self {
        let detail = "nothing is done here by this method; /openapi.json lists what there is";
        Self::new(StatusCode::METHOD_NOT_ALLOWED, detail)
    }

    /// Nobody leads, or the leader can't be reached.
    pub(super) fn leaderless(detail: impl Into<String>) -> Self {
        Self {
            is_moved: true,
            ..Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
        }
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        let code = match status.code() {
            Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::FailedPrecondition | Code::Aborted | Code::AlreadyExists => StatusCode::CONFLICT,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Code::Ok | Code::Unknown | Code::Unimplemented | Code::Internal | Code::DataLoss => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        Self {
            is_moved: Redirect::from_status(&status).is_some(),
            ..Self::new(code, status.message())
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let problem = Problem {
            r#type: "about:blank".to_owned(),
            title: self.status.canonical_reason().unwrap_or("Error").to_owned(),
            status: self.status.as_u16(),
            detail: self.detail,
        };
        let mut response = (self.status, Json(problem)).into_response();
        let headers = response.headers_mut();
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static("application/problem+json"),
        );
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if self.is_moved {
            headers.insert(MOVED, HeaderValue::from_static("true"));
        }
        response
    }
}
