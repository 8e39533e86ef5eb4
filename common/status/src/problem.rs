//! The error body of the status API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An error response: `application/problem+json` of RFC 9457.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// Always `about:blank`; the status code identifies the kind of error.
    #[schema(example = "about:blank")]
    pub r#type: String,
    /// The reason phrase of the status code.
    #[schema(example = "Not Found")]
    pub title: String,
    /// The status code.
    #[schema(example = 404)]
    pub status: u16,
    /// What went wrong, and how to fix it.
    #[schema(example = "there is no job tiny-7")]
    pub detail: String,
}
