//! Refuses calls between builds whose protocols differ.
//!
//! Each request, and each response to an authenticated caller, has the header
//! `convoy-protocol: <number> <build>`. Builds with protocol 2 or lower send none.

use convoy_proto::PROTOCOL_VERSION;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

const PROTOCOL_HEADER: &str = "convoy-protocol";

/// Marks the status with which a client rejects a server's protocol.
const MISMATCH_HEADER: &str = "convoy-protocols-differ";

const AGENT_SESSION: &str = "/convoy.v1.Agents/Session";
const ADVICE: &str = "run the same version on all hosts, as docs/how-to/upgrade.md describes";
const MAX_BUILD_CHARS: usize = 64;

/// The software at one end of a call.
struct Program<'a> {
    protocol: u32,
    build: &'a str,
}

const THIS_PROGRAM: Program<'static> = Program {
    protocol: PROTOCOL_VERSION,
    build: env!("CARGO_PKG_VERSION"),
};

impl<'a> Program<'a> {
    fn from_headers(headers: &'a HeaderMap) -> Option<Self> {
        let text = headers.get(PROTOCOL_HEADER)?.to_str().ok()?;
        let (protocol, build) = text.split_once(' ')?;
        let protocol = protocol.parse().ok()?;
        Some(Self { protocol, build })
    }
}

/// Whether a call failed because the server speaks another protocol.
#[must_use]
pub fn is_protocol_mismatch(status: &Status) -> bool {
    status.metadata().contains_key(MISMATCH_HEADER)
}

/// Names this build in the headers of a request or response.
pub(super) fn announce(headers: &mut HeaderMap) {
    let Program { protocol, build } = THIS_PROGRAM;
    // Never fails: a package's version is ASCII.
    if let Ok(value) = HeaderValue::try_from(format!("{protocol} {build}")) {
        headers.insert(PROTOCOL_HEADER, value);
    }
}

/// Fails unless the caller of the method at `path` speaks this build's protocol.
pub(super) fn check_request(path: &str, headers: &HeaderMap) -> Result<(), Status> {
    let client = Program::from_headers(headers);
    if is_compatible(client.as_ref()) {
        return Ok(());
    }
    let message = describe_mismatch(client.as_ref(), Some(&THIS_PROGRAM));
    // Any other code would make an agent with protocol 2 exit at once, instead of retrying.
    Err(match path {
        AGENT_SESSION => Status::unavailable(message),
        _ => Status::failed_precondition(message),
    })
}

/// Replaces the response of a server that speaks another protocol with an error.
pub(super) fn check_response<B: Default>(response: Response<B>) -> Response<B> {
    let server = Program::from_headers(response.headers());
    let may_be_compatible = server.is_none() && !must_name_its_build(&response);
    if may_be_compatible || is_compatible(server.as_ref()) {
        return response;
    }
    let message = describe_mismatch(Some(&THIS_PROGRAM), server.as_ref());
    let mut status = super::with_advice(Status::failed_precondition(message), ADVICE);
    let flag = MetadataValue::from_static("1");
    status.metadata_mut().insert(MISMATCH_HEADER, flag);
    status.into_http()
}

/// False for what a proxy may have sent, or a server that has not authenticated the caller.
fn must_name_its_build<B>(response: &Response<B>) -> bool {
    let code = Status::from_header_map(response.headers()).map(|status| status.code());
    let is_from_service = matches!(
        code,
        None | Some(Code::FailedPrecondition | Code::Unimplemented)
    );
    is_from_service
        && response.status() == StatusCode::OK
        && super::has_grpc_content_type(response.headers())
}

fn is_compatible(program: Option<&Program<'_>>) -> bool {
    program.is_some_and(|program| program.protocol == PROTOCOL_VERSION)
}

fn describe_mismatch(client: Option<&Program<'_>>, server: Option<&Program<'_>>) -> String {
    let (client, server) = (describe(client), describe(server));
    format!("the caller runs {client}, but the server runs {server}; {ADVICE}")
}

fn describe(program: Option<&Program<'_>>) -> String {
    match program {
        Some(Program { protocol, build }) => {
            format!("Convoy {build:.MAX_BUILD_CHARS$} (protocol {protocol})")
        }
        None => "an earlier Convoy (protocol 2 or lower)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBMIT: &str = "/convoy.v1.Jobs/Submit";
    const EARLIER: &str = "an earlier Convoy (protocol 2 or lower)";
    const LATER: &str = "Convoy 9.9.9 (protocol 99)";

    fn later_headers() -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(PROTOCOL_HEADER, HeaderValue::from_static("99 9.9.9"));
        headers
    }

    fn checked_status(status: Status, headers: HeaderMap) -> Status {
        let mut response = status.into_http::<()>();
        response.headers_mut().extend(headers);
        Status::from_header_map(check_response(response).headers()).unwrap()
    }

    #[test]
    fn each_end_refuses_another_protocol_and_names_both_builds() {
        let own = describe(Some(&THIS_PROGRAM));
        for (headers, other) in [(HeaderMap::new(), EARLIER), (later_headers(), LATER)] {
            let refusal = check_request(SUBMIT, &headers).unwrap_err();
            assert_eq!(refusal.code(), Code::FailedPrecondition);
            let expected = format!("the caller runs {other}, but the server runs {own}; {ADVICE}");
            assert_eq!(refusal.message(), expected);

            let refusal = checked_status(Status::unimplemented(""), headers);
            assert!(is_protocol_mismatch(&refusal));
            let expected = format!("the caller runs {own}, but the server runs {other}; {ADVICE}");
            assert_eq!(refusal.message(), expected);
        }
    }

    #[test]
    fn refused_agent_gets_the_code_that_makes_it_retry() {
        let refusal = check_request(AGENT_SESSION, &HeaderMap::new()).unwrap_err();
        assert_eq!(refusal.code(), Code::Unavailable);
    }

    #[test]
    fn errors_of_proxies_and_of_authentication_are_kept() {
        for status in [Status::unavailable("no"), Status::unauthenticated("no")] {
            assert_eq!(checked_status(status, HeaderMap::new()).message(), "no");
        }
        let mut bad_gateway = Response::new(());
        *bad_gateway.status_mut() = StatusCode::BAD_GATEWAY;
        let status = check_response(bad_gateway).status();
        assert_eq!(status, StatusCode::BAD_GATEWAY);
    }
}
