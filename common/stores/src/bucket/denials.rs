//! Explains why a bucket has denied a request, and decides whether the denial may end by itself.

use ureq::http::StatusCode;

use super::{Bucket, Service};
use crate::error::{AttemptError, store_problem};

/// Credential errors that S3 reports with status 400.
pub(super) const CREDENTIAL_ERRORS: [&str; 3] =
    ["ExpiredToken", "InvalidToken", "TokenRefreshRequired"];
/// The access key is mistyped, belongs to another store, or has been rotated.
const UNKNOWN_KEY_ERROR: &str = "InvalidAccessKeyId";
/// The access key exists, but its secret is another one.
const WRONG_SECRET_ERROR: &str = "SignatureDoesNotMatch";
const CLOCK_ERROR: &str = "RequestTimeTooSkewed";

impl Bucket {
    /// Distinguishes credentials that are no longer valid from valid ones that lack a permission.
    pub(super) fn denial(
        &self,
        status: StatusCode,
        code: Option<&str>,
        is_read: bool,
    ) -> AttemptError {
        let answer = code.unwrap_or(status.as_str());
        if CREDENTIAL_ERRORS.contains(&answer) {
            let reason = store_problem(format!("the server returned {answer}")).hint(
                "renew the credentials. Changes to a credentials file apply immediately; \
                 environment variables need a restart",
            );
            return AttemptError::TemporaryDenial(reason.into());
        }
        if answer == CLOCK_ERROR {
            let reason = store_problem(format!(
                "the server returned {answer}, because this machine's clock differs from the \
                 server's"
            ));
            let reason = reason.hint("synchronize the clock with NTP");
            return AttemptError::TemporaryDenial(reason.into());
        }
        let is_temporary = match code {
            // A denial without an error code comes from a CDN or a proxy, not from the bucket.
            // Keys may have been rotated; callers wait for new ones only if the old ones worked.
            None | Some(UNKNOWN_KEY_ERROR | WRONG_SECRET_ERROR) => true,
            Some(_) => status == StatusCode::UNAUTHORIZED,
        };
        let reason = store_problem(format!("the server returned {answer}"));
        let reason = Box::new(reason.hint(self.hint(answer, is_read)));
        if is_temporary {
            return AttemptError::TemporaryDenial(reason);
        }
        AttemptError::Forbidden(reason)
    }

    fn hint(&self, answer: &str, is_read: bool) -> String {
        let aws = match &self.service {
            Service::Aws(aws) => aws,
            Service::Google(google) => return google.access_denied_hint(is_read),
        };
        match (answer, aws.credentials.source()) {
            (WRONG_SECRET_ERROR, Some(source)) => format!(
                "check the secret key in the credentials of {source}: it does not belong to their \
                 access key id"
            ),
            (UNKNOWN_KEY_ERROR, Some(source)) => format!(
                "check the access key id in the credentials of {source}, and set AWS_ENDPOINT_URL \
                 if the key is for another store than AWS"
            ),
            _ => aws.access_denied_hint(is_read),
        }
    }
}
