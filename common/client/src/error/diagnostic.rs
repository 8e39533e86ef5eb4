//! The diagnostics of failed calls: those that come with a status, and the client's own.

use convoy_access::grpc::{ADVICE_HEADER, DIAGNOSTIC_HEADER, is_protocol_mismatch};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_proto::v1;
use prost::Message;
use tonic::Status;

use super::{
    ClientError, MAY_HAVE_RUN, START_ADVICE, UnreachableError, earlier_attempt_note, refusal,
};
use crate::DEFAULT_ADDRESS;

const HTTPS_PORT: u16 = 443;

impl ClientError {
    /// The error as users see it, with a code and hints.
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Self::Unreachable(details) => details.diagnostic(),
            Self::Rejected {
                address,
                operation,
                code,
                message,
                diagnostic,
                may_have_run,
                ..
            } => {
                let sent = diagnostic.as_deref().cloned();
                let mut whole = sent.unwrap_or_else(|| Diagnostic::error(code_for(*code), message));
                whole.headline = refusal(address, operation, &whole.headline);
                whole.headline += earlier_attempt_note(*may_have_run);
                whole
            }
            Self::ConnectionLost { .. } => {
                Diagnostic::error(Code::NO_CLUSTER, self).hint("try again")
            }
            // The reason includes the advice, because the TLS library passes on only text.
            Self::Untrusted { .. } => Diagnostic::error(Code::ACCESS_DENIED, self),
            Self::Malformed { .. } => Diagnostic::error(Code::OLD_VERSION, self)
                .hint("use the same version of Convoy on both ends"),
        }
    }
}

impl UnreachableError {
    fn diagnostic(&self) -> Diagnostic {
        let mut diagnostic = Diagnostic::error(Code::NO_CLUSTER, self.headline());
        if self.none_listening {
            let diagnostic = diagnostic.hint(format!("{START_ADVICE} with --coordinator"));
            let setup = "if no cluster is set up yet, log in to one with `convoy login ADDRESS`, \
                         or create one with `convoy cluster init`";
            return diagnostic.hints((self.endpoints == DEFAULT_ADDRESS).then_some(setup));
        }
        if self.may_have_run {
            diagnostic.headline += MAY_HAVE_RUN;
        }
        diagnostic.causes = Vec::from_iter(self.failures.iter().map(ToString::to_string));
        if self.is_leaderless {
            return diagnostic
                .hint("make sure that a majority of the coordinators is running, and try again");
        }
        let check =
            "check the addresses, and that the coordinators are running and reachable from here";
        diagnostic.hints(scheme_hint(&self.endpoints)).hint(check)
    }
}

/// Suggests the other scheme if the port of the first address makes a mix-up likely.
fn scheme_hint(endpoints: &str) -> Option<String> {
    let (scheme, rest) = endpoints.split(',').next()?.split_once("://")?;
    // An address without a port, or with a path, is that of a proxy.
    let port: u16 = rest.rsplit_once(':')?.1.parse().ok()?;
    match (scheme, port) {
        ("http", HTTPS_PORT) => Some(format!("if the server uses TLS, write https://{rest}")),
        ("http", _) | (_, HTTPS_PORT) => None,
        (_, _) => Some(format!(
            "if the cluster does not use TLS, write http://{rest}"
        )),
    }
}

/// The diagnostic that came with `status`. A malformed one is ignored, since the message remains.
pub(super) fn from_status(status: &Status) -> Option<Diagnostic> {
    if let Some(encoded) = status.metadata().get_bin(DIAGNOSTIC_HEADER) {
        let wire = v1::Diagnostic::decode(encoded.to_bytes().ok()?).ok()?;
        return Some(convoy_wire::diagnostic::parse_diagnostic(wire));
    }
    let advice = status.metadata().get(ADVICE_HEADER)?.to_str().ok()?;
    let message = status.message();
    let headline = message.strip_suffix(advice).unwrap_or(message);
    let headline = headline.trim_end_matches([':', ';', ' ']);
    let code = match is_protocol_mismatch(status) {
        true => Code::OLD_VERSION,
        false => Code::ACCESS_DENIED,
    };
    Some(Diagnostic::error(code, headline).hint(advice))
}

/// The code for a status without a diagnostic.
fn code_for(code: tonic::Code) -> Code {
    if matches!(
        code,
        tonic::Code::Unauthenticated | tonic::Code::PermissionDenied
    ) {
        Code::ACCESS_DENIED
    } else {
        Code::OTHER
    }
}

#[cfg(test)]
mod tests {
    use convoy_access::gate::AccessDenied;

    use super::*;

    fn diagnose(status: &Status) -> Diagnostic {
        let address = "http://a:1".parse().unwrap();
        ClientError::from_status(&address, "list the jobs", status).diagnostic()
    }

    fn refused(code: Code, reason: &str) -> Diagnostic {
        let headline = format!("the coordinator at http://a:1 refused to list the jobs: {reason}");
        Diagnostic::error(code, headline)
    }

    #[test]
    fn other_scheme_is_suggested_only_if_the_port_fits_it() {
        let hint = |endpoints| scheme_hint(endpoints).unwrap_or_default();
        assert!(hint("https://a:7700,https://b:7700").ends_with(" http://a:7700"));
        assert!(hint("http://a:443").ends_with(" https://a:443"));
        for address in [
            "http://a:7700",
            "https://a",
            "https://a:443",
            "https://a:1/x",
        ] {
            assert_eq!(hint(address), "");
        }
    }

    #[test]
    fn advice_of_a_denial_becomes_the_hint() {
        let reason = "the token was sent without TLS, so others may have read it";
        let expected = refused(Code::ACCESS_DENIED, reason).hint("use https://");
        assert_eq!(diagnose(&AccessDenied::Plaintext.into()), expected);
    }

    #[test]
    fn message_without_a_diagnostic_is_kept_whole() {
        let message = "not yours: ask an admin";
        let status = Status::permission_denied(message);
        assert_eq!(diagnose(&status), refused(Code::ACCESS_DENIED, message));
    }
}
