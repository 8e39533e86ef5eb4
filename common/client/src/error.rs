//! Errors of calls to, and sessions with, the coordinators.

mod diagnostic;

use std::error::Error;
use std::fmt;
use std::time::Duration;

use convoy_access::grpc::is_protocol_mismatch;
use convoy_common::address::CoordinatorAddress;
use convoy_common::diagnostic::Diagnostic;
use convoy_wire::sources::with_sources;
use tonic::{Code, Status};

use crate::failures::EndpointFailures;

const MAY_HAVE_RUN: &str = ". The request may still have taken effect";
const START_ADVICE: &str = "start one there, or specify the address of a running cluster";

/// A call or session failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No coordinator answered as the leader in time.
    #[error("{0}")]
    Unreachable(Box<UnreachableError>),
    /// The coordinator rejected the request.
    #[error("{}{}", refusal(address, operation, message), earlier_attempt_note(*.may_have_run))]
    Rejected {
        address: CoordinatorAddress,
        /// For example "submit the job" or "open an agent session".
        operation: &'static str,
        code: Code,
        message: String,
        /// The parts of `message`, if the coordinator sent them.
        diagnostic: Option<Box<Diagnostic>>,
        /// The request changes state, and an earlier attempt may have reached a leader whose
        /// response was lost.
        may_have_run: bool,
        /// The coordinator speaks another protocol.
        is_protocol_mismatch: bool,
    },
    /// The connection broke during a call or session.
    #[error(
        "the connection to the coordinator at {address} was lost while trying to {operation}: {message}"
    )]
    ConnectionLost {
        address: CoordinatorAddress,
        operation: &'static str,
        message: String,
    },
    /// The server's certificate is not the expected one; nothing was sent to it.
    #[error("the server at {address} is not trusted: {message}")]
    Untrusted {
        address: CoordinatorAddress,
        /// The reason, with a hint on how to fix it.
        message: String,
    },
    /// The response can't be parsed, because the coordinator runs another version.
    #[error(
        "the coordinator at {address} sent a response that this version does not understand: {description}"
    )]
    Malformed {
        address: CoordinatorAddress,
        description: String,
    },
}

/// The details of a failed leader search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreachableError {
    /// The configured addresses, separated by commas.
    pub endpoints: String,
    pub operation: &'static str,
    /// How long the client tried.
    pub timeout: Duration,
    /// At least one coordinator responded as a follower.
    pub is_leaderless: bool,
    /// All addresses refused the connection, and the client did not wait for a coordinator to
    /// start.
    pub none_listening: bool,
    /// The request changes state, and may have reached a leader whose response was lost.
    pub may_have_run: bool,
    pub failures: Vec<EndpointFailures>,
}

impl UnreachableError {
    fn headline(&self) -> String {
        let endpoints = self.endpoints.replace(',', ", ");
        let (timeout, operation) = (self.timeout.as_millis(), self.operation);
        if self.none_listening {
            return format!("cannot {operation}: no coordinator is listening at {endpoints}");
        }
        let problem = if self.is_leaderless {
            "no leader could be found"
        } else {
            "no coordinator could be reached"
        };
        format!("{problem} at {endpoints} to {operation} (tried for {timeout} ms)")
    }
}

impl fmt::Display for UnreachableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.headline())?;
        if self.none_listening {
            return write!(f, "; {START_ADVICE}");
        }
        for (index, endpoint) in self.failures.iter().enumerate() {
            let separator = if index == 0 { ": " } else { "; " };
            write!(f, "{separator}{endpoint}")?;
        }
        if self.may_have_run {
            f.write_str(MAY_HAVE_RUN)?;
        }
        Ok(())
    }
}

impl ClientError {
    /// Classifies a gRPC status as a lost connection or a rejection.
    pub(crate) fn from_status(
        address: &CoordinatorAddress,
        operation: &'static str,
        status: &Status,
    ) -> Self {
        let address = address.clone();
        let message = match (status.message(), status.source()) {
            ("", None) => status.code().description().to_owned(),
            (text, None) => text.to_owned(),
            (_, Some(source)) => with_sources(source),
        };
        if is_connection_loss(status) {
            Self::ConnectionLost {
                address,
                operation,
                message,
            }
        } else {
            Self::Rejected {
                address,
                operation,
                code: status.code(),
                message,
                diagnostic: diagnostic::from_status(status).map(Box::new),
                may_have_run: false,
                is_protocol_mismatch: is_protocol_mismatch(status),
            }
        }
    }

    /// Sets `may_have_run` on the rejection of a retried command whose earlier attempt got no
    /// response.
    ///
    /// The three codes below mean that the leader evaluated the command. The leader gives a retry
    /// the same answer as the first attempt, so the first attempt was rejected too. Any other
    /// rejection, such as for a full disk, says nothing about the first attempt.
    pub(crate) fn after_lost_attempt(mut self) -> Self {
        if let Self::Rejected {
            code, may_have_run, ..
        } = &mut self
        {
            *may_have_run = !matches!(
                code,
                Code::NotFound | Code::InvalidArgument | Code::FailedPrecondition
            );
        }
        self
    }

    /// Whether the leader responded with `NotFound`.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Rejected { code, .. } if *code == Code::NotFound)
    }

    /// Whether the coordinator speaks another protocol.
    pub(crate) fn is_protocol_mismatch(&self) -> bool {
        matches!(
            self,
            Self::Rejected {
                is_protocol_mismatch: true,
                ..
            }
        )
    }

    /// Whether one end does not accept the credentials of the other.
    pub(crate) fn is_auth_failure(&self) -> bool {
        matches!(
            self,
            Self::Untrusted { .. }
                | Self::Rejected {
                    code: Code::Unauthenticated,
                    ..
                }
        )
    }

    /// Whether trying again may help.
    #[must_use]
    pub fn is_connection_loss(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::ConnectionLost { .. } => true,
            Self::Rejected { .. } | Self::Untrusted { .. } | Self::Malformed { .. } => false,
        }
    }
}

/// Whether a status indicates a broken connection, which a retry may fix. Any other status is
/// final: every coordinator would return it.
#[must_use]
pub fn is_connection_loss(status: &Status) -> bool {
    status.source().is_some() || matches!(status.code(), Code::Unavailable | Code::Cancelled)
}

fn refusal(address: &CoordinatorAddress, operation: &str, reason: &str) -> String {
    format!("the coordinator at {address} refused to {operation}: {reason}")
}

fn earlier_attempt_note(may_have_run: bool) -> &'static str {
    if may_have_run {
        ". An earlier attempt may still have taken effect"
    } else {
        ""
    }
}
