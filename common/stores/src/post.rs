//! Posts JSON to a secret URL, such as a webhook's, with the proxies and root certificates that
//! downloads use.

use std::time::{Duration, SystemTime};

use ureq::http::{Request, header};

use crate::Environment;
use crate::client::Client;
use crate::error::AttemptError;
use crate::retry::requested_wait;

/// Why a [`post_json`] failed. It contains neither the URL's path, which is secret, nor the
/// response's body, which may repeat that path.
#[derive(Debug, thiserror::Error)]
pub enum PostError {
    #[error("{0}")]
    NoResponse(String),
    #[error("the server returned HTTP status {status}")]
    Status {
        status: u16,
        /// The delay that the server asks for.
        retry_after: Option<Duration>,
    },
}

/// Makes one attempt, which takes at most `timeout`, and follows no redirect.
///
/// # Errors
/// If the server does not respond with a success status.
pub fn post_json(
    url: &str,
    headers: &[(&str, String)],
    body: &str,
    timeout: Duration,
) -> Result<(), PostError> {
    let mut request = Request::post(url).header(header::CONTENT_TYPE, "application/json");
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let invalid = |_| PostError::NoResponse("the address is not valid".to_owned());
    let request = request.body(body).map_err(invalid)?;
    let mut client = Client::new(&Environment::from_process(), None).map_err(no_response)?;
    client.request_timeout = Some(timeout);
    let response = client.send(request).map_err(no_response)?;
    match response.status() {
        status if status.is_success() => Ok(()),
        status => Err(PostError::Status {
            status: status.as_u16(),
            retry_after: requested_wait(status, response.headers(), SystemTime::now()),
        }),
    }
}

fn no_response(error: AttemptError) -> PostError {
    PostError::NoResponse(match error {
        AttemptError::Transient { reason, .. }
        | AttemptError::NeverConnected(reason)
        | AttemptError::Settings(reason)
        | AttemptError::NotImplemented(reason)
        | AttemptError::NotStored(reason)
        | AttemptError::InvalidResponse(reason)
        | AttemptError::Changed(reason) => reason,
        AttemptError::Forbidden(reason) | AttemptError::TemporaryDenial(reason) => {
            reason.to_string()
        }
        AttemptError::Missing | AttemptError::Sink(_) => "the request failed".to_owned(),
    })
}
